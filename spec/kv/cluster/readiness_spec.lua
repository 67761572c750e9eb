-- The check behind /readyz, on the members of a simulated cluster.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"

local SEEDS = { seeds = 1, full = 30 }

-- Runs in each member: probes it as a load balancer would, and records the answers.
local function probe(state)
  local task = require "lunode.task"
  state.answers = {}
  task.spawn(function()
    local ready = require("lunode.runtime.readiness").new(state.node.cluster, function() end)
    while true do
      local ok, reason = ready()
      table.insert(state.answers, { ok = ok, reason = reason, applied = state.node.cluster.applied })
      task.sleep(0.05)
    end
  end)
end

local function await(world, state, wanted)
  state.answers = {}
  return assert(world:run_until(function()
    local last = state.answers[#state.answers]
    return last and last.ok == wanted and last
  end, 60))
end

describe("a member is ready", function()
  local cluster, leader, follower

  local function start(world)
    cluster = cluster_kit.cluster(world, 3, { prepare = probe })
    leader = cluster:leader()
    follower = leader == "n1" and "n2" or "n1"
    await(world, cluster.states[follower], true)
  end

  sim_it("only after it has caught up", SEEDS, function(world)
    start(world)
    world:kill(follower)
    for i = 1, 8 do
      kit.ask_at(world, cluster.places[tonumber(leader:sub(2))], { "SET", "k", tostring(i):rep(100000) })
    end
    local acknowledged = cluster.states[leader].node.cluster.applied
    world:fault { kind = "bandwidth", nodes = { follower, leader }, bandwidth = 200000 }
    world:restart(follower)
    assert.is_true(await(world, cluster.states[follower], true).applied >= acknowledged)
  end)

  sim_it("only while it reaches a majority, even if it still believes that it leads", SEEDS, function(world)
    start(world)
    for _, name in ipairs(cluster.names) do
      if name ~= leader then
        world:kill(name)
      end
    end
    world:run(0.1)
    local state = cluster.states[leader]
    state.answers = {}
    world:run(5)
    assert.is_true(#state.answers > 0)
    for _, answer in ipairs(state.answers) do
      assert.is_false(answer.ok)
    end
    world:restart(follower)
    await(world, state, true)
  end)

  sim_it("only while its disk has free space", SEEDS, function(world)
    start(world)
    local fault = world:fault { kind = "disk_enospc", nodes = { follower } }
    kit.ask_at(world, cluster.places[tonumber(leader:sub(2))], { "SET", "k", "v" })
    assert.matches("the disk is full", await(world, cluster.states[follower], false).reason)
    fault:stop()
    await(world, cluster.states[follower], true)
  end)
end)
