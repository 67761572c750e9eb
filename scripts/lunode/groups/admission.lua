-- Decides whether this cluster is the group that the map lists under its name. It runs on the leader.
--
-- A cluster whose log has ever had slots is that group until it is fenced. Any other cluster is new, restored from a
-- backup, or has lost its data. If the name belongs to another cluster, it becomes a candidate: it takes no map, serves
-- nothing, deletes nothing, and announces itself until the map names it as the replacement (lunode.groups.replacement).
--
--   /lunode/NAME/candidates/GROUP/DISK   lunode.groups.announcement, with the leader's lease
local addresses = require "lunode.net.options"
local json = require "lunode.json"
local logger = require "lunode.logger"
local maps = require "lunode.groups.map"
local read = require "lunode.groups.read"
local sorted = require "lunode.sorted"
local task = require "lunode.task"
local transitions = require "lunode.groups.transitions"

local M = {}

local PAUSE = 1 -- seconds between announcements
local PROBE_TIMEOUT = 2 -- seconds

local WAITS = "group %s belongs to another cluster, so this one serves nothing. If the other one is lost, "
  .. "`lunode cluster replace-group %s` replaces it"
local RESTORING = "group %s serves nothing until every group with slots is started from its backup"
local UNKNOWN = "the map in etcd has no group %s, so this backup serves nothing and its data are kept. To restore a "
  .. "whole deployment, restart its nodes with an empty etcd or another --cluster name"
local OWN_DATA = "group %s belongs to another cluster, and this cluster's data is not a backup of it; "
  .. "give another --group, or an empty --data"

---@alias lunode.groups.role "member"|"candidate"|"undecided"

---@class lunode.groups.admission
---@field trouble string?  why this cluster serves nothing
---@field private place lunode.groups.place
---@field private driver lunode.raft.driver
---@field private topology lunode.groups.topology
---@field private is_candidate boolean
---@field private has_rival boolean  it has seen another cluster hold its name, so a lost map does not let it take over
---@field private worker lunode.task?
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.admission" }

---@param place lunode.groups.place
---@param driver lunode.raft.driver
---@param topology lunode.groups.topology
---@return lunode.groups.admission
function M.new(place, driver, topology)
  return setmetatable({
    place = place, driver = driver, topology = topology, is_candidate = false, has_rival = false, trouble = nil,
    worker = nil,
  }, metatable)
end

-- ---------------------------------------------------------------- the decision

local function is_own_disk(self, disk)
  for _, member in pairs(self.driver:config().members) do -- in any order
    if member.disk == disk then
      return true
    end
  end
  return disk == self.driver:disk_id()
end

-- The map can still list a member that this cluster has removed.
local function has_foreign_node(self, group)
  local config = self.driver:config()
  for id, address in pairs(group.nodes) do -- in any order
    if not (config.members[id] or config.removed[id])
      or id == self.driver.id and address ~= self.place:own_address() then
      return true
    end
  end
  return false
end

-- Whether the map says that the group has had data, which this cluster would know of.
local function has_had_data(self, map)
  local name, slots = self.place.name, maps.counts(map)[self.place.name]
  for _, move in ipairs(map.moves) do
    if move.to == name and not move.from then
      slots = 0 -- it has not confirmed its first slots yet
    elseif move.to == name and self.place.map.version == 0 then
      return true
    end
  end
  return slots > 0
end

local function role_of(self, map)
  local place = self.place
  if place.ownership.ranges[1] then
    return "member"
  elseif not self.driver:is_established() then -- the log may still bring slots
    return "undecided"
  end
  local group, own = map and map.groups[place.name], place.map.groups[place.name]
  if own and own.replacement and not (map and read.is_retired(map, place.name, own)) then
    return "member"
  elseif group and group.replacement and is_own_disk(self, group.replacement) then
    return self.topology:is_vacant() and "member" or "undecided" -- the old leader resigns once its log is fenced
  elseif place.backup then
    return "candidate"
  elseif not group or map.version < place.map.version then
    return "member"
  end
  local is_foreign = own and read.is_retired(map, place.name, own) or not own and has_foreign_node(self, group)
  return (self.is_candidate or is_foreign or has_had_data(self, map)) and "candidate" or "member"
end

---@param map lunode.groups.map?  the one in etcd
---@return lunode.groups.role
function methods:judge(map)
  local role = role_of(self, map)
  if role ~= "undecided" then
    self.is_candidate = role == "candidate"
  end
  return role
end

-- ---------------------------------------------------------------- a candidate

-- Only a refused connection shows that no process runs. A node that times out may be partitioned, and still serve.
local function refuses_connections(self, group)
  for _, id in ipairs(sorted.keys(group.nodes)) do
    local address = group.nodes[id]
    if address ~= self.place:own_address() then
      local host, port = addresses.address(address, "nodes")
      local stream, _, code = task.connect(host, assert(port), { connect_timeout = PROBE_TIMEOUT })
      if stream then
        stream:close()
      end
      if code ~= "ECONNREFUSED" then
        return false
      end
    end
  end
  return true
end

-- The map of a backup, for an etcd that has none with slots, or only that of an older backup. It has no addresses:
-- they may belong to a deployment that still runs.
local function seed(self, map)
  local own = self.place.backup and self.place.backup.map
  if not own or self.has_rival or map and map.slots[1] and not (map.restoring and map.restoring < own.version) then
    return nil
  end
  local groups = {}
  for name, group in pairs(own.groups) do
    groups[name] = { number = group.number, nodes = {}, weight = group.weight, removing = group.removing }
  end
  local seeded = maps.with(own, {
    name = self.topology.name, groups = groups, restoring = own.version,
    version = math.max(own.version, map and map.version + 1 or 0),
  })
  seeded.fixed = nil
  return seeded
end

local function complain(self, text)
  text = text:format(self.place.name, self.place.name)
  if text ~= self.trouble then
    self.trouble = text
    logger.warn("groups: %s", text)
  end
end

local function announce(self, latest)
  local place, backup, disk = self.place, self.place.backup, self.driver:disk_id()
  local seeded, group = seed(self, latest.map), latest.map and latest.map.groups[place.name]
  if seeded then
    logger.info("groups: writing this backup's shard map, version %d, to etcd", seeded.restoring)
    return self.topology:put_map(seeded, latest.revision)
  elseif not group then
    return complain(self, UNKNOWN)
  elseif not backup and place:store():scan(transitions.range(0, maps.SLOTS - 1))() then
    return complain(self, OWN_DATA)
  end
  self.has_rival = self.has_rival or not latest.map.restoring
  complain(self, latest.map.restoring and RESTORING or WAITS)
  local own = backup and backup.map and backup.map.groups[place.name]
  self.topology:announce(disk, json.encode {
    disk = disk, nodes = { [self.driver.id] = place:own_address() }, backup = backup and backup.slots,
    deployment = own and backup and backup.map.id, number = own and own.number,
    refused = refuses_connections(self, group) and group.number or nil,
  })
end

---Announces this cluster until `stop`.
function methods:stand()
  self.worker = self.worker or task.spawn(function()
    while true do
      if self.topology.latest and self.place:own_address() then
        announce(self, self.topology.latest)
      end
      task.sleep(PAUSE)
    end
  end)
end

function methods:stop()
  if self.worker then
    self.worker:cancel()
    self.worker, self.trouble = nil, nil
  end
end

return M
