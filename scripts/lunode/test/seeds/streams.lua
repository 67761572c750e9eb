-- Makes the stream run of one condition (sim/net/stream_run.lua), and decides whether its failure is a finding.

local controls = require "lunode.test.seeds.controls"
local kinds = require "lunode.sim.kinds.stream"
local limits = require "lunode.sim.explore.limits"
local stream_run = require "lunode.sim.net.stream_run"

local MILD, CONTROL, CONFINED = stream_run.MILD, stream_run.CONTROL, stream_run.CONFINED

local M = {}

-- The control has the same delays without the condition. Stalls and resets make the calls of correct programs fail, so
-- there only the program's defects count, unless the test's own faults are as harsh.
local function is_finding(attempt, position, flags, result)
  if not result.failed then
    return false
  elseif result.culprit == "program" then
    return not controls.explains(attempt(stream_run.keep(position, flags | CONTROL)), result)
  elseif kinds[position].disrupts and flags & CONFINED == 0 then
    return false
  end
  return not attempt(stream_run.keep(position, flags | CONTROL)).failed
end

local function expects_disruption(kind, allowed)
  for _, fault in ipairs(kind.disrupts or {}) do
    if not allowed[fault] then
      return false
    end
  end
  return kind.disrupts ~= nil
end

---Returns the finding of the mildest form of a condition that has one.
---@param attempt fun(keep: integer[]): lunode.test.attempt
---@param position integer  of the condition
---@param allowed table<string, true>  the kinds of fault of the test's `explore`
---@return lunode.test.attempt?
function M.find(attempt, position, allowed)
  local kind = kinds[position]
  local flags = expects_disruption(kind, allowed) and CONFINED or 0
  if kind.confirms and not attempt({ stream_run.keep(position, flags)[1], limits.BRIEF }).failed then
    return nil
  end
  local usual = attempt(stream_run.keep(position, flags))
  if usual.failed and kind.confirms then -- in a world of its own, because the report needs this one as it is
    if not kind.confirms(attempt(stream_run.keep(position, flags)).world) then
      return nil
    end
  elseif usual.failed and kind.mild then
    local mild = attempt(stream_run.keep(position, flags | MILD))
    if is_finding(attempt, position, flags | MILD, mild) then
      return mild
    end
  end
  return is_finding(attempt, position, flags, usual) and usual or nil
end

return M
