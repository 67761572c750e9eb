-- Reads a watch's changes from the log of another member of the group. A member that has been sent a snapshot has no
-- log before it, although the cursor may be recent.
--
--   {"changes", number, cursor, prefix, key_at, last}        {"changes", number, {cursor, index, rows, bytes}?}

local changes = require "lunode.service.watch.changes"
local task = require "lunode.task"

local M = {}

---@class lunode.service.peer_logs
---@field member lunode.service.member
---@field asked table<integer, lunode.task.event>
---@field number integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.peer_logs" }

---@param member lunode.service.member
---@return lunode.service.peer_logs
function M.new(member)
  return setmetatable({ member = member, asked = {}, number = 0 }, metatable)
end

---As changes.read, from the first member that has the entries. In a task.
---@param prefix string
---@param key_at integer
---@param cursor string
---@param last integer
---@return lunode.service.change_batch?
---@return lunode.rpc.error? err
function methods:read(prefix, key_at, cursor, last)
  local driver = self.member.driver
  for _, id in ipairs(driver:config().ids) do
    self.number = self.number + 1
    local number, answered = self.number, task.event()
    self.asked[number] = answered
    local batch = id ~= driver.id and driver:tell(id, { "changes", number, cursor, prefix, key_at, last })
      and answered:wait(self.member.patience) -- earlier releases do not answer
    self.asked[number] = nil
    if batch then
      return batch
    end
  end
  return nil, changes.COMPACTED
end

---@param what any[]
---@param answer fun(what: any)
function methods:was_told(_, what, answer)
  local member, cursor = self.member, changes.parse(what[3])
  local index, last = cursor and changes.locate(member, cursor), math.min(what[6], member.driver.applied)
  answer { "changes", what[2], index and index < last and changes.read(member, what[4], what[5], index, last) or nil }
end

---@param what any[]
function methods:was_answered(_, what)
  if self.asked[what[2]] then
    self.asked[what[2]]:resolve(what[3])
  end
end

return M
