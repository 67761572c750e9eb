-- The errors of background work that nothing has handled. They make a plain script exit with 1, and a node reports
-- them. An error in serving a client's request is not among them, because that client has been answered.

local secrets = require "lunode.util.secrets"

local M = {}

local MAX_FAULTS = 100

---The number of such errors that were logged.
M.count = 0

---The error that is about to be reported does not count: it is a request's, or its work starts again.
M.is_next_excused = false

---Background work that has stopped, or makes no progress.
---@class lunode.failures.fault
---@field subject table  what has failed, such as a task
---@field group table?  whose end also ends the fault
---@field text string

local faults = {} ---@type lunode.failures.fault[]  oldest first

---Ends the faults of a subject or a group.
---@param owner table
function M.clear(owner)
  for i = #faults, 1, -1 do
    if faults[i].subject == owner or faults[i].group == owner then
      table.remove(faults, i)
    end
  end
end

---Records a fault, in place of an earlier one of the same subject.
---@param subject table
---@param group table?
---@param text string  only its first line is kept
function M.add(subject, group, text)
  M.clear(subject)
  faults[math.min(#faults + 1, MAX_FAULTS)] = { subject = subject, group = group, text = text:match "[^\n]*" }
end

---@param group? table  only the faults of this group count
---@return string? text  of the oldest fault
function M.fault(group)
  for _, fault in ipairs(faults) do
    if not group or fault.group == group then
      return fault.text
    end
  end
  return nil
end

---The oldest fault, as a node shows it to its operators.
---@return string?
function M.report()
  return faults[1] and "background work has failed: " .. secrets.redact(faults[1].text)
end

return M
