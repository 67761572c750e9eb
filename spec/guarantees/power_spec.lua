-- The power of all members fails at once.

local rows = require "spec.guarantees.rows"

local function cut_power(cluster)
  for _, member in ipairs(cluster) do
    cluster.world:crash(member.id)
  end
  for _, member in ipairs(cluster) do
    cluster:start(member)
  end
end

rows.simulated(sim_it, "a power failure loses no acknowledged write", {
  all = function(cluster)
    cluster:launch()
    local load = cluster:load(0.005)
    load.advance()
    cut_power(cluster)
    load.stop()
    cluster:check()

    -- With slow syncs, a reply that does not wait for its sync arrives well before it.
    cluster.world:fault { kind = "disk_latency", seconds = 0.05 }
    cluster:fill(1)
    cut_power(cluster)
    cluster:check()
    local key = cluster.history.keys[#cluster.history.keys]
    cluster:insist("a deletion", function(call)
      return call("delete", key)
    end)
    cluster.history:delete(key)
    cut_power(cluster)
    cluster:check()
    for _, member in ipairs(cluster) do
      assert.not_matches("health:", cluster:log(member)) -- it never counts as damage
    end
  end,
}, 2)
