-- The members of the workload's service in a drawn topology, with their scripts, their supervisor and their clocks.
-- Sends no calls.

local groups_of = require "lunode.service.sim.groups"
local outcomes = require "lunode.service.sim.outcomes"
local tmp = require "lunode.test.tmp"
local write_set = require "lunode.service.state.write_set"

local M = {}

M.SECRET = "token-of-the-ledger"

local SOURCE = tmp.read "spec/workloads/service/ledger.lua"

-- Members of each group. `spare` more hosts may join one.
local TOPOLOGIES = {
  standalone = { { 1 } },
  replicated = { { 3, spare = 1 }, { 3, spare = 1 }, { 3 }, { 3, spare = 2 }, { 5 } },
  sharded = { { 1, 1 }, { 3, 1, spare = 1 }, { 1, 1, 1 }, { 3, 3 }, { 1, 3 } },
}

local methods = {}
local metatable = { __index = methods }

local function is_disk_error(text)
  return text:find "Input/output error" or text:find "No space left"
end

-- The main chunk of a host. Like `lunode run`, it exits when its member has stopped.
local function main(host)
  local codes, loop, task = require "lunode.service.code", require "lunode.loop", require "lunode.task"
  require("lunode.logger").sink = function(level, line)
    print(level .. ": " .. line)
  end
  local member, err
  local function exit(failure)
    assert(not failure or host.has_bad_disk or is_disk_error(failure), failure)
    print("exits: " .. (failure or "it was stopped"))
    host.failed_at = failure and host.node.world.now or host.failed_at
    os.exit(failure and 1 or 0)
  end
  loop.signal("USR1", function()
    while host.visits[1] do
      task.spawn(table.remove(host.visits, 1), member)
    end
  end)
  loop.signal("TERM", function()
    return member and member:stop()
  end)
  if host.options then
    member, err = require("lunode.service.member").start(function(is_trial)
      return codes.load("ledger.lua", host.script, nil, is_trial)
    end, host.options)
    host.member = member or exit(err)
    local close = member.close
    function member.close()
      close(member)
      loop.timer(0.01, function()
        exit(member.failed)
      end)
    end
  end
  loop.timer(1e6, function() end)
end

-- A wall clock is linear between two changes, so its extremes are at those, or now.
local function sample_clock(self, node)
  local offset = node:wall_clock(self.world.now) - self.world.now
  self.min_offset, self.max_offset = math.min(self.min_offset, offset), math.max(self.max_offset, offset)
end

