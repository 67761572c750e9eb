-- Bugs put into the driver's source, and worlds that notice each: so that the worlds without one mean something.

local kit = require "spec.raft.kit"
local mutation = require "spec.support.mutation"

-- ---------------------------------------------------------------- worlds

local OPTIONS = { store = true, log_keep = 2000, overlay = 3000 }

local latest -- the cluster of the scenario that is running

local function start(world, options)
  latest = kit.cluster(world, 3, options)
  return latest
end

local function up(world, cluster, name)
  assert(world:run_until(function()
    return cluster:is_up(name)
  end, 10), name .. " does not come up: " .. tostring(cluster.state[name].refused))
end

-- Power fails here and there while all write and cut their logs.
local function cuts(world)
  local cluster, rng = start(world, OPTIONS), world:stream "spec"
  for i = 1, 8 do
    for j = 1, 12 do
      cluster:write("k" .. (i * 12 + j) % 40, i .. ("v"):rep(300))
    end
    world:run(rng:between(0, 0.01))
    local name = rng:pick(cluster.names)
    world:crash(name)
    world:restart(name)
    up(world, cluster, name)
  end
  cluster:agree(cluster.names)
end

-- The power fails just after a member has cut its log.
local function cuts_after_truncation(world)
  local cluster = start(world, OPTIONS)
  for i = 1, 6 do
    local leader = cluster:leader()
    local name = cluster:others(leader)[1]
    local log = cluster:is_up(name).storage.log
    local first = log:first()
    for j = 1, 24 do
      cluster:propose(leader, "write", "k" .. j, i .. ("v"):rep(300))
    end
    assert(world:run_until(function()
      return log:first() > first
    end, 10), "the log was not cut")
    world:crash(name)
    world:restart(name)
    up(world, cluster, name)
    cluster:agree(cluster.names)
  end
end

-- One that has missed what the others have in their stores, and no more in their logs.
local function lagging(world, small)
  local options = setmetatable({ overlay = small and 200000 or 50000 }, { __index = OPTIONS })
  local cluster = start(world, options)
  local away = cluster:others(cluster:leader())[1]
  world:crash(away)
  if not small then -- more than an overlay: it is brought to the disk
    cluster:finish(cluster:propose(cluster:leader(), "pad", 700000))
  end
  for i = 1, 20 do
    cluster:write("k" .. i, ("v"):rep(200))
  end
  if small then -- it is, for its age
    world:run(31)
    cluster:write("k", "v")
    world:run(1)
  end
  assert(cluster.state[cluster:leader()].node.storage.log:first() > 2, "the log was not cut")
  world:restart(away)
  return cluster, away
end

-- One is sent copies, while it, the connections and the leader fail, and others write.
local function copies(world)
  local cluster, away = lagging(world)
  local rng = world:stream "spec"
  for i = 1, 12 do
    up(world, cluster, away)
    world:run(rng:between(0, 0.4))
    local what = rng:integer(1, 4)
    if what == 1 then
      world:crash(away)
      world:restart(away)
    elseif what == 2 then
      world:fault { kind = "reset", nodes = { away, cluster:leader() } }
    elseif what == 3 then
      local leader = cluster:leader()
      world:crash(leader)
      world:restart(leader)
    end
    cluster:write("k" .. i, ("w"):rep(100))
  end
  cluster:agree(cluster.names)
  world:crash(away)
  world:restart(away)
  up(world, cluster, away)
  cluster:agree(cluster.names)
end

-- The power fails at a certain step of installing a copy.
local function cut_when(is_reached)
  return function(world)
    local cluster, away = lagging(world, true)
    assert(world:run_until(function()
      local node = cluster:is_up(away)
      return node and is_reached(node)
    end, 20))
    world:crash(away)
    world:restart(away)
    up(world, cluster, away)
    cluster:agree(cluster.names)
  end
end

local cut_during_install = cut_when(function(node)
  return node.storage.snapshot.index > 20 -- the snapshot is recorded, but not synced yet
end)

local cut_behind = cut_when(function(node)
  return node.state.name == "data-1" -- the copy is in force
end)

-- Two of three have lost their disks.
local function wiped(world)
  local cluster = start(world, OPTIONS)
  cluster:write("k", "v")
  cluster:agree(cluster.names)
  local rest = cluster:others(cluster:leader())
  for _, name in ipairs(rest) do
    world:kill(name)
    cluster:wipe(name)
    world:restart(name)
  end
  world:run(20)
  for _, name in ipairs(rest) do
    assert(cluster.state[name].node and not cluster.state[name].node.core, name .. " takes part")
  end
end

