-- Short commands that make strings of hundreds of megabytes.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"

describe("a command with an offset far behind the string's end", function()
  sim_it("is run by a cluster", { seeds = 1 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    cluster:leader()
    world:run(1)
    assert.same({ 0, 1, 1 << 29, 200000001, { 0 } }, kit.ask_at(world, cluster.places[1],
      { "SETBIT", "k", "4294967295", "1" }, { "GETBIT", "k", "4294967295" }, { "STRLEN", "k" },
      { "SETRANGE", "r", "200000000", "x" }, { "BITFIELD", "f", "SET", "u8", "#200000000", "1" }))
    cluster:agree()
  end)

  sim_it("is told what is wrong with it where it is no number", { seeds = 1 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    cluster:leader()
    local replies = kit.ask_at(world, cluster.places[1], { "SETBIT", "k", "x", "1" },
      { "SETBIT", "k", "4294967296", "1" }, { "SETRANGE", "k", "-1", "x" }, { "BITFIELD", "k", "SET", "u8", "y", "1" })
    for i = 1, 4 do
      assert.matches("offset is .*out of range", replies[i].err)
    end
  end)
end)
