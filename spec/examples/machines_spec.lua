-- The examples with a state machine, on a leader whose clock is wrong.
local machines = require "spec.support.example_machines"

for _, jump in ipairs { 5, 3600, -3600 } do
  describe(("with a leader's clock that is off by %d s"):format(jump), function()
    local function start(world, script)
      local cluster = world:cluster(script, 3)
      local leader = assert(world:run_until(function() return cluster:leader() end))
      world:jump_clock(leader, jump)
      world:run(3)
      return leader, world:get(leader).member.cluster
    end

    local options = { seeds = 1 }
    sim_it("expiring_store.lua expires a key on time, with one entry", options, function(world)
      local leader, raft = start(world, "examples/expiring_store.lua")
      assert.same({ "OK", "1" }, machines.redis(world, leader, { { "PSETEX", "a", "2000", "1" }, { "GET", "a" } }))
      local before = raft.applied
      world:run(1.5)
      assert.equal(before, raft.applied)
      world:run(1)
      assert.same({ before + 1, {} }, { raft.applied, raft.store:collect "" })
    end)

    sim_it("replicated_counter.lua counts", { seeds = 1 }, function(world)
      local leader = start(world, "examples/replicated_counter.lua")
      assert.same({ 2, 2 }, machines.rpc(world, leader, { { "add", "k", 2 }, { "get", "k" } }))
    end)
  end)
end
