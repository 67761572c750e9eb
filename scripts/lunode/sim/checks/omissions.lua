-- Fails a test that has left out a step without which it would pass whatever its nodes do, and warns of nodes and
-- schedules that never ran.

local warnings = require "lunode.sim.warnings"

local M = {}

local NEVER_RAN = warnings.declare {
  scope = "no seed", severity = "strict", text = "node %s never ran; call world:run (%s)",
}
local NO_RUN = warnings.declare {
  scope = "no seed", severity = "strict", text = "the world did not run after explore or swarm",
}
local NO_FAULT = warnings.declare {
  scope = "no seed", severity = "strict", text = "no fault of explore or swarm fired",
}

---@param world lunode.sim.world
---@return boolean  whether the test has called `explore`, and no event has happened
function M.has_only_planned(world)
  return world.plans.exploration ~= nil and world.steps == 0
end

local function finish(world, workload, place)
  if workload and workload.will_check and not workload.is_checking then
    error("the test has not checked its workload; call workload:check(), or give the option check = false", 0)
  elseif M.has_only_planned(world) then
    error("world:explore only plans faults, and the world has not run; call world:run(seconds) after it", 0)
  end
  world:raise_pending()
  for _, node in ipairs(world.nodes) do
    world.warnings:note(NEVER_RAN, node.boot <= 1 and node.waiting == "start", node.name, place)
  end
  local planned_at = world.plans.planned_at
  if planned_at then
    world.warnings:note(NO_RUN, world.now <= planned_at)
    world.warnings:note(NO_FAULT, world.counts.faults == 0 and world.now ~= planned_at)
  end
end

---@param world lunode.sim.world
function M.attach_to_test(world)
  local workload
  world:on("workload", function(plan)
    workload = plan
  end)
  world:on("finish", function(place)
    finish(world, workload, place)
  end)
end

return M