local function add_host(self, name)
  local host = { name = name, script = self.script, visits = {}, env = {}, settings = { token = M.SECRET } }
  local function block(seconds)
    host.node.loop.lag = host.node.loop.lag + seconds
  end
  host.node = self.world:node(name, main, { host }, { env = host.env, globals = { block = block } })
  local set_clock = host.node.set_clock
  function host.node.set_clock(node, ...)
    sample_clock(self, node)
    set_clock(node, ...)
    sample_clock(self, node)
  end
  self.hosts[#self.hosts + 1], self.hosts[name], self.names[#self.names + 1] = host, host, name
  return host
end

local function supervise(self)
  local world, rng = self.world, self.world:stream "supervisor"
  world:on_crash(function(node, how)
    local host, boot = self.hosts[node.name], node.boot
    if host then
      host.member, host.visits = nil, {}
    end
    if host and how == "exit" then
      world:at(world.now + rng:between(0.02, 0.5), function()
        return node.boot == boot and world:restart(node)
      end)
    end
  end)
end

---Gives a host the options of a member. It takes them at its next start.
---@param cluster? table  `init` or `join`; nil: standalone
function methods:configure(host, group, cluster)
  host.group = group
  host.options = {
    dir = "data", listen = "0.0.0.0:7000", redis_listen = "0.0.0.0:6379", http_listen = "0.0.0.0:80",
    settings = host.settings,
    id = cluster and host.name, cluster = cluster and {
      listen = "0.0.0.0:7001", address = host.name .. ":7001", init = cluster.init, join = cluster.join,
      groups = self.groups and self.groups:options_of(group),
    },
  }
end

---Makes the script of the next version. Hosts get it with `host.script = deployment.script`.
---@param release table  the fields of RELEASE in ledger.lua
function methods:release(release)
  self.version, self.is_sharded = self.version + 1, self.is_sharded or release.is_resharding == true
  local line = ("{ version = %d, sharded = %s, is_online = %s, is_resharding = %s, slices = %d, has_tables = %s }")
    :format(self.version, self.is_sharded, release.is_online, release.is_resharding, release.slices or 0,
      self.has_tables)
  self.script = SOURCE:gsub("{ version = 1, sharded = false }", line)
end

-- Members that lag need a snapshot only if several thresholds are small at once, which `explore` seldom draws.
local function shorten_logs(world)
  world:on_load(function(_, name, module)
    local open = name == "lunode.runtime.member" and module.open
    if open then
      function module.open(given, options)
        given.log_keep, options.store.overlay = 0, 1000
        return open(given, options)
      end
    end
  end)
end

---@param topology "standalone"|"replicated"|"sharded"
function M.start(world, rng, topology)
  local sizes = rng:pick(TOPOLOGIES[topology])
  local self = setmetatable({
    world = world, topology = topology, hosts = {}, names = {}, group_names = {}, version = 0,
    is_sharded = topology == "sharded", min_offset = math.huge, max_offset = -math.huge,
    has_tables = world:stream("tables"):chance(0.7),
  }, metatable)
  self.groups = self.is_sharded and groups_of.new(world, "service") or nil
  self:release {}
  outcomes.check(world)
  supervise(self)
  if topology == "replicated" and rng:chance(0.35) then
    shorten_logs(world)
  end
  for number, size in ipairs(sizes) do
    local group, init = "g" .. number, {}
    self.group_names[number] = group
    for i = 1, size do
      local host = add_host(self, ("%s-%d"):format(group, i))
      init[host.name] = host.name .. ":7001"
      self:configure(host, group, topology ~= "standalone" and { init = init } or nil)
    end
  end
  for i = 1, sizes.spare or 0 do
    add_host(self, "spare-" .. i)
  end
  return self
end

---The hosts that are configured as members and not removed; of one group, or of all.
function methods:members(group)
  local list = {}
  for _, host in ipairs(self.hosts) do
    list[#list + 1] = host.options and not host.is_removed and (not group or host.group == group) and host or nil
  end
  return list
end

---Whether all initial members have switched to the current entry format. The first write stores that.
function methods:is_upgraded()
  local is_upgraded = true
  for _, host in ipairs(self:members()) do
    host.is_upgraded = host.is_upgraded or host.member and host.member.machine.format >= write_set.NEWEST
    is_upgraded = is_upgraded and (host.is_upgraded or host.name:find "^spare")
  end
  return is_upgraded
end

---The host that leads a group in the highest term, if any.
function methods:leader(group)
  local best
  for _, host in ipairs(self.hosts) do
    local core = host.group == group and host.member and not host.member.closed and host.member.driver.core
    best = core and core.role == "leader" and (not best or core.term > best.member.driver.core.term) and host or best
  end
  return best
end

---Runs `fn(member)` in a task of the host, as `lunode attach` would, unless the host is down or goes down first.
function M.visit(host, fn)
  if host and host.member and not host.member.closed then
    table.insert(host.visits, function(member)
      return not member.closed and fn(member)
    end)
    host.node:signal "USR1"
  end
end

---The range that the members' wall clocks may have covered between two virtual times in the past, in milliseconds.
function methods:clock_range(from, to)
  for _, host in ipairs(self.hosts) do
    sample_clock(self, host.node)
  end
  -- A member that is over a second off counts from the others' time with its monotonic clock, up to 4.5 % wrong.
  local lag = self.max_offset - self.min_offset > 1 and 0.045 * from or 0
  return (from - lag + self.min_offset) * 1000, (to + lag + self.max_offset) * 1000
end

return M
