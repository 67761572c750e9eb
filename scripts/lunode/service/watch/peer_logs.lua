-- Reads a watch's changes from the log of another member of the group. A member that has been sent a snapshot has no
-- log before it, although the cursor may be recent.
--
--   {"changes", number, cursor, prefix, key_at, last}        {"changes", number, {cursor, index, rows, bytes}?}

local changes = require "lunode.service.watch.changes"
local questions = require "lunode.raft.links.questions"
local task = require "lunode.task"

local M = {}

---@param member lunode.service.member
---@return lunode.raft.questions
function M.new(member)
  return questions.new(member.driver, "changes", function(_, reply, after, prefix, key_at, wanted)
    local cursor = changes.parse(after)
    local index, last = cursor and changes.locate(member, cursor), math.min(wanted, member.driver.applied)
    reply(index and index < last and changes.read(member, prefix, key_at, index, last) or nil)
  end)
end

---As changes.read, from the first member that has the entries. In a task.
---@param member lunode.service.member
---@param prefix string
---@param key_at integer
---@param cursor string
---@param last integer
---@return lunode.service.change_batch?
---@return lunode.rpc.error? err
function M.read(member, prefix, key_at, cursor, last)
  for _, id in ipairs(member.driver:others()) do
    local answered = task.event()
    member.peer_logs:ask(id, member.patience, function(batch) -- earlier releases do not answer
      answered:resolve(batch)
    end, cursor, prefix, key_at, last)
    local batch = answered:wait()
    if batch then
      return batch
    end
  end
  return nil, changes.COMPACTED
end

return M
