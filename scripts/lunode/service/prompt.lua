-- What `lunode attach` and the simulator's prompt both have of a service's member: a lunode.repl.kind.

-- luacheck: read globals debug.getlocal

local access = require "lunode.service.auth.access"
local contexts = require "lunode.service.path.context"
local errors = require "lunode.rpc.errors"
local figures = require "lunode.service.protocols.figures"
local indexes = require "lunode.service.state.indexes"
local suggest = require "lunode.errors.suggest"
local task = require "lunode.task"

local M = {}

-- ---------------------------------------------------------------- calls

-- As a client's `call`.
local function call(member, caller, name, args, given)
  given, args = given or {}, args or {}
  if type(name) ~= "string" or type(args) ~= "table" or type(given) ~= "table" then
    error('call takes a name, a list of arguments and options, as in call("get", { "a" }, { stale = true })', 0)
  end
  suggest.check("call", given, { "key", "stale", "timeout" }, 2)
  local request, count = { caller = caller, stale = given.stale == true }, args.n or #args
  if given.key ~= nil and (type(given.key) ~= "string" or given.key == "") then
    error("call: key must be a non-empty string", 0)
  elseif given.key then
    request = member:with_key(request, name, given.key)
  end
  if member:definition().write[name] then
    local map = member.groups and member.groups.map -- any group forwards the call to the one with its key
    require("lunode.repl.writes").announce(map and (map.id or "") or member.driver:group_id())
  end
  local function invoke()
    return member:invoke(name, table.move(args, 1, count, 1, { n = count }), request)
  end
  local outcome, err
  if given.timeout then
    outcome, err = task.with_timeout(given.timeout, invoke)
  else
    outcome, err = invoke()
  end
  if not outcome then
    return nil, type(err) == "string" and errors.indefinite("ETIMEDOUT", err) or err
  elseif outcome.err then
    return nil, outcome.err
  end
  return outcome.value
end

local function handler_of(member, name)
  local definition = member:definition()
  return definition.write[name] or definition.read[name]
end

local function signature(member, name)
  local handler, names = handler_of(member, name), {}
  handler = handler and require("lunode.service.tables.arguments").unwrap(handler)
  for i = 2, handler and debug.getinfo(handler, "u").nparams or 0 do -- the first is ctx
    names[i - 1] = debug.getlocal(handler, i)
  end
  return handler and ("%s(%s)"):format(name, table.concat(names, ", "))
end

---The operations as methods, which the prompt completes.
---@param member lunode.service.member
---@param caller lunode.service.caller
---@return table
function M.client(member, caller)
  return setmetatable({}, {
    __name = member:definition().name,
    __help = function()
      local lines = { "call(name, arguments?, { key?, stale?, timeout? }?)" }
      for i, name in ipairs(member:definition().operations) do
        lines[i + 1] = signature(member, name)
      end
      return "methods:\n  " .. table.concat(lines, "\n  ")
    end,
    __index = function(_, name)
      return function(self, ...)
        if type(self) ~= "table" then
          error(("call it with a colon, as in %s:%s(…)"):format(member:definition().name, name), 2)
        end
        if name == "call" and not handler_of(member, name) then
          return call(member, caller, ...)
        end
        return call(member, caller, name, table.pack(...))
      end
    end,
    __complete = function()
      return member:definition().operations
    end,
    __arguments = function(_, name)
      return signature(member, name)
    end,
  })
end

---@param member lunode.service.member
---@return table<string, function|table>
function M.calls(member)
  return {
    [member:definition().name:gsub("-", "_")] = M.client(member, access.CONSOLE),
    acl = function(...)
      return call(member, access.CONSOLE, "service.acl", table.pack(...))
    end,
    failures = function(...)
      local redacted = require("lunode.service.console").failures
      return redacted(call(member, access.CONSOLE, "service.failures", table.pack(...)))
    end,
  }
end

-- ---------------------------------------------------------------- views

---@param member lunode.service.member
---@return table<string, any>
function M.views(member)
  return {
    store = contexts.viewer(member.machine), -- read-only, because a write has to go through the log
    metrics = function()
      return figures.of_member(member)
    end,
    status = function()
      return member.driver:status()
    end,
    sessions = function()
      return require("lunode.service.console").sessions(member)
    end,
  }
end

local function add_rows(machine, shard_key, prefix, add)
  local schema = machine.code and machine.code.definition.tables
  for key, value in contexts.viewer(machine, shard_key):scan_prefix(prefix) do
    local table_, id = indexes.table_of(schema, key)
    if table_ and type(value) == "table" then
      value.id = id
    end
    if not add(key, value, shard_key) then
      return false
    end
  end
  return true
end

---@param member lunode.service.member
---@param prefix string
---@param add lunode.repl.add_row
function M.each_row(member, prefix, add)
  local machine = member.machine
  if not machine.is_spread then
    add_rows(machine, nil, prefix, add)
    return
  end
  for shard_key in contexts.viewer(machine):keys() do
    if not add_rows(machine, shard_key, prefix, add) then
      return
    end
  end
end

---@param member lunode.service.member
---@return lunode.service.member? writer
---@return number? lowest, number? highest
function M.writing(member)
  local op = member.executor.op
  if not op.is_writable then
    return nil
  end
  local machine = setmetatable({ store = op.rows }, { __index = member.machine })
  return setmetatable({ machine = machine }, { __index = member }), member.driver:log():last() + 1, math.huge
end

return M
