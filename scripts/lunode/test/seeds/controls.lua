-- Decides whether a run has failed by the runner's doing. A future, a stream run and a real run each change something
-- that a test may rely on, such as its faults or its timing. A *control* is a run that has only that change.

local decide = require "lunode.sim.history.decide"
local simplify = require "lunode.test.seeds.simplify"

local M = {}

---What a failure shows to be wrong.
---@alias lunode.test.culprit
---| "program"  # a node under test has raised an error, or a history or an invariant is violated
---| "calls"    # a client has failed, the calls of a workload do not succeed, or the run has taken too long
---| "spec"     # an assertion or a wait of the test's body has failed

local function is_under_test(world, node)
  if world.is_real then
    return node.host ~= nil
  elseif (node.options.errors or world.errors) == "record" then
    return false
  end
  local plan = world.plans.exploration
  return world.net.endpoints.runs_script(node) or plan and plan.targets[node]
end

local function is_error_of_program(world, err)
  local node, run = world.by_name[err.node], not world.is_real and world.net.stream_run
  if run and run:blames_on_writable() then
    return true
  end
  local is_assertion = world.verdicts:kind_of(err) == "assertion" and not world.is_real
  return node and is_under_test(world, node) and not is_assertion
end

---REQUIRES: no other run has begun since.
---@param failure lunode.test.attempt
---@return lunode.test.culprit
function M.culprit_of(failure)
  local world, causes = failure.world, failure.causes
  if world.is_real and decide.counts.violated > 0 then -- whatever has failed first: the run cannot be repeated
    return "program"
  elseif failure.late then
    return "calls"
  elseif world.failures[1] then
    return is_error_of_program(world, world.failures[1]) and "program" or "calls"
  elseif causes.history or causes.leak or causes.invariant and not world.is_real then
    return "program"
  elseif causes.invariant or causes.progress or decide.counts.violated > 0 then
    return "calls"
  end
  return "spec"
end

---Returns whether a control has failed in the same way. The values in the message of a real run differ from the
---simulator's, so only its line is compared.
---@param control lunode.test.attempt
---@param failure lunode.test.attempt
---@return boolean
function M.explains(control, failure)
  if control.failed and failure.world.is_real then
    local place = "^[^\n]-:%d+: "
    return assert(control.text):match(place) == assert(failure.text):match(place)
  end
  return simplify.fails_alike(control, failure)
end

---Returns whether a run has failed, and the program or a difference from the control is the cause.
---@param result lunode.test.attempt
---@param run_control fun(): lunode.test.attempt  is called only if its result matters
---@return boolean
function M.confirms(result, run_control)
  return result.failed == true and (result.culprit == "program" or not M.explains(run_control(), result))
end

return M
