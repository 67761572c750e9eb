-- Raft's core in its own model, for `./dev soak`. The model takes only the seed from the world.

local model = require "spec.raft.model"

local SECONDS = 90

-- In some seeds, the faults let no read of a key succeed.
sim_it("Raft's core keeps its invariants", { seeds = 1, allow = { "were empty" } }, function(world)
  local result = model.run(world.seed, { seconds = SECONDS })
  if result.violation then
    local lines = model.run(world.seed, { seconds = SECONDS, trace = true }).lines
    error(result.violation .. "\n" .. table.concat(lines, "\n", math.max(1, #lines - 40)), 0)
  end
  world:sometimes("a snapshot", result.stats.snapshots)
  world:sometimes("a committed change of members", result.stats["changes committed"])
end)
