-- Decides which failures and warnings count against a `sim_it` or a `real_it`, for every kind of run.
--
-- A test is written for its seeds, and may rely on their faults, their timing or its properties. Every other run
-- changes one of these, so its failure may be the runner's doing. One rule decides that: the failure has a severity,
-- and the kind of run has an excuse for each severity. Most excuses need a *control*, a run that shows what the test
-- relies on. A failure of a seed has no excuse.

local blame = require "lunode.blame"
local decide = require "lunode.sim.history.decide"
local options_of_run = require "lunode.test.options"
local simplify = require "lunode.test.seeds.simplify"

local M = {}

-- ---------------------------------------------------------------- failures

---@alias lunode.test.severity
---| "late"      # the run has taken more real time than a test may take
---| "spec"      # an assertion or a wait of the test's body
---| "client"    # an error of a node that is not under test, or an assertion in a node
---| "property"  # an invariant is violated, or the calls of a workload do not succeed
---| "server"    # an error of a node under test
---| "defect"    # the same if Lua itself or `on_writable` has raised it, or a violated history

-- A failure is excused always, if the control fails in any way, if it fails in the same way, or never.
local ALWAYS, ANY, SAME, NEVER = "always", "any", "same", "never"

local EXCUSES = {
  -- The control has no faults: the test may assert that one has happened.
  future = { late = NEVER, spec = SAME, client = NEVER, property = NEVER, server = NEVER, defect = NEVER },
  plain_in_search = { late = ALWAYS, spec = SAME, client = NEVER, property = NEVER, server = NEVER, defect = NEVER },
  -- The control is the seed: the test may need the file's other tests. It may also count the calls that succeed.
  plain = { late = ALWAYS, spec = ALWAYS, client = ALWAYS, property = ANY, server = ANY, defect = ANY },
  -- The control has the same delays without the condition. Stalls and resets make the calls of correct programs fail.
  stream = { late = ANY, spec = ANY, client = ANY, property = ANY, server = ANY, defect = SAME },
  disruption = { late = ALWAYS, spec = ALWAYS, client = ALWAYS, property = ALWAYS, server = ALWAYS, defect = SAME },
  -- The control is simulated, and lacks the properties that the real run has skipped.
  real = { late = SAME, spec = SAME, client = SAME, property = SAME, server = NEVER, defect = NEVER },
}

local function is_under_test(world, node)
  if world.is_real then
    return node.host ~= nil
  elseif world.net.stream_run then
    return true
  end
  local is_explored = world.plans.exploration and world.plans.exploration.targets[node]
  return is_explored and (node.options.errors or world.errors) ~= "record"
end

---REQUIRES: no other run has begun since.
---@param failure lunode.test.attempt
---@return lunode.test.severity
function M.severity_of(failure)
  local world, causes = failure.world, failure.causes
  local err = world.failures[1]
  if world.is_real and decide.counts.violated > 0 then -- whatever has failed first: the run cannot be repeated
    return "defect"
  elseif failure.late then
    return "late"
  elseif err then
    local node, kind, run = world.by_name[err.node], world.verdicts:kind_of(err), world.net.stream_run
    if run and run:blames_on_writable() then
      return "defect"
    elseif not (node and is_under_test(world, node)) or kind == "assertion" and not world.is_real then
      return "client"
    end
    return kind == "mistake" and "defect" or "server"
  elseif causes.history then
    return "defect"
  elseif causes.invariant or causes.progress or decide.counts.violated > 0 then
    return "property"
  end
  return "spec"
end

-- The values in the message of a real run differ from the simulator's, so only the line is compared.
local function is_same(control, failure)
  if failure.world.is_real then
    local place = "^[^\n]-:%d+: "
    return control.text:match(place) == failure.text:match(place)
  end
  return simplify.fails_alike(control, failure)
end

---Returns whether a run has failed, and nothing excuses that.
---@param result lunode.test.attempt
---@param kind "future"|"plain_in_search"|"plain"|"stream"|"disruption"|"real"
---@param run_control fun(): lunode.test.attempt  is called only if its result matters
---@return boolean
function M.counts(result, kind, run_control)
  local excuse = EXCUSES[kind][result.severity]
  if not result.failed or excuse == ALWAYS then
    return false
  elseif excuse == NEVER then
    return true
  end
  local control = run_control()
  return not control.failed or excuse == SAME and not is_same(control, result)
end

-- ---------------------------------------------------------------- warnings

---How the runs that have a warning differ from the test's seeds.
---@class lunode.test.circumstances
---@field accepts_undecided? boolean  their faults leave more outcomes unknown
---@field is_directed? boolean  they need to reach only their steps
---@field lacks_seeds? boolean  there are fewer than the test declares
---@field lacks_simulator? boolean  a `sim_it` runs on real processes

local function is_excused(warning, runs)
  return runs.accepts_undecided and warning.is_undecided
    or runs.is_directed and not warning.is_step
    or runs.lacks_seeds and warning.needs_seeds
    or runs.lacks_simulator and warning.needs_simulator
end

-- The longest phrase of a warning, which as a Lua pattern matches itself. Its counts vary with the number of seeds.
local function pattern_of(warning)
  local longest = ""
  for phrase in warning:gmatch "%a[%a_ ]*%a" do
    longest = #phrase > #longest and phrase or longest
  end
  return longest
end

local function is_pedantic(test)
  return test.options.pedantic or options_of_run.pedantic
end

---@param test { options: lunode.test.sim_options }
---@return boolean?
function M.is_strict(test)
  return is_pedantic(test) or test.options.strict or options_of_run.strict
end

local function is_allowed(test, warning)
  for _, pattern in ipairs(test.options.allow or {}) do
    if warning.text:find(pattern) then
      return true
    end
  end
  return warning.severity == "advisory" or warning.severity == "pedantic" and not is_pedantic(test)
end

---Fails the running test if it is strict, and has a warning that it does not allow.
---@param test { options: lunode.test.sim_options, fn: function }
---@param warnings lunode.sim.warning[]
---@param runs lunode.test.circumstances
function M.check_warnings(test, warnings, runs)
  local left = {}
  for _, warning in ipairs(M.is_strict(test) and warnings or {}) do
    if not (is_excused(warning, runs) or is_allowed(test, warning)) then
      table.insert(left, warning.text)
    end
  end
  if left[1] then
    local remedy = ("if that is intended, give the test the option allow = { %q }"):format(pattern_of(left[1]))
    local text = ("a strict test has warnings: %s\n%s"):format(table.concat(left, "\n"), remedy)
    require("busted").fail(blame.definition(test.fn) .. ": " .. text, 0)
  end
end

return M
