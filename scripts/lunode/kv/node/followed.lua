-- The log of a key-value node, for who keeps a copy of it (lunode.node.following). Entries of a cluster become those of
-- a node by itself.
local core = require "lunode.raft.core"
local effects = require "lunode.raft.effects"
local proposals = require "lunode.kv.cluster.proposals"
local replica = require "lunode.replica"

local M = {}

-- One that is no command, or came too late, only marks a place.
local function translate(entry, time)
  local seed, commands = 0, ""
  if entry.type == core.COMMAND then
    local clock, its_seed = string.unpack(effects.HEAD, entry.payload)
    local _, _, term, first = string.unpack(proposals.TAG, entry.payload, effects.HEAD:packsize() + 1)
    time, seed = math.max(time, clock), its_seed
    commands = term == entry.term and entry.payload:sub(first) or ""
  end
  return { index = entry.index, type = replica.DATA, payload = string.pack(replica.HEAD, time, seed) .. commands }, time
end

---@param node lunode.kv.node
---@return lunode.node.followed
function M.new(node)
  local function tell(span)
    node.followed = span
  end
  if node.cluster then
    return {
      log = function()
        return node.cluster.storage.log
      end,
      last = function()
        return node.cluster.applied
      end,
      driver = node.cluster, translate = translate, tell = tell,
    }
  end
  return {
    log = function()
      return node.replica.log
    end,
    last = function()
      return node.replica.log:last()
    end,
    retain = function(index, seconds)
      node.replica:retain(index, seconds)
    end,
    tell = tell,
  }
end

return M
