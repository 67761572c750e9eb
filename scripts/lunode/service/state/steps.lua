-- `migrate` and `migrate_row` as tables of steps, keyed by the version that each step produces.

local msgpack = require "lunode.msgpack"
local suggest = require "lunode.errors.suggest"

local M = {}

local function chain_migrate(steps, version, state)
  local function run(ctx, to)
    state.running = to
    return steps[to](ctx, to - 1)
  end
  return function(ctx, from)
    for to = from + 1, version do
      if steps[to] then
        local result, message, code = run(ctx, to)
        if result == nil and message ~= nil then
          return nil, message, code
        end
      end
    end
  end
end

local function chain_migrate_row(steps, version)
  return function(key, value, from, shard_key)
    local is_shared = false -- a step may put the same table into many rows, and the next one may change what it gets
    for to = from + 1, version do
      if steps[to] then
        if is_shared then
          value = msgpack.decode_own(msgpack.encode(value))
        end
        local new, message, code = steps[to](key, value, to - 1, shard_key)
        if new == nil and message ~= nil or new == false and value ~= false then
          return new, message, code
        elseif new ~= nil then
          value = new
        end
        is_shared = type(value) == "table"
      end
    end
    return value
  end
end

local CHAINS = { migrate = chain_migrate, migrate_row = chain_migrate_row }

---Gives a compiled service both migrations as functions, and keeps their steps.
---@param service lunode.service
---@param given lunode.service.definition
---@return string? err
function M.compile(service, given)
  service.steps = {}
  for _, kind in ipairs { "migrate", "migrate_row" } do
    local steps = given[kind]
    if type(steps) == "table" then
      for _, to in ipairs(suggest.names(steps)) do
        if math.type(to) ~= "integer" or to < 2 or to > service.version or type(steps[to]) ~= "function" then
          return ("%s[%s]: a step must be a function under the version that it produces, from 2 to `version`, which "
            .. "is %d"):format(kind, tostring(to), service.version)
        end
      end
      service.steps[kind], service[kind] = steps, CHAINS[kind](steps, service.version, service.steps)
    elseif steps == nil or type(steps) == "function" then
      service[kind] = steps
    else
      return ("%s must be a function, got a %s"):format(kind, type(steps))
    end
  end
end

---The first version after `from` for which a migration runs. A plain function runs for the code's own version.
---@param service lunode.service
---@param kind "migrate"|"migrate_row"
---@param from integer?  nil: there are no rows yet
---@return integer?
function M.next(service, kind, from)
  local steps = service.steps[kind] or { [service.version] = service[kind] }
  for to = (from or service.version) + 1, service.version do
    if steps[to] then
      return to
    end
  end
end

---Whether the same deploy has a step after the current one. REQUIRES: `migrate` is running.
---@param service lunode.service
---@param from integer  the version of the rows
---@return boolean
function M.has_later(service, from)
  return (M.next(service, "migrate", service.steps.running) or M.next(service, "migrate_row", from)) ~= nil
end

return M
