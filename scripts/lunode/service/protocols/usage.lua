-- Per-operation metrics and the slow-call log of one member. The runner counts in C (runner:measure), so an ordinary
-- call runs no code of this module. Only handlers are measured: a write counts on the leader, and time spent in queues
-- or in replication is not included.

local loop = require "lunode.loop"
local secrets = require "lunode.util.secrets"
local sorted = require "lunode.sorted"

local M = {}

local SLOW_SECONDS, MAX_SLOW_CALLS = 0.01, 128
local MAX_ARGUMENTS, MAX_STRING = 8, 64 -- kept of a slow call

---@class lunode.service.slow_call
---@field time number  when it ended, in seconds since the epoch
---@field operation string
---@field seconds number
---@field failed boolean
---@field arguments any[]  shortened

---@class lunode.service.usage
---@field slow_seconds number
---@field slow_calls lunode.service.slow_call[]  newest first
---@field private member lunode.service.member
---@field private by_name table<string, table>  tallies; they continue across reloads
---@field private by_handler table<function, table|false>
---@field private indexed string[]?  `operations` of the definition in `by_handler`, which a reload must be able to free
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.usage" }

-- Operations that share a function share a tally, named "a,b".
local function index_handlers(self, definition)
  local names = {}
  local all = table.move(definition.operations, 1, #definition.operations, 1, {})
  for _, operations in ipairs { definition.deferrable, definition.readable } do
    for _, name in ipairs(sorted.keys(operations)) do
      all[#all + 1] = not (definition.write[name] or definition.read[name]) and name or nil
    end
  end
  for _, name in ipairs(all) do
    local handler = definition.deferrable[name] or definition.readable[name]
    names[handler] = names[handler] and names[handler] .. "," .. name or name
  end
  for _, operation in ipairs(all) do
    local handler = definition.deferrable[operation] or definition.readable[operation]
    local name = names[handler]
    self.by_name[name] = self.by_name[name] or { 0, 0, 0, 0, name = name }
    self.by_handler[handler] = self.by_name[name]
  end
  self.indexed = definition.operations
end

-- Runs outside of the limits, so it must not call metamethods of the arguments.
local function shorten(args)
  local count, kept = rawget(args, "n") or rawlen(args), {}
  for i = 1, math.min(count, MAX_ARGUMENTS) do
    local value = rawget(args, i)
    local kind = type(value)
    if kind == "string" then
      local shown = secrets.redact(value)
      value = #shown > MAX_STRING and ("%s… (%d bytes)"):format(shown:sub(1, MAX_STRING), #value) or shown
    elseif kind ~= "number" and kind ~= "boolean" then
      value = ("(%s)"):format(kind)
    end
    kept[i] = value
  end
  kept[#kept + 1] = count > MAX_ARGUMENTS and ("(%d more)"):format(count - MAX_ARGUMENTS) or nil
  return kept
end

---Starts measuring the member's operations.
---@param member lunode.service.member
---@return lunode.service.usage
function M.new(member)
  local self = setmetatable({
    member = member, slow_seconds = SLOW_SECONDS, slow_calls = {}, by_name = {}, by_handler = nil, indexed = nil,
  }, metatable)
  self.by_handler = setmetatable({}, {
    __mode = "k",
    __index = function(by_handler, handler)
      if member:definition().operations ~= self.indexed then
        index_handlers(self, member:definition())
      end
      return rawget(by_handler, handler) or false
    end,
  })
  self:set_threshold(SLOW_SECONDS)
  return self
end

---@param seconds number  from which a call is logged as slow
function methods:set_threshold(seconds)
  local executor, calls = self.member.executor, self.slow_calls
  self.slow_seconds = seconds
  executor:measure(self.by_handler, seconds, function(tally, took, has_failed)
    table.insert(calls, 1, {
      time = loop.time(), operation = tally.name, seconds = took, failed = has_failed,
      arguments = shorten(executor.args or {}),
    })
    calls[MAX_SLOW_CALLS + 1] = nil
  end)
end

---@return { name: string, calls: integer, failures: integer, seconds: number, max_seconds: number }[]  by name
function methods:operations()
  index_handlers(self, self.member:definition())
  local list = {}
  for i, name in ipairs(sorted.keys(self.by_name)) do
    local calls, failures, seconds, max_seconds = table.unpack(self.by_name[name])
    list[i] = {
      name = name, calls = math.floor(calls), failures = math.floor(failures), seconds = seconds,
      max_seconds = max_seconds,
    }
  end
  return list
end

local METRICS = {
  { "calls", "Executions of the operation on this member" },
  { "failures", "Executions of the operation that failed" },
  { "seconds", "Time spent executing the operation" },
}

---@param writer lunode.metrics.writer
function methods:collect(writer)
  local operations = self:operations()
  for _, metric in ipairs(METRICS) do
    for _, operation in ipairs(operations) do
      writer:put(("lunode_service_operation_%s_total"):format(metric[1]), "counter", metric[2], operation[metric[1]],
        { operation = operation.name })
    end
  end
end

return M
