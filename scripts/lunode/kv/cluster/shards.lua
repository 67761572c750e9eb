-- Who serves which slots, as clients of Redis Cluster see it: a group is a shard, the member that leads it the master,
-- the others its replicas. A cluster that shares its slots with nobody is a shard with all of them. Runs no commands.
local keys = require "lunode.kv.keys"
local members = require "lunode.kv.cluster.members"
local sorted = require "lunode.sorted"

local M = {}

---@class lunode.kv.shard
---@field ranges integer[][]  first, last
---@field leader string?      the id of the member that leads, or of the last one that did
---@field members lunode.kv.member[]  by id
---@field own boolean         it is this node's

-- ---- many groups

-- Neighbours that one group serves, by its name.
local function ranges_of(groups)
  local by_name, first, owner = {}, 0, groups:group_of(0)
  for at = 1, keys.SLOTS do
    local next_owner = at < keys.SLOTS and groups:group_of(at) or nil
    if next_owner ~= owner or at == keys.SLOTS then
      if owner then
        by_name[owner] = by_name[owner] or {}
        table.insert(by_name[owner], { first, at - 1 })
      end
      first, owner = at, next_owner
    end
  end
  return by_name
end

local cached = setmetatable({}, { __mode = "k" })

-- The slots are looked at when they, or the map, have changed.
local function known_ranges(groups)
  local known = cached[groups]
  if not known or known.map ~= groups.map or known.changes ~= groups.ownership.changes then
    known = { map = groups.map, changes = groups.ownership.changes, ranges = ranges_of(groups) }
    cached[groups] = known
  end
  return known.ranges
end

-- The members of another group: where they are, and whether their leader hears from them.
local function others(node, name, group)
  local list = {}
  for i, id in ipairs(sorted.keys(group.nodes)) do
    local host, port = members.split(group.nodes[id])
    list[i] = {
      id = id, node_id = members.node_id(node, id, name), host = host, port = port,
      up = not (node.topology and node.topology:is_down(name, id)),
    }
  end
  return list
end

-- This node's group: where its clients of Redis Cluster go is in the map, as with the others.
local function own_members(node, group)
  local list = members.list(node)
  for _, member in ipairs(list) do
    member.host, member.port = members.split(group.nodes[member.id])
  end
  return list
end

local function of_groups(node, groups)
  local list, ranges = {}, known_ranges(groups)
  for i, name in ipairs(sorted.keys(groups.map.groups)) do
    local group, own = groups.map.groups[name], name == groups.name
    list[i] = {
      ranges = ranges[name] or {}, leader = groups:leader_of(name), own = own,
      members = own and own_members(node, group) or others(node, name, group),
    }
  end
  return list
end

-- ---- all

---@param node lunode.kv.node
---@return lunode.kv.shard[]
function M.list(node)
  if node.groups then
    return of_groups(node, node.groups)
  end
  return { {
    ranges = { { 0, keys.SLOTS - 1 } }, leader = members.last_leader(node), members = members.list(node), own = true,
  } }
end

---The leader of a shard and then the others: those that clients can be told of. None, where the leader is not.
---@param shard lunode.kv.shard
---@param only_up? boolean  of the others
---@return lunode.kv.member[]
function M.master_first(shard, only_up)
  local leader, list = shard.leader, {}
  for _, member in ipairs(shard.members) do
    if member.host and (member.up or not only_up or member.id == leader) then
      table.insert(list, member.id == leader and 1 or #list + 1, member)
    end
  end
  return list[1] and list[1].id == leader and list or {}
end

return M
