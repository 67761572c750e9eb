-- SIGTERM, with reads and writes in flight on every member. Simulated, because only there a delay proves something.

local rows = require "spec.guarantees.rows"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local BRIEF = 0.5 -- seconds: half an election timeout

local function terminate(cluster, member)
  local load = cluster:load(0.002)
  load.advance()
  assert.equal(0, cluster:stop(member))
  load.advance()
  load.stop()
  for _, other in ipairs { cluster:others(member) } do
    for _, err in ipairs(load[other].errors) do
      local is_redirect = cluster.kind.family == "driver" and err:find "^writes: ENOTLEADER"
      assert(is_redirect, ("a client of %s has noticed: %s"):format(other.id, err))
    end
    assert(load[other].slowest < BRIEF, ("a call through %s took %g s"):format(other.id, load[other].slowest))
  end
  cluster:start(member)
  cluster:check()
end

rows.simulated(sim_it, "SIGTERM loses no write, and fails no call on another member", {
  all = function(cluster)
    cluster:launch()
    terminate(cluster, (cluster:roles()))
    cluster.world:run(2)
    terminate(cluster, (select(-1, cluster:roles())))
  end,
}, os.getenv "LUNODE_FULL" and 2 or 1)
