-- No single command, and no two members that stop together, take a cluster down.

local health_kit = require "spec.raft.health_kit"
local kit = require "spec.raft.kit"

local ONCE = { seeds = 1, full = 10 }

for _, kind in ipairs { "kv", "service" } do
  describe("a cluster of " .. kind, function()
    sim_it("refuses to remove or demote a voter if no majority would remain", ONCE, function(world)
      local cluster = health_kit.start(world, kind, { members = 3 })
      local leader, dead, healthy = cluster:roles()
      world:kill(dead)
      world:run(0.1)
      for _, verb in ipairs { "remove", "demote" } do
        for _, id in ipairs { healthy, leader } do
          local refusal = cluster:change(healthy, { kind = verb, id = id })
          assert.matches(("^TRYAGAIN without %s, .* no majority.* cannot reach %s;"):format(id, dead), refusal or "")
          assert.same({ leader, "ok" }, { cluster:roles(), cluster:state(id) })
        end
      end
      assert.is_nil(cluster:change(leader, { kind = "remove", id = dead }))
      assert.is_nil(cluster:change(leader, { kind = "demote", id = healthy }))
      assert.equal("v", (cluster:get(leader, "k")))
    end)
  end)
end

describe("a leader that stops", function()
  -- Returns the seconds until another member leads, in election timeouts.
  local function hand_over(world, spoil)
    local cluster = kit.cluster(world, 5)
    cluster:write("k", "v")
    local name = cluster:leader()
    local driver, is_done = cluster.state[name].node, false
    world:run(1)
    local first, began = driver.core:successor(0), world.now
    spoil(first)
    world:get(name).loop:call(driver.admin.hand_over, driver.admin, function() is_done = true end)
    assert(world:run_until(function() return is_done end))
    assert.is_string(driver:leader())
    assert.is_true(driver:leader() ~= name and driver:leader() ~= first)
    return (world.now - began) / driver:election_timeout()
  end

  sim_it("tries another successor at once if the first one stops too", ONCE, function(world)
    assert.is_true(hand_over(world, function(first) world:kill(first) end) < 0.5)
  end)

  sim_it("tries another successor if the first one hangs", ONCE, function(world)
    assert.is_true(hand_over(world, function(first) world:pause(first) end) < 2)
  end)
end)

sim_it("a member that joins a leader whose recorded address is stale names the remedy", { seeds = 1 }, function(world)
  local cluster = kit.cluster(world, 0)
  cluster.names = { "n1" }
  cluster:member("n1", { n1 = "n1:7999" }).address = "n1:7999"
  cluster:write("k", "v")
  local joiner = cluster:member("n2", nil, { join = "n1:7001" })
  world:run(5)
  assert.equal(1, kit.logged(joiner, "cannot connect to the leader n1 at n1:7999"))
  assert.equal(1, kit.logged(joiner, "restart n1 with --cluster-address"))
  local admin, problem = cluster.state.n1.node.admin, nil
  world:get("n1").loop:call(admin.status, admin, function(status)
    problem = status.members[1].problem
  end, require("lunode.util.collections").map_of)
  world:run(2)
  assert.matches("n2 cannot connect to it at n1:7999;.*%-%-cluster%-address", problem)
end)
