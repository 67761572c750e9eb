-- What the checkers of weaker guarantees find: a named anomaly, with the few operations that show it.

local collections = require "lunode.util.collections"
local diagram = require "lunode.sim.history.diagram"
local values = require "lunode.sim.history.values"

local M = {}

---@class lunode.sim.history.anomaly
---@field name string  such as "lost write"
---@field text string  the explanation
---@field op lunode.sim.history.operation?  where the transcript and the trace page open
---@field cause lunode.sim.history.operation?  where they open instead: a final read is long after what went wrong
---@field needle any  a value whose way through the trace the report follows
---@field ends number?  when its last operation has ended

---@class lunode.sim.history.call: lunode.sim.history.operation  an operation of a workload
---@field is_write boolean
---@field is_final boolean  made after the clients have stopped

---@alias lunode.sim.history.view lunode.sim.history.call[]  the reads of one whole key through one member

---@class lunode.sim.history.checker
---@field find fun(ops: table[]): lunode.sim.history.anomaly?  looks for what waiting cannot repair
---@field converge? fun(ops: table[], views: lunode.sim.history.view[][]): lunode.sim.history.anomaly?  judges the
---  final reads, which are grouped by key
---@field lacks? fun(writes: table[], latest: table[]): fun(read: table, write: table): boolean  tells whether the last
---  call of a view has missed one of its key's writes. `latest` has each member's latest such call

---@param name string
---@param sentence string  each %s is one of the further arguments, shown as a value
---@param ops table[]  to draw; the first one is marked
---@param ... any  the first one is also the needle
---@return lunode.sim.history.anomaly
function M.new(name, sentence, ops, ...)
  local shown, drawn, calls, marked = {}, {}, {}, nil
  for i = 1, select("#", ...) do
    shown[i] = values.show((select(i, ...)))
  end
  local ends = 0
  for i, op in ipairs(ops) do
    ends = math.max(ends, op.returned_at or op.called_at)
    drawn[i] = collections.merge({}, op)
    drawn[i].ret, marked = op.ret or math.huge, marked or drawn[1]
  end
  table.sort(drawn, function(a, b) return a.call < b.call end)
  for i, op in ipairs(drawn) do
    calls[i] = ("  at %s s, %s called %s%s"):format(diagram.time(op.called_at), values.name(op.process),
      diagram.call(op), op.member and " on " .. op.member or "")
  end
  local is_late = ops[1].is_final and ops[2] and not ops[2].is_final
  return {
    name = name, op = ops[1], cause = is_late and ops[2] or nil, needle = ..., ends = ends,
    text = ("%s:\n%s\n\n%s"):format(sentence:format(table.unpack(shown)), table.concat(calls, "\n"),
      diagram.draw(drawn, marked):sub(1, -2)),
  }
end

---Returns a function that gives the operations of a key that have this name, in order.
---@param ops table[]
---@param name string
---@return fun(key: any): table[]
function M.by_key(ops, name)
  local groups = {}
  local function of(key)
    key = key or false
    groups[key] = groups[key] or {}
    return groups[key]
  end
  for _, op in ipairs(ops) do
    if op.name == name then
      table.insert(of(op.key), op)
    end
  end
  return of
end

---Checks that a value which a read has returned comes from a write that may have taken effect by then.
---@param read table
---@param write table?
---@param value any
---@return lunode.sim.history.anomaly?
function M.of_origin(read, write, value)
  if not write or write.call > read.ret then
    return M.new("phantom", "The result has %s, which no client had written", { read }, value)
  elseif write.status == "failed" then
    return M.new("aborted read", "The result has %s, whose write failed with a definite error", { read, write }, value)
  end
end

return M
