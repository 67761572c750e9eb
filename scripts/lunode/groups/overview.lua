-- The whole sharded deployment as one node knows it, for the status page and the metrics. It contacts no other node, so
-- it lags: a dead group counts as led until its etcd lease expires. `lunode cluster groups` asks every node instead.
local collections = require "lunode.util.collections"
local maps = require "lunode.groups.map"
local placement = require "lunode.groups.placement"
local sorted = require "lunode.sorted"

local M = {}

---@class lunode.groups.overview.group
---@field name string
---@field leader string?
---@field slots integer
---@field members {id: string, address: string, down: boolean}[]
---@field state "ok"|"degraded"|"no leader"|"unknown"|"removing"
---@field blocked string?  why a migration to it makes no progress

---@class lunode.groups.overview.move
---@field id integer
---@field from string
---@field to string
---@field first integer
---@field last integer
---@field percent integer  in steps of 10
---@field state "running"|"blocked"|"cancelled"

---@class lunode.groups.overview
---@field name string?  of the deployment; nil until this node has a map
---@field group string  this node's
---@field version integer
---@field etcd "ok"|"unreachable"|"none"
---@field groups lunode.groups.overview.group[]
---@field slots {[1]: integer, [2]: integer, [3]: string}[]
---@field moves lunode.groups.overview.move[]
---@field unavailable integer  slots that are unassigned, or whose group has no leader
---@field problems string[]    empty if the deployment is healthy

-- Returns nil if this node cannot know: a static map carries no leaders, and followers learn them from their leader.
---@param place lunode.groups.place
---@param topology lunode.groups.topology?
---@param name string
---@return lunode.groups.status?
local function status_of(place, topology, name)
  local own_leader = place:driver():leader()
  if name ~= place.name then
    return topology and own_leader and topology:status_of(name) or nil
  elseif topology then
    return { leader = own_leader, health = own_leader and topology:status_of(name).health }
  end
  return { leader = own_leader, health = place:leads() and { down = placement.members_down(place:driver()) } or nil }
end

---@param map lunode.groups.map
---@param name string
---@param slots integer
---@param status lunode.groups.status?
---@return lunode.groups.overview.group
local function describe_group(map, name, slots, status)
  local group, health, members = map.groups[name], status and status.health or {}, {}
  local is_down = collections.set_of(health.down or {})
  local leader = status and status.leader
  local addresses = maps.with(is_down, group.nodes) -- a member that never started is not in the map
  for i, id in ipairs(sorted.keys(addresses)) do
    members[i] = { id = id, address = group.nodes[id] or "", down = is_down[id] == true }
  end
  return {
    name = name, leader = leader, slots = slots, members = members, blocked = health.blocked,
    state = group.removing and slots == 0 and "removing" or not status and "unknown"
      or not leader and "no leader" or next(is_down) and "degraded" or "ok",
  }
end

---@param move lunode.groups.move
---@param status lunode.groups.status?  of its target
---@return lunode.groups.overview.move
local function describe_move(move, status)
  local health, percent = status and status.health or {}, 0
  for _, progress in ipairs(health.moves or {}) do
    percent = progress.id == move.id and progress.percent or percent
  end
  return {
    id = move.id, from = move.from, to = move.to, first = move.first, last = move.last, percent = percent,
    state = move.cancelled and "cancelled" or health.blocked and "blocked" or "running",
  }
end

---@param place lunode.groups.place
---@param topology lunode.groups.topology?
---@param overview lunode.groups.overview
---@return string[]
local function problems_of(place, topology, overview)
  local problems = {}
  local function add(condition, format, ...)
    problems[#problems + 1] = condition and format:format(...) or nil
  end
  add(overview.etcd == "unreachable", "etcd is unreachable")
  add(overview.version == 0, "this node has no shard map yet")
  add(overview.version > 0 and not overview.slots[1], "no group has slots")
  add(place.is_replaced, "another cluster has replaced this one as group %s", place.name)
  add(topology and topology.admission and topology.admission.trouble, "this cluster is only a candidate for group %s",
    place.name)
  for _, group in ipairs(overview.groups) do
    add(group.state == "no leader", "%s has no leader", group.name)
    for _, member in ipairs(group.state == "degraded" and group.members or {}) do
      add(member.down, "%s of %s is down", member.id, group.name)
    end
    add(group.blocked, "slot migration to %s is blocked: %s", group.name, group.blocked)
    add(place.map.groups[group.name].waiting, "a candidate is waiting to replace %s", group.name)
  end
  return problems
end

---@param place lunode.groups.place
---@param topology lunode.groups.topology?  nil with a static map
---@return lunode.groups.overview
function M.of(place, topology)
  local map, statuses = place.map --[[@as lunode.groups.map]], {}
  local counts = maps.counts(map)
  ---@type lunode.groups.overview
  local overview = {
    name = map.name, group = place.name, version = map.version, slots = map.slots, groups = {}, moves = {},
    etcd = topology and (topology.reachable and "ok" or "unreachable") or "none", problems = {},
    unavailable = maps.SLOTS,
  }
  for i, name in ipairs(maps.names(map)) do
    statuses[name] = status_of(place, topology, name)
    overview.groups[i] = describe_group(map, name, counts[name], statuses[name])
    overview.unavailable = overview.unavailable - (overview.groups[i].state == "no leader" and 0 or counts[name])
  end
  for _, move in ipairs(map.moves) do
    overview.moves[#overview.moves + 1] = move.from and describe_move(move, statuses[move.to]) or nil
  end
  overview.problems = problems_of(place, topology, overview)
  return overview
end

---Every node exports these, so only unhealthy groups get series of their own: all groups would be quadratic.
---@param overview lunode.groups.overview
---@param writer lunode.metrics.writer
function M.collect(overview, writer)
  local function put(name, help, value, labels)
    writer:put("lunode_shard_" .. name, "gauge", help, value, labels)
  end
  local own, members, down, leaderless, moving, blocked = 0, 0, 0, 0, 0, 0
  for _, group in ipairs(overview.groups) do
    own, members = group.name == overview.group and group.slots or own, members + #group.members
    leaderless = leaderless + (group.state == "no leader" and 1 or 0)
    for _, member in ipairs(group.members) do
      down = down + (member.down and group.state == "degraded" and 1 or 0)
    end
    if group.state == "no leader" or group.state == "degraded" then
      put("group_unhealthy", "1 for each group that has no leader or a member that is down", 1,
        { group = group.name, state = group.state })
    end
  end
  for _, move in ipairs(overview.moves) do
    moving, blocked = moving + move.last - move.first + 1, blocked + (move.state == "blocked" and 1 or 0)
  end
  put("healthy", "Whether this node knows of no problem in the sharded deployment", overview.problems[1] and 0 or 1)
  put("map_version", "Version of this node's shard map", overview.version)
  put("groups", "Groups in the shard map", #overview.groups)
  put("groups_without_leader", "Groups that have no leader", leaderless)
  put("members", "Members of all groups", members)
  put("members_down", "Members that their group's leader cannot reach", down)
  put("slots", "Slots of this node's group", own, { group = overview.group })
  put("slots_unavailable", "Slots that are unassigned, or whose group has no leader", overview.unavailable)
  put("slots_migrating", "Slots in unfinished migrations", moving)
  put("migrations", "Unfinished slot migrations", #overview.moves)
  put("migrations_blocked", "Slot migrations that make no progress", blocked)
  if overview.etcd ~= "none" then
    put("etcd_reachable", "Whether this node can reach etcd", overview.etcd == "ok" and 1 or 0)
  end
end

return M
