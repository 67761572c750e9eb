-- Records what each fault has done: when it began and ended, whether it hit a running node, and whether the test was
-- checking anything then. Verdicts and summaries count these records, and not the faults that were planned.
--
-- A kind's `effect` says how it is observed: by the state of its nodes when it begins, or by an event that the
-- simulated network or disk reports with `note`. Code that has the fault at hand calls `hit` instead.
-- Observing changes nothing in a run.

local collections = require "lunode.collections"
local ignored = require "lunode.ignored"

local M = {}

local UNTESTED = {
  idle = "the world did not run after any fault",
  early = "the faults had ended before the workload began",
  unmet = "no operation met a fault: all succeeded before the first one, or after the last",
}

---@class lunode.sim.kind_effect
---@field text string  the condition under which the fault counts, for warnings and the manual
---@field at_start? fun(node: lunode.sim.node, fault: table): boolean?  whether it hits the node; nil if `event` decides
---@field event? string  see `note`
---@field until_up? boolean  it is over as soon as all its nodes run again
---@field needs_time? boolean  it does nothing if it ends at the instant at which it began
---@field is_lasting? boolean  its consequences remain after its end
---@field outlives_sender? boolean  its event counts also after the sender has ended
---@field is_step? boolean  a directed test waits for it, as for `world:when`

---@class lunode.sim.effect
---@field kind lunode.sim.kind
---@field fault table  with `nodes`, `names` and `text`, and perhaps `links` and `id`
---@field has_hit boolean
---@field is_lasting boolean?  as for its kind
---@field began_at number
---@field ended_at number?
---@field before table  `world.counts` and the world's steps at its start
---@field after table?  `world.counts` at its end
---@field place string?  of the spec's call; nil if a schedule has injected it
---@field requested string?  the kind in the options of `explore` that it stands for

---@class lunode.sim.effects
---@field all lunode.sim.effect[]
---@field open lunode.sim.effect[]  those with `until_up` that have not ended
---@field unobserved lunode.sim.effect[]  those that wait for their event

---@return lunode.sim.effects
function M.new()
  return { all = {}, open = {}, unobserved = {} }
end

local function remove(list, effect)
  local index = collections.index_of(list, effect)
  if index then
    table.remove(list, index)
  end
end

local function report_step(world, effect)
  if effect.place and effect.kind.effect.is_step then
    local warning = ("no event matched the %s at %s"):format(effect.kind.name, effect.place)
    world.exercised[warning] = world.exercised[warning] or effect.has_hit
  end
end

-- ---------------------------------------------------------------- observing

---Starts the record of a fault. REQUIRES: the fault has not been applied yet.
---@param world lunode.sim.world
---@param kind lunode.sim.kind
---@param fault table
---@return lunode.sim.effect
function M.begin(world, kind, fault)
  local rule, effects = assert(kind.effect), world.effects
  local effect = {
    kind = kind, fault = fault, has_hit = false, is_lasting = rule.is_lasting, began_at = world.now,
    before = collections.merge({ steps = world.steps }, world.counts),
    place = not fault.id and ignored.position() or nil,
  }
  local may_follow = not rule.at_start
  for _, node in ipairs(rule.at_start and fault.nodes or {}) do
    local hits = rule.at_start(node, fault)
    effect.has_hit, may_follow = effect.has_hit or hits == true, may_follow or hits == nil
  end
  table.insert(effects.all, effect)
  if rule.until_up then
    table.insert(effects.open, effect)
  end
  if rule.event and may_follow and not effect.has_hit then
    table.insert(effects.unobserved, effect)
  end
  report_step(world, effect)
  return effect
end

---@param world lunode.sim.world
---@param effect lunode.sim.effect
function M.finish(world, effect)
  if effect.ended_at then
    return
  end
  effect.ended_at, effect.after = world.now, collections.merge({}, world.counts)
  -- A real world's clock stands still while the spec blocks, although time passes.
  if effect.kind.effect.needs_time and effect.ended_at == effect.began_at and not world.is_real then
    effect.has_hit = false
  end
  remove(world.effects.open, effect)
  if not (effect.is_lasting or effect.kind.effect.event == "boot") then -- the spec may start the node later
    remove(world.effects.unobserved, effect)
  end
end

---@param world lunode.sim.world
---@param effect lunode.sim.effect
function M.hit(world, effect)
  if not effect.has_hit then
    effect.has_hit = true
    remove(world.effects.unobserved, effect)
    report_step(world, effect)
  end
end

---Whether a node runs, the node of a host, or the nodes at both ends of a link. A paused one counts.
---@param subject table
---@return boolean
function M.is_running(subject)
  if subject.from then
    return M.is_running(subject.from) and M.is_running(subject.to)
  end
  local state = (subject.node or subject).state
  return state ~= "ended" and state ~= "crashed"
end

