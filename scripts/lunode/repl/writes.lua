-- Tells a prompt that its input is about to start a replicated write, which several members would each repeat.

local scheduler = require "lunode.task.scheduler"

local M = {}

local guards = setmetatable({}, { __mode = "k" }) ---@type table<table, function?>  by task

---@param task lunode.task  an evaluation
---@param fn? fun(scope: string)  runs before each write of the task; it may wait, and raises to prevent the write
function M.guard(task, fn)
  guards[task] = fn
end

---Call it before a write, in the task that starts it.
---@param scope string  equal on all members from which the write would reach the same data; "" if unknown
function M.announce(scope)
  local guard = guards[scheduler.current() or false]
  if guard then
    guard(scope)
  end
end

return M
