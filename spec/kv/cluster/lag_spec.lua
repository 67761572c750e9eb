-- A member of a cluster whose disk is slow: the others commit without it, and its clients learn soon that it lags.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"

local SEEDS = { seeds = 1, full = 50 }

describe("a member whose disk takes very long", function()
  sim_it("answers its clients soon, and the others go on", SEEDS, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local leader, places = cluster:leader(), {}
    for i, name in ipairs(cluster.names) do
      places[name] = cluster.places[i]
    end
    local slow = leader == "n1" and "n2" or "n1"
    assert.equal(0, kit.ask_at(world, places[slow], { "EXISTS", "k" })[1]) -- it serves only once it has caught up
    cluster:agree()
    local fault = world:fault { kind = "disk_latency", nodes = { slow }, seconds = 30 }
    local begun = world.now
    assert.same({ ok = "OK" }, kit.ask_at(world, places[slow], { "SET", "k", "1" })[1])
    assert.is_true(world.now - begun < 1, world.now - begun)
    assert.equal("1", kit.ask_at(world, places[leader], { "GET", "k" })[1])
    assert.equal("2", tostring(kit.ask_at(world, places[slow], { "INCR", "k" })[1])) -- as the leader has answered it
    world:run(3.5)
    begun = world.now
    assert.matches("^CLUSTERDOWN This member is behind", kit.ask_at(world, places[slow], { "SET", "k", "2" })[1].err)
    assert.is_true(world.now - begun < 0.5, world.now - begun)
    assert.same({ ok = "OK" }, kit.ask_at(world, places[leader], { "SET", "k", "3" })[1])
    fault:stop()
    world:run(31)
    assert.same({ ok = "OK" }, kit.ask_at(world, places[slow], { "SET", "k", "4" })[1])
    cluster:agree()
  end)

  -- A snapshot from before the write could end the read's wait.
  sim_it("does not take the leader's reply while a read waits behind the write", { seeds = 1 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local slow, seen = cluster:leader() == "n1" and "n2" or "n1", {}
    world:run(1)
    world:fault { kind = "disk_latency", nodes = { slow }, seconds = 1.5, duration = 1 }
    world:node("client", function()
      local function note(reply)
        seen[#seen + 1] = { reply, cluster:is_up(slow).db:get "k" }
      end
      kit.connect(function(send)
        send({ "SET", "k", "1" }, note)
        require("lunode.loop").timer(0.1, function() send({ "GET", "k" }, note) end)
      end, function() end, { host = slow, port = 6380, patience = 10 })
    end)
    assert(world:run_until(function() return seen[2] end, 10))
    assert.same({ { { ok = "OK" }, "1" }, { "1", "1" } }, seen)
  end)

  sim_it("retries a write that its leader has refused while the slot was handed over", { seeds = 1, full = 20 },
    function(world)
      local moving, key = moves_kit.start(world, { g1 = 3, g2 = 1 }), moves_kit.key(5)
      local slow = moving.groups.g1:leader() == "g1-1" and "g1-2" or "g1-1"
      local place = { host = slow, port = 6380, patience = 60 }
      assert.equal(1, kit.ask_at(world, place, { "INCR", key })[1])
      assert(moving:run(0.1))
      moving:move(5, 5, "g1", "g2")
      world:fault { kind = "disk_latency", nodes = { slow }, seconds = 1.5, duration = 1 }
      assert(world:run_until(function()
        moving.orphans = moving:count_orphans()
        return moving.orphans > 0
      end, 1))
      world:fault { kind = "pause", nodes = { "g2-1" }, duration = 1 }
      assert.equal(2, kit.ask_at(world, place, { "INCR", key })[1])
    end)
end)
