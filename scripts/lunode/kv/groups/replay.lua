-- Replays the log of a standalone node whose rows come from a shard. In a continuous backup, or that of a stopped
-- member, the log is the shard's too, and its entries depend on which slots were served or locked.
local batch = require "lunode.batch"
local groups = require "lunode.kv.groups"
local log_commands = require "lunode.kv.log_commands"
local marks = require "lunode.runtime.marks"
local places = require "lunode.groups.place"
local recording = require "lunode.kv.custom.recording"
local replicas = require "lunode.replica"

local M = {}

-- Takes the results of batch.next. Returns the next position, and whether only a shard logs this command.
local function classify(position, name, ...)
  if not position then
    return nil, false
  end
  if name == recording.NAME then
    name = select(3, recording.unwrap(...))
  end
  local entry = name:byte() == 0 and log_commands.find_own(name:sub(2))
  return position, entry and entry.options.sharded
end

-- The rows cannot tell: a standalone node keeps the shard's map, but logs writes to all slots. In the backups of
-- earlier releases the entries have no type of their own, and only their commands can.
local function has_shard_entries(replica)
  for _, payload, type in replica.log:entries(replica.applied + 1) do
    if type == marks.SHARD_ENTRY then
      return true
    end
    local position = replicas.HEAD:packsize() + 1 ---@type integer?
    while position do
      local is_sharded
      position, is_sharded = classify(batch.next(payload, position))
      if is_sharded then
        return true
      end
    end
  end
  return false
end

---Applies the entries that the store lacks, or raises an error. The node then serves all slots.
---@param node lunode.kv.node
function M.run(node)
  local replica = node.replica
  if not has_shard_entries(replica) then
    replica:recover()
    return
  end
  assert(groups.attach_for_replay(node, places.logged_name(replica.store)))
  replica:recover()
  groups.detach(node)
  assert(replica.store:commit(true)) -- no later replay may find the node's own entries behind those of the shard
end

return M
