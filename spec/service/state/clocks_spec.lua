-- A clock that jumps enters the log only if most members have it.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.service.kit"
local kv_kit = require "spec.kv.sim_kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local DAYS = 2 * 86400
local FIELDS = [[
  write = {
    plan = function(ctx) ctx:after(3600, "add") ctx.store:put("lease", true, 3600) return ctx.now end,
    add = function(ctx) ctx.store:put("n", (ctx.store:get "n" or 0) + 1) return ctx.store:get "n" end,
    now = function(ctx) return ctx.now end,
  },
  read = { lease = function(ctx) return ctx.store:get "lease" end },
]]

local function start(world, members)
  local cluster = kit.start(world, kit.script(FIELDS), { members = members })
  local leader, follower, other = cluster:settle()
  local planned, began = cluster:call(leader, "plan"), world.now
  assert.equal(1, cluster:call(leader, "service.once", "key", "add"))
  local function expect_no_harm(name)
    assert.is_true((cluster:call(name, "lease")))
    assert.near(planned + world.now - began, cluster:call(name, "now"), 2)
    world:run(11) -- for the sweeper and the scheduler
    assert.same({ 1, 2 }, { cluster:call(name, "service.once", "key", "add"), (cluster:call(name, "add")) })
  end
  return cluster, expect_no_harm, leader, follower, other
end

describe("a service's time", function()
  sim_it("ignores a leader whose clock is ahead for a moment", { seeds = 1, full = 20 }, function(world)
    local cluster, expect_no_harm, leader = start(world, 3)
    world:jump_clock(leader, DAYS)
    cluster:call(leader, "now")
    world:run(0.5)
    world:jump_clock(leader, -DAYS)
    expect_no_harm(leader)
  end)

  sim_it("ignores it for good, also while a member is down", { seeds = 1, full = 20 }, function(world)
    local _, expect_no_harm, leader, follower = start(world, 3)
    world:kill(follower)
    world:jump_clock(leader, DAYS)
    expect_no_harm(leader)
  end)

  sim_it("ignores a member that starts with such a clock, and then leads", { seeds = 1, full = 20 }, function(world)
    local cluster, expect_no_harm, leader, follower, other = start(world, 3)
    world:kill(other)
    world:kill(follower)
    world:jump_clock(follower, DAYS)
    world:restart(follower)
    world:run(2)
    if cluster:roles { leader, follower } == leader then
      cluster:inside(leader, function(member)
        member.driver:transfer(follower)
      end)
      world:run(1)
    end
    assert.equal(follower, (cluster:roles { leader, follower }))
    expect_no_harm(follower)
  end)

  sim_it("takes the time of the log's last entry in a tie after a power cut", { seeds = 1, full = 20 }, function(world)
    local cluster, _, leader, follower = start(world, 3)
    local before = cluster:call(leader, "now")
    world:run(0.2)
    for _, name in ipairs(cluster.names) do
      world:crash(name)
    end
    world:jump_clock(follower, -DAYS)
    world:restart(follower)
    world:restart(leader)
    world:run(8)
    assert.near(before + 8, cluster:call(leader, "now"), 2)
  end)

  for _, second in ipairs { "the leader", "another follower" } do
    sim_it("ignores a jump on " .. second .. " after a correction that nobody has seen", { seeds = 1, full = 20 },
      function(world)
        local _, expect_no_harm, leader, follower, other = start(world, 3)
        world:jump_clock(follower, DAYS)
        world:run(1)
        world:kill(follower)
        world:jump_clock(follower, -DAYS)
        world:jump_clock(second == "the leader" and leader or other, DAYS)
        world:run(1)
        expect_no_harm(leader)
      end)
  end

  sim_it("follows a majority whose clocks jump one after the other", { seeds = 1, full = 20 }, function(world)
    local cluster, _, leader, follower, other = start(world, 3)
    local before = cluster:call(leader, "now")
    for _, name in ipairs { follower, other } do
      world:jump_clock(name, DAYS)
      world:run(1)
    end
    assert.near(before + DAYS + 2, cluster:call(leader, "now"), 1)
  end)

  -- A host's wall clock and monotonic clock have one oscillator, so the host alone cannot see that it is wrong.
  for _, case in ipairs { { "gains", rate = 1.04, jump = 0 }, { "is ahead and slow", rate = 0.96, jump = DAYS } } do
    sim_it("stays right on a member whose clock " .. case[1], { seeds = 1 }, function(world)
      local cluster = kit.start(world, kit.script "read = { now = function(ctx) return ctx.now end }", { members = 3 })
      local odd, other = table.unpack(cluster.names)
      world:get(odd):set_monotonic(0, case.rate)
      world:drift_clock(odd, case.rate - 1)
      cluster:settle()
      world:jump_clock(odd, case.jump)
      world:run(65)
      assert.near(cluster:call(other, "now"), cluster:call(odd, "now"), 1)
    end)
  end

  sim_it("follows at once if all clocks jump", { seeds = 1, full = 30 }, function(world)
    local cluster, _, leader, follower = start(world, 3)
    local before = cluster:call(leader, "now")
    for _, name in ipairs(cluster.names) do
      world:jump_clock(name, DAYS)
    end
    local lease, now = cluster:send(follower, "lease"), cluster:send(leader, "now")
    assert.is_nil((cluster:wait(lease)))
    assert.near(before + DAYS, cluster:wait(now), 1)
  end)
end)

describe("a kv cluster", function()
  sim_it("keeps a lock that a leader with a slow clock has granted", { seeds = 1, full = 20 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local leader = cluster:leader()
    world:jump_clock(leader, -600)
    assert.same({ { ok = "OK" } }, kv_kit.ask_at(world, cluster.places[1], { "SET", "lock", "1", "NX", "EX", "300" }))
    for _, place in ipairs(cluster.places) do
      assert.near(300, kv_kit.ask_at(world, place, { "TTL", "lock" })[1], 3)
    end
  end)

  sim_it("expires keys when all clocks jump, and not when one does", { seeds = 1, full = 20 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local leader = cluster:leader()
    kv_kit.ask_at(world, cluster.places[1], { "SET", "k", "1", "EX", "3600" })
    world:jump_clock(leader, DAYS)
    for i, place in ipairs(cluster.places) do
      assert.same({ i + 1 }, kv_kit.ask_at(world, place, { "INCR", "k" }))
      assert.same({ 1 }, kv_kit.ask_at(world, place, { "EXISTS", "k" }))
    end
    world:run(1)
    world:jump_clock(leader, -DAYS)
    world:run(1)
    assert.same({ "4" }, kv_kit.ask_at(world, cluster.places[1], { "GET", "k" }))
    for _, name in ipairs { "n1", "n2", "n3" } do
      world:jump_clock(name, DAYS)
    end
    assert.same({ 0 }, kv_kit.ask_at(world, cluster.places[1], { "EXISTS", "k" }))
  end)
end)

sim_it("a call has its whole timeout after its task has blocked the loop", { seeds = 1 }, function(world)
  local cluster = kit.start(world, kit.script "read = { one = function() return 1 end }", { members = 1 })
  cluster:roles()
  assert.same({ 1 }, { cluster:run(function(client)
    world:get("client1").loop.lag = 5
    return client:call("one", {}, { timeout = 2 })
  end) })
end)
