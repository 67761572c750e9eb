-- Chooses the stream runs of a sim_it test (sim/net/stream_run.lua), and decides what their failures mean.
--
-- A failure that lunode.test.seeds.excuses counts is a finding. It fails the test only if the test cannot have ruled
-- the condition out, because a spec may assume that a short write arrives whole.

local excuses = require "lunode.test.seeds.excuses"
local explain = require "lunode.test.explain"
local kinds = require "lunode.sim.kinds.stream"
local limits = require "lunode.sim.explore.limits"
local reads = require "lunode.test.explain.stream_reads"
local simplify = require "lunode.test.seeds.simplify"
local stream_run = require "lunode.sim.net.stream_run"
local warnings = require "lunode.sim.warnings"

local MILD, CONTROL, CONFINED = stream_run.MILD, stream_run.CONTROL, stream_run.CONFINED

local M = {}

local FINDING = warnings.declare {
  scope = "one seed", severity = "advisory", text = "the test fails if %s: %s",
  manual = "A stream run has failed.",
}
local ADVICE = "streams = true makes this a failure, and streams = false turns these runs off"

---@class lunode.test.stream_trial
---@field features table<string, true>  see `add_features`
---@field is_required boolean  the test has `streams = true`
---@field attempt fun(keep: integer[]): lunode.test.attempt

---Adds to a set what the scripts of a run have used, and the names of the conditions that its `explore` permits.
---@param features table<string, true>
---@param world lunode.sim.world
function M.add_features(features, world)
  if world.net.endpoints then
    world.net.endpoints:add_features(features)
  end
  for _, kind in ipairs(world.plans.exploration and kinds or {}) do
    local is_permitted = kind.permitted_by ~= nil
    for _, fault in ipairs(kind.permitted_by or {}) do
      is_permitted = is_permitted and world.plans.exploration.allowed[fault]
    end
    features[kind.name] = is_permitted or nil
  end
end

-- A correct `on_writable` need not expect that a few short replies fill the queue, as before a transfer. But the
-- traffic of a workload can fill it.
local function does_on_writable_always_raise(trial, position)
  local world = trial.attempt(stream_run.keep(position, MILD | stream_run.FORGIVING)).world
  if world.counts.calls == 0 then
    return false
  end
  for _, has_returned in pairs(world.net.stream_run.has_returned) do -- in any order
    if not has_returned then
      return true
    end
  end
  return false
end

local function is_finding(trial, position, flags, result)
  local is_disruption = kinds[position].disrupts and flags & CONFINED == 0
  return excuses.counts(result, is_disruption and "disruption" or "stream", function()
    return trial.attempt(stream_run.keep(position, flags | CONTROL))
  end)
end

-- Returns the finding of the mildest form that has one.
local function find(trial, position, flags)
  local confirms = kinds[position].confirms
  if confirms and not trial.attempt({ stream_run.keep(position, flags)[1], limits.BRIEF }).failed then
    return nil
  end
  local usual = trial.attempt(stream_run.keep(position, flags))
  if usual.failed and confirms then -- in a world of its own, because the report needs this one as it is
    if not confirms(trial.attempt(usual.keep).world) then
      return nil
    end
  elseif usual.failed and kinds[position].mild then
    local mild = trial.attempt(stream_run.keep(position, flags | MILD))
    if is_finding(trial, position, flags | MILD, mild) then
      return mild
    end
  end
  return is_finding(trial, position, flags, usual) and usual or nil
end

---Makes the run of one condition.
---@param trial lunode.test.stream_trial
---@param position integer  of the condition
---@return lunode.test.attempt? finding
---@return boolean? fails_test
function M.run(trial, position)
  local kind = kinds[position]
  local is_permitted = trial.features[kind.name]
  local is_confined = kind.disrupts and is_permitted
  local finding = find(trial, position, is_confined and CONFINED or 0)
  if not finding or trial.is_required then
    return finding, finding ~= nil
  elseif finding.late then
    return finding, false
  elseif is_confined then
    return finding, true
  elseif finding.world.failures[1] and finding.world.net.stream_run:blames_on_writable() then
    return finding, does_on_writable_always_raise(trial, position)
  end
  local confined = is_permitted and find(trial, position, CONFINED) -- the finding may precede `explore`
  if confined then
    return confined, true
  end
  return finding, false
end

---@param finding lunode.test.attempt
---@param name string  the test's
---@return lunode.sim.warning  a test gets one for each way of failing
function M.warning(finding, name)
  local lines = { assert(finding.text):match "^[^\n]*" }
  lines[#lines + 1] = reads.lines(finding.world, explain.violated_at(finding), 1)[1]
  table.insert(lines, "to see it: " .. explain.replay_command(finding, name))
  table.insert(lines, ADVICE)
  local condition = finding.world.net.stream_run.form.text
  return warnings.make(FINDING, simplify.signature(finding), condition, table.concat(lines, "\n    "))
end

return M