-- Whoever has lost its disk is met by one that never met it before.
local function newcomer(world)
  local cluster = start(world, OPTIONS)
  cluster:member("n4", nil, setmetatable({ join = "n1:7001" }, { __index = OPTIONS }))
  assert(world:run_until(function()
    local node = cluster:is_up "n4"
    return node and node.core.config:is_voter "n4"
  end, 20))
  world:kill "n4"
  cluster:wipe "n4"
  cluster:member("n5", nil, setmetatable({ join = "n1:7001" }, { __index = OPTIONS }))
  assert(world:run_until(function()
    local node = cluster:is_up "n5"
    return node and node.core.config.members.n4
  end, 20))
  world:restart "n4"
  world:run(5)
  assert(not cluster:is_up "n5".transport:is_ready "n4", "it is let in")
end

-- ---------------------------------------------------------------- bugs

local AT_ONCE = "(function(change, fn) disk:put_snapshot(change, function() end) fn() end)"

local CORRUPT, STUCK = "^n%d does not come up: ECORRUPT", "^they do not come to the same index"

local bugs = {
  {
    name = "a copy is in force before it is on the disk", module = "lunode.raft.storage.store_snapshots",
    scenario = cut_behind, violation = CORRUPT,
    from = "ok, err = receiving.store:flush(function(failure)",
    to = "ok, err = (function(fn) fn() return true end)(function(failure)",
  },
  {
    name = "the log is reset before the copy is in force", module = "lunode.raft.driver.effects",
    scenario = cut_during_install, violation = CORRUPT,
    from = "self.storage:put_snapshot(meta, self.storage:when_durable(function()",
    to = "local function put(fn) self.journal:reset(asked, function() self.storage:put_snapshot(meta, fn) end) end\n"
      .. "put(self.storage:when_durable(function()",
  },
  {
    name = "the log is cut before it is known elsewhere what it told", module = "lunode.raft.storage.data",
    scenario = cuts_after_truncation, violation = CORRUPT,
    from = "disk:put_snapshot(mark, function(err)", to = AT_ONCE .. "(mark, function(err)",
  },
  {
    name = "the log is cut behind what the store has on the disk", module = "lunode.raft.storage.data",
    scenario = cuts, violation = CORRUPT,
    from = "math.min(self.durable, self.applier.told_applied,",
    to = "math.min(self.applier.told_applied,",
  },
  {
    name = "a restart takes what was applied for new", module = "lunode.raft.storage.data",
    scenario = cuts, violation = "^n%d has another state at %d+",
    from = "disk.log:entries(disk.snapshot.index + 1, self.store:applied())",
    to = "disk.log:entries(disk.snapshot.index + 1, disk.snapshot.index)",
  },
  {
    name = "pieces of two copies are mixed", module = "lunode.raft.storage.store_snapshots",
    scenario = copies, violation = STUCK, seed = 7,
    from = "if receiving and receiving.meta.name == meta.name then", to = "if receiving then",
  },
  {
    name = "a view is taken for what the store is now", module = "lunode.raft.storage.store_snapshots",
    scenario = copies, violation = STUCK,
    from = "    meta = view.meta,\n",
    to = "    meta = setmetatable({ index = self.data.applier.applied }, { __index = view.meta }),\n",
  },
  {
    name = "founders do not wait until all know", module = "lunode.raft.admin.founding",
    scenario = wiped, violation = "^n%d takes part",
    from = "if not self.ending and #self:missing() == 0 then", to = "if not self.ending and has_all(self) then",
  },
  {
    name = "a voter may come with another disk", module = "lunode.raft.driver.peers",
    scenario = newcomer, violation = "^it is let in",
    from = "if member and member.disk then", to = "if member and not member.id then",
  },
}

-- A member that fails exits, and the scenario sees only a timeout. Report the cause instead, so that a Lua error in the
-- patch cannot pass for the expected timeout.
for _, bug in ipairs(bugs) do
  local scenario = bug.scenario
  bug.is_covered = true -- see the end of the file
  function bug.scenario(world)
    local ok, err = pcall(scenario, world)
    if not ok then
      for _, name in ipairs(latest.all) do
        err = latest.state[name].failure or err
      end
      error(err, 0)
    end
  end
end

mutation.describe("the worlds of the driver notice that", bugs, { bandwidth = 2000000 })

describe("the worlds of the driver pass", function()
  for _, case in ipairs { { "cuts", cuts }, { "copies", copies }, { "cut_behind", cut_behind }, { "wiped", wiped },
    { "newcomer", newcomer }, { "cut_during_install", cut_during_install },
    { "cuts_after_truncation", cuts_after_truncation } } do
    sim_it("where there is no bug: " .. case[1], { seeds = 1, full = 40, world = { bandwidth = 2000000 } }, case[2])
  end
end)
