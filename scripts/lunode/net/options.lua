-- Addresses and options of servers and peers: what they may be, and what they are by default. Opens nothing.

local callable = require "lunode.util.callable"
local collections = require "lunode.util.collections"
local ignored = require "lunode.errors.ignored"
local suggest = require "lunode.errors.suggest"

local M = {}

---@param text any  "HOST:PORT", "[IPv6]:PORT" or "unix:/path"
---@param what string  the function's name, for the error
---@return string host, integer? port
function M.address(text, what)
  local address = type(text) == "string" and text or ""
  if address:find "^unix:." then
    return address
  end
  local host, digits = address:match "^%[(.+)%]:(%d+)$"
  if not host then
    host, digits = address:match "^([^:]+):(%d+)$"
  end
  local port = math.tointeger(tonumber(digits))
  if not host or not port or port > 65535 then
    error(('%s: an address must be "HOST:PORT", "[IPV6]:PORT" or "unix:/path", got %s'):format(what, tostring(text)), 3)
  end
  return host, port
end

---@param host string
---@param port integer?
---@return string
function M.join(host, port)
  if host:find "^unix:" then
    return host
  end
  return (host:find(":", 1, true) and "[%s]:%d" or "%s:%d"):format(host, port or 0)
end

local function is_seconds(value)
  return type(value) == "number" and value > 0 and value < math.huge
end

local function is_count(value)
  return math.type(value) == "integer" and value >= 1
end

local kinds = {
  seconds = { is_seconds, "a positive, finite number of seconds" },
  count = { is_count, "a positive integer" },
  callback = { callable, "a function" },
  table = { function(value) return type(value) == "table" end, "a table" },
  boolean = { function(value) return type(value) == "boolean" end, "true or false" },
  anything = { function() return true end, "" },
  tls = { function(value) return type(value) == "table" or value == true end, "a table: see lunode.tls_options" },
  switch = { function(value) return type(value) == "table" or type(value) == "boolean" end, "true, false or a list" },
  text = { function(value) return type(value) == "string" end, "a string" },
}

---The options that a server passes to `tcp_server.listen`, where they are described.
---@class lunode.listener_options
---@field reuseport? boolean  lets several processes listen on one port
---@field backlog? integer  see lunode.server_options
---@field ipv6_only? boolean  see lunode.server_options
---@field mode? string  see lunode.server_options
---@field proxy_protocol? boolean|string[]  see lunode.server_options
---@field spare_files? integer  see lunode.server_options

local LISTENER = {
  backlog = { "count", nil },
  ipv6_only = { "boolean", nil },
  max_connections = { "count", nil },
  mode = { "text", nil },
  proxy_protocol = { "switch", nil },
  reuseport = { "boolean", nil },
  spare_files = { "count", nil },
  tls = { "tls", nil },
}

local CLIENT = {
  source = { "text", nil },
  tls = { "tls", nil },
}

local TLS_KEYS = collections.set_of { "alpn", "ca", "cert", "key", "loaded", "plain", "server_name", "verify" }

-- The binding raises the error, but only when it connects.
local function check_tls_keys(tls)
  local name, hint = suggest.unknown_key(tls, TLS_KEYS)
  if name then
    ignored.refuse("tls", "no TLS connection can be made with the unknown option '%s'%s", name, hint)
  end
end

---Options that a module passes down to its sockets.
---@class lunode.rpc.socket_options
---@field declare fun(own: table): table  returns their declarations together with the module's own, for `check`
---@field pass fun(given: table, own: table): table  returns their values together with the module's own

---@return lunode.rpc.socket_options
local function socket_options(known)
  return {
    declare = function(own)
      return collections.merge(collections.merge({}, known), own)
    end,
    pass = function(given, own)
      local all = {}
      for name in pairs(known) do -- into another table: the order does not show
        all[name] = given[name]
      end
      return collections.merge(all, own)
    end,
  }
end

M.listener = socket_options(LISTENER)
M.client = socket_options(CLIENT)

---Checks what was given, and fills in the rest.
---@param given table?
---@param known table<string, {[1]: string, [2]: any}>  name → kind, default
---@param what string
---@return table
function M.check(given, known, what)
  if given and (type(given) ~= "table" or suggest.unknown_key(given, known)) then -- only the error needs the names
    suggest.check(what, given, suggest.names(known), 3)
  end
  local options = {}
  for name, rule in pairs(known) do -- into another table: the order does not show
    options[name] = rule[2]
  end
  for name, value in pairs(given or {}) do
    local kind = kinds[known[name][1]]
    if not kind[1](value) then
      error(("%s: option '%s' must be %s, got %s"):format(what, name, kind[2], tostring(value)), 3)
    elseif known[name] == CLIENT.tls and value ~= true then
      check_tls_keys(value)
    end
    options[name] = value
  end
  return options
end

return M
