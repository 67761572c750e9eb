-- The failures that a world has found, each with its kind.
--
-- A failure reaches the spec as a string, which the spec may catch, extend or raise again. So the world keeps a record,
-- and `quoted_in` tells which records the final error of a test stands for. Other code looks only at their kinds.

local M = {}

---@alias lunode.sim.failure_kind
---| "invariant"     # of `always`
---| "eventually"
---| "history"       # a check has found a violation
---| "progress"      # the calls of a workload do not succeed
---| "timeout"       # of `run_until`
---| "refusal"       # the test needs the simulator, and runs on real processes
---| "budget"        # a node has used too much CPU time in one event
---| "replica"       # a member has broken the contract of its state machine
---| "outcome"       # a call to a service took effect despite a definite error
---| "leak"          # a finding of the leak run
---| "assertion"     # of the spec, in a node
---| "mistake"       # Lua itself has raised an error in a node
---| "spec_mistake"  # the same, at a line of a spec
---| "error"         # any other error of a node

---@class lunode.sim.verdict
---@field kind lunode.sim.failure_kind
---@field text string  the error, or its beginning
---@field head? string  the beginning of `text` that identifies the failure under other faults too
---@field at? number  virtual time of a timeout
---@field operation? string  whose calls do not succeed
---@field breach? lunode.sim.breach  of a property
---@field violation? lunode.sim.violation  of a history

---@class lunode.sim.verdicts
---@field latest table<lunode.sim.failure_kind, lunode.sim.verdict>
---@field pending table?  the element of `world.failures` that the run has yet to raise
---@field private kinds table<table, lunode.sim.failure_kind>  by the element of `world.failures`, which specs compare
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.verdicts" }

---@return lunode.sim.verdicts
function M.new()
  return setmetatable({ latest = {}, pending = nil, kinds = {} }, metatable)
end

---@param verdict lunode.sim.verdict
---@return string text
function methods:add(verdict)
  self.latest[verdict.kind] = verdict
  return verdict.text
end

---@param verdict lunode.sim.verdict  of a node
---@param failure table  its element of `world.failures`
---@param must_raise boolean?
function methods:add_failure(verdict, failure, must_raise)
  self:add(verdict)
  self.kinds[failure] = verdict.kind
  if must_raise and not self.pending then
    self.pending = failure
  end
end

---@return table? failure  the pending one, which then no longer is
function methods:take_pending()
  local failure = self.pending
  self.pending = nil
  return failure
end

---@param failure table  an element of `world.failures`
---@return lunode.sim.failure_kind
function methods:kind_of(failure)
  return self.kinds[failure]
end

---@return lunode.sim.violation?  the latest that the check of a history has found
function methods:violation()
  return self.latest.history and self.latest.history.violation
end

---@param text string  the error of a test
---@return table<lunode.sim.failure_kind, lunode.sim.verdict> causes
---@return string identity  its first line, without what follows the `head` of a cause
function methods:quoted_in(text)
  local causes, identity = {}, text:match "^[^\n]*"
  for kind, verdict in pairs(self.latest) do -- in any order
    local line = verdict.text:match "[^\n]+"
    local at = line and text:find(line, 1, true)
    causes[kind] = at and verdict
    if at and verdict.head then
      identity = identity:sub(1, at + #verdict.head - 1)
    end
  end
  return causes, identity
end

return M
