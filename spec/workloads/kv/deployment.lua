-- The servers of the kv workload: draws a topology and each server's options, and checks their data at the end.

local check_rows = require "lunode.datadir.kinds.kv_check"
local etcd = require "lunode.etcd"
local maps = require "lunode.groups.map"
local server = require "spec.workloads.kv.server"

local M = {}

local methods = {}
local metatable = { __index = methods, __name = "spec.workloads.kv.deployment" }

local TOPOLOGIES = { "standalone", "replicated", "replicated", "replicated", "sharded", "cross-slot", "cross-slot" }

local function add_member(self, group, id, init)
  local rng = self.rng
  local overlay = rng:pick { 2000, 100000, 1 << 20 }
  overlay = self.has_disk_damage and 2000 or overlay -- damage shows only in reads that reach the disk
  local options = {
    host = "0.0.0.0", port = server.PORT, dir = "data", overlay = overlay, limit = rng:pick { 3 * overlay, 4 << 20 },
    segment = rng:pick { 4096, 1 << 20 }, sync = self.sync, id = self.topology ~= "standalone" and id or nil,
    cache = self.has_disk_damage and 1 or nil,
  }
  options.cluster = options.id and {
    listen = "0.0.0.0" .. server.RAFT, address = id .. server.RAFT, init = init, log_keep = self.log_keep,
    groups = self.etcd and {
      name = group.name, topology = { endpoints = self.etcd.endpoints, name = "shop" },
      cross_slot = self.topology == "cross-slot",
    },
  }
  local member = { id = id, group = group, deployment = self, options = options, lives = 0, node = nil }
  self.members[id], self.names[#self.names + 1], group.members[#group.members + 1] = member, id, member
  if init then
    self:announce(id)
  end
  local disk = self.world:node(id, server.main, { member }, { errors = self.has_disk_damage and "record" or nil }).disk
  -- Two files in one outage can be both copies of the metadata. The member must be replaced then, and no client here
  -- does that.
  local damage_file, damaged_life = disk.damage_file, nil
  function disk.damage_file(_, is_lost)
    if damaged_life ~= member.lives then
      damaged_life = member.lives
      return damage_file(disk, is_lost)
    end
  end
end

local function add_group(self, name, size, spares)
  local group, init = { name = name, members = {}, writes = {} }, {}
  self.groups[#self.groups + 1] = group
  for i = 1, size do
    init[name .. i] = name .. i .. server.RAFT
  end
  for i = 1, size + spares do
    add_member(self, group, name .. i, i <= size and init or nil)
  end
end

---@param world lunode.sim.world
function M.new(world)
  local rng = world:stream "deployment"
  local self = setmetatable({
    world = world, rng = rng, topology = rng:pick(TOPOLOGIES), log_keep = rng:pick { 0, 5000, 1 << 20 },
    groups = {}, members = {}, names = {}, places = {}, violation = nil,
  }, metatable)
  local upgrade = world:stream "upgrade"
  self.switch_at = self.topology ~= "standalone" and upgrade:chance(0.2) and upgrade:between(2, 5) or nil
  if self.topology == "standalone" then
    self.sync = rng:pick { false, "everysec" } or nil -- the default syncs before each reply
    add_group(self, "a", 1, 0)
  elseif self.topology == "replicated" then
    self.has_disk_damage = rng:chance(0.5)
    local is_fixed = self.has_disk_damage -- a repair needs two other voters
    add_group(self, "a", is_fixed and 3 or rng:pick { 2, 3, 3 }, is_fixed and 0 or rng:integer(0, 1))
  else
    self.etcd = etcd.simulate(world, "etcd", { members = 1, compaction = 3 })
    add_group(self, "a", rng:pick { 1, 2, 3 }, rng:pick { 0, 0, 1 })
    add_group(self, "b", rng:pick { 1, 1, 3 }, 0)
  end
  world:on_crash(function(node)
    if self.members[node.name] then
      self.members[node.name].node = nil
    end
  end)
  world:always("the servers behave", function()
    return not self.violation, self.violation
  end)
  return self
end

---Clients connect to this server from now on. `patience` is their timeout.
function methods:announce(id)
  self.places[#self.places + 1] = { host = id, port = server.PORT, patience = self.rng:pick { 0.3, 1, 4 } }
end

---Fails the run. An error would not do inside a server, which catches it.
function methods:violate(format, ...)
  self.violation = self.violation or format:format(...)
end

---Whether each group has been seen to write keys format 7 or later.
function methods:has_current_format()
  for _, group in ipairs(self.groups) do
    local leader = not group.is_current and self:leader(group)
    group.is_current = group.is_current or leader and leader.db.commands_of_8
    if not group.is_current then
      return false
    end
  end
  return true
end

---Whether the seed has a fault of this kind.
function methods:has_fault(kind)
  for _, entry in ipairs(self.world.schedule) do
    if entry.kind == kind then
      return true
    end
  end
  return false
end

function methods:has_lost_data()
  return self:has_fault "bit_rot" or self:has_fault "file_cut" or self:has_fault "file_lost"
end

---Does what `lunode check` does.
function methods:check_store(name, store)
  local report = check_rows.check(store, tostring, function() end)
  -- A cluster that has never met one of its founders stays in an older format, which leaves rank rows behind.
  local unowned = report.unknown + ((report.format or "") >= "7" and report.orphans or 0)
  if report.damages[1] or unowned > 0 then
    self:violate("%s is not clean: %s", name, report.damages[1] or ("%d rows belong to no key"):format(unowned))
  end
end

---The running node of a group that leads it, if there is one.
function methods.leader(_, group)
  local found
  for _, member in ipairs(group.members) do
    local node = member.node
    local core = node and not node.closed and node.cluster and node.cluster.core
    local leads = core and core.role == "leader" and not (found and found.cluster.core.term > core.term)
    if leads or node and not node.cluster then
      found = node
    end
  end
  return found
end

---Whether a member refuses to start because a fault has damaged its data.
function methods:is_damaged(id)
  return self.members[id].is_corrupt and self:has_lost_data()
end

---The ids of a group's current members, according to its leader. A damaged member does not count.
function methods:ids(group)
  local leader, ids = self:leader(group), {}
  local all = leader and (leader.cluster and leader.cluster.core.config.ids or { group.members[1].id })
  for _, id in ipairs(all or {}) do
    ids[#ids + 1] = not self:is_damaged(id) and id or nil
  end
  return ids
end

---Whether an initial member has become corrupt before the cluster's first start, which needs all of them.
function methods:cannot_bootstrap()
  local has_corrupt, has_started = false, next(self.groups[1].writes) ~= nil
  for _, member in ipairs(self.groups[1].members) do
    has_corrupt = has_corrupt or member.is_corrupt
    has_started = has_started or member.node and not (member.node.cluster and not member.node.cluster.core)
  end
  return has_corrupt and not has_started and self:has_lost_data()
end

local function has_settled(self, group)
  local leader = self:leader(group)
  if not leader then
    return false, group.name .. " has no leader"
  end
  for _, id in ipairs(leader.cluster and self:ids(group) or {}) do
    local node = self.members[id].node
    if not node or node.cluster.applied ~= leader.cluster.core.log.last or node.lasting then
      return false, id .. " is down or behind"
    elseif node.health.state ~= "ok" then
      return false, id .. " is " .. node.health.state
    end
  end
  return not leader.db:find_due(math.floor(leader.db.now) - 1000), group.name .. " has keys that are long overdue"
end

---The shard map in etcd, if there is one.
function methods:map()
  local text = self.etcd:get "/lunode/shop/map"
  return text and maps.decode(text)
end

local function has_true_map(self)
  local map = self:map()
  if not map or map.moves[1] or not map.slots[1] then
    return false, "slots are still moving"
  end
  for _, group in ipairs(self.groups) do
    local ownership = self:leader(group).groups.ownership
    for _, range in ipairs(map.slots) do
      for at = range[1], range[2] do
        if (ownership.served[at] or false) ~= (range[3] == group.name) then
          return false, ("the map and %s disagree about slot %d"):format(group.name, at)
        end
      end
    end
  end
  return true
end

---Waits until every group has a leader, its members have caught up, and no slots move.
function methods:settle()
  local next_look, why = 0, nil
  self.world:eventually("the deployment settles", function()
    local is_settled = self.world.now >= next_look
    next_look = is_settled and self.world.now + 0.05 or next_look
    for _, group in ipairs(self.groups) do
      if is_settled then
        is_settled, why = has_settled(self, group)
      end
    end
    if is_settled and self.etcd then
      is_settled, why = has_true_map(self)
    end
    return is_settled, why
  end)
end

---Checks that the members of each group are identical and clean. REQUIRES: `settle` has just returned.
function methods:check()
  for _, group in ipairs(self.groups) do
    local leader = self:leader(group)
    for _, id in ipairs(self:ids(group)) do
      local node = self.members[id].node
      assert(server.digest(node.db.store) == server.digest(leader.db.store), id .. " has other rows than its leader")
      self:check_store(id, node.db.store)
    end
  end
  for _, id in ipairs(self.names) do
    local host = self.world:get(id)
    assert(host.exit_code ~= 1 or host.disk.failed or self:is_damaged(id), id .. " has exited without a damaged disk")
  end
  for _, failure in ipairs(self.world.failures) do
    assert(server.is_disk_error(failure.text), failure.text)
  end
  assert(not self.violation, self.violation)
end

return M