---Reports that a fault has changed what happened to a link, a host or a node.
---@param world lunode.sim.world
---@param event string  as in a kind's `effect`
---@param subject table
function M.note(world, event, subject)
  local unobserved = world.effects.unobserved
  for i = #unobserved, 1, -1 do
    local effect = unobserved[i]
    local fault, rule = effect.fault, assert(effect.kind.effect)
    if rule.event == event and M.is_running(rule.outlives_sender and subject.to or subject)
      and collections.index_of(subject.from and fault.links or fault.nodes, subject) then
      M.hit(world, effect)
    end
  end
end

local function are_up(nodes)
  for _, node in ipairs(nodes) do
    if node.state ~= "up" then
      return false
    end
  end
  return true
end

---Ends the faults whose nodes all run again, which may be before their planned end.
---@param world lunode.sim.world
function M.note_return(world)
  local open = world.effects.open
  for i = #open, 1, -1 do
    if are_up(open[i].fault.nodes) then
      M.finish(world, open[i])
    end
  end
end

-- ---------------------------------------------------------------- verdicts

local function is_before_operations(effect)
  return effect.after ~= nil and effect.after.calls == 0 and not effect.is_lasting
end

-- The body calls such a node without running the world.
local function has_driven_node(fault)
  for _, target in ipairs(fault.nodes) do
    if not (target.node or target).source then
      return true
    end
  end
  return false
end

local function has_run_since(world, effect)
  return world.now > effect.began_at or world.steps > effect.before.steps or has_driven_node(effect.fault)
end

-- A fault can affect the operations that follow it, and the data of earlier ones. Without a history, the world cannot
-- know what the test checks, so it is enough that it has run.
local function was_tested(world, effect)
  if world.counts.calls == 0 then
    return has_run_since(world, effect)
  end
  return world.counts.returns > effect.before.returns and not is_before_operations(effect)
end

-- A test that is done with its histories may go on with faults and assertions of its own. Nothing shows whether it
-- does, so such a fault is not counted, but causes no warning either.
local function may_have_tested(world, hits)
  for _, effect in ipairs(hits) do
    if effect.place and world.counts.checks == effect.before.checks and has_run_since(world, effect) then
      return true
    end
  end
  return M.count(world) > 0
end

---@param world lunode.sim.world
---@return integer faults  that hit a running node while something was being tested
---@return integer operations  that succeeded from the start of the first of them to the end of the last
function M.count(world)
  local count, first, last = 0, nil, 0
  for _, effect in ipairs(world.effects.all) do
    if effect.has_hit and was_tested(world, effect) then
      count, first = count + 1, first or effect.before.succeeded
      last = math.max(last, (effect.after or world.counts).succeeded)
    end
  end
  return count, last - (first or 0)
end

local function why_untested(world, hits)
  if world.counts.calls == 0 then
    return UNTESTED.idle
  end
  local are_early = not world.planned_at
  for _, effect in ipairs(hits) do
    are_early = are_early and is_before_operations(effect)
  end
  return are_early and UNTESTED.early or UNTESTED.unmet
end

local function has_target(fault)
  local sides = 0
  for _, group in ipairs(fault.groups or {}) do
    sides = sides + (group[1] and 1 or 0)
  end
  return fault.nodes[1] or fault.from and fault.from[1] or sides > 1
end

-- A line of the spec gets a warning if none of its faults hits.
local function report_miss(world, effect)
  local kind, place = effect.kind, effect.place
  local missed = ("the fault at %s hit nothing: %s counts only if %s"):format(place, kind.name, kind.effect.text)
  local empty = ("the fault at %s hit nothing: it names no node, or a side is empty"):format(place)
  if effect.has_hit then
    world.oversights[missed], world.oversights[empty] = false, false
  else
    local warning = has_target(effect.fault) and missed or empty
    world.oversights[warning] = world.oversights[warning] ~= false
  end
end

---Adds the warnings about the faults of a test that has ended. Chance may leave one seed's faults without effect, so
---the runner prints them only if no seed does better.
---@param world lunode.sim.world
function M.judge(world)
  local exercised, hits = world.exercised, {}
  local function require_once(warning, is_met)
    exercised[warning] = exercised[warning] or is_met
  end
  for _, effect in ipairs(world.effects.all) do
    hits[#hits + 1] = effect.has_hit and effect or nil
    if effect.fault.id then
      require_once("no fault of explore or swarm hit anything", effect.has_hit)
    elseif effect.place and not effect.kind.effect.is_step then
      report_miss(world, effect)
    end
    if effect.requested then
      require_once(("the requested fault %s hit nothing"):format(effect.requested), effect.has_hit)
    end
  end
  if hits[1] and not may_have_tested(world, hits) then
    exercised[why_untested(world, hits)] = false
  elseif hits[1] then
    for _, warning in pairs(UNTESTED) do
      exercised[warning] = true
    end
  end
end

return M
