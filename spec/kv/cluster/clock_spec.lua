-- Clocks that jump: a key lives as long as the clock of who takes the command says, also behind one that was ahead, and
-- a replay and the other members come to the same state.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"
local mutation = require "spec.support.mutation"
local resp = require "lunode.resp"
local sim = require "lunode.sim"

local HOUR = 3600

-- A key that is written now lives for a second, and no longer.
local function lives_a_second(world, where)
  local replies = kit.ask_at(world, where, { "SET", "k", "v", "PX", "1000" }, { "PTTL", "k" }, { "GET", "k" })
  assert.is_true(replies[2] > 0 and replies[2] <= 1000, "PTTL of a key set with PX 1000: " .. tostring(replies[2]))
  assert.equal("v", replies[3])
  world:run(1.1)
  assert.same({ resp.null }, kit.ask_at(world, where, { "GET", "k" }))
end

describe("after a clock that was an hour ahead, a key expires on time", function()
  for _, sync in ipairs { "always", "everysec" } do
    for how, overlay in pairs { flushed = 1000, replayed = 1000000 } do
      it(("on a node by itself, also when it starts again: sync %s, %s"):format(sync, how), function()
        local world = sim.new()
        local server = kit.server(world, sync, overlay)
        world:jump_clock("server", HOUR)
        kit.ask(world, { "SET", "ahead", "1" }, { "SET", "long", ("x"):rep(1000) })
        world:jump_clock("server", -HOUR)
        lives_a_second(world)
        kit.ask(world, { "SET", "behind", "1", "PX", "100000" })
        world:run(1)
        world:restart "server"
        lives_a_second(world)
        assert.is_true(kit.ask(world, { "PTTL", "behind" })[1] < 100000)
        assert.is_true(server.compared > 0)
      end)
    end
  end

  sim_it("in a cluster, whichever member was ahead and whichever is asked", { seeds = 1, full = 30 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local leader = cluster:leader()
    world:run(1)
    world:jump_clock(leader, HOUR)
    for _, place in ipairs(cluster.places) do
      kit.ask_at(world, place, { "SET", "ahead", "1" }, { "SET", "gone", "1", "PX", "1000" })
    end
    world:jump_clock(leader, -HOUR)
    for _, place in ipairs(cluster.places) do
      lives_a_second(world, place)
    end
    world:kill(leader)
    world:restart(leader)
    cluster:leader()
    for _, place in ipairs(cluster.places) do
      lives_a_second(world, place)
    end
    cluster:agree()
  end)
end)

-- In entries of format 1, time never went back.
describe("across an upgrade from entries of format 1", function()
  local before = mutation.source { module = "lunode.kv.cluster", from = "local FORMAT = 11", to = "local FORMAT = 1" }

  sim_it("clocks that jump leave the same state on all", { seeds = 1, full = 30 }, function(world)
    local cluster = cluster_kit.cluster(world, 3, {
      prepare = function(state)
        if not state.is_new then
          package.preload["lunode.kv.cluster"] = assert(load(before, "@lunode.kv.cluster"))
        end
      end,
    })
    for _ = 1, 2 do -- before the upgrade, and after it
      world:jump_clock(cluster:leader(), HOUR)
      kit.ask_at(world, cluster.places[1], { "SET", "ahead", "1" })
      world:jump_clock(cluster:leader(), -HOUR)
      for _, place in ipairs(cluster.places) do
        kit.ask_at(world, place, { "SET", "k", "1", "PX", "1000" }, { "ROLL", "l" })
      end
      cluster:agree()
      for _, name in ipairs(cluster.names) do
        cluster.states[name].is_new = true
        world:kill(name)
        world:restart(name)
      end
      cluster:leader()
      world:run(2)
    end
    kit.ask_at(world, cluster.places[1], { "SET", "met", "1" })
    for _, place in ipairs(cluster.places) do
      lives_a_second(world, place)
    end
    cluster:agree()
  end)
end)
