-- The power of all members fails at once.

local rows = require "spec.guarantees.rows"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

rows.simulated(sim_it, "a power failure loses no acknowledged write", {
  all = function(cluster)
    cluster:launch()
    local load = cluster:load(0.005)
    load.advance()
    cluster:cut_power()
    load.stop()
    cluster:check()

    -- With slow syncs, a reply that does not wait for its sync arrives well before it.
    cluster.world:fault { kind = "disk_latency", seconds = 0.05 }
    local key = cluster:fill(1)
    cluster:cut_power()
    cluster:check()
    cluster:insist("a deletion", function(call)
      return call("delete", key)
    end)
    cluster.history:delete(key)
    cluster:cut_power()
    cluster:check()
    for _, member in ipairs(cluster) do
      assert.not_matches("health:", cluster:log(member)) -- it never counts as damage
    end
  end,
}, 2)
