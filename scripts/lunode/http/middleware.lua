-- Runs a server's middleware around a handler. Each function sees a complete response, also after an inner failure.

local exchanges = require "lunode.http.exchange"
local handshake = require "lunode.http.handshake"
local suggest = require "lunode.errors.suggest"
local wire = require "lunode.http.wire"

local M = {}

-- A gap in the list is refused, because it would silently drop an access check.
---@param given table
---@return lunode.http.middleware[]
local function check(given)
  local list = {}
  for at, key in ipairs(suggest.names(given)) do
    list[at] = given[at]
    if math.type(key) ~= "integer" or type(list[at]) ~= "function" then
      error(("%shttp.listen: middleware must be a list of functions, got %s at position %d"):format(suggest.where(2),
        type(list[at]), at), 0)
    end
  end
  return list
end

-- Checks and completes what a handler or an inner middleware has returned.
local function complete(body, status, headers)
  if handshake.is_upgrade(body) then
    status = 101
  else
    exchanges.check_status(status)
  end
  return body, status or (body == nil and 204 or 200), wire.copy_headers(headers)
end

-- Returns a handler for one request.
---@param list lunode.http.middleware[]
---@param handler lunode.http.handler
---@param rescue function
---@param server table
---@return function handler
local function wrap(list, handler, rescue, server)
  local function run(request, at)
    if not list[at] then
      local body, status, headers = handler(request)
      if body == nil then
        exchanges.check_missing_body(request, status, headers)
      end
      return body, status, headers
    end
    local has_proceeded = false
    local body, status, headers = list[at](request, function()
      has_proceeded = true
      local ok, body, status, headers = xpcall(function()
        return complete(run(request, at + 1))
      end, exchanges.on_raise)
      if not ok then
        return complete(rescue(server, request, body))
      end
      return body, status, headers
    end)
    if has_proceeded and body == nil and status == nil then
      error(("middleware %d returned no response; end it with `return proceed()`, or return its results"):format(at), 0)
    end
    return body, status, headers
  end
  return function(request)
    return run(request, 1)
  end
end

---@param given table  the server's option
---@param rescue fun(server: table, request: lunode.http.request, err: any): string, integer, table?  may raise it again
---@return fun(handler: function, server: table): function
function M.new(given, rescue)
  local list = check(given)
  return function(handler, server)
    return wrap(list, handler, rescue, server)
  end
end

return M
