-- Warns of faults that have tested nothing, by the records of lunode.sim.effects. Chance may leave one seed's faults
-- without effect, so a test gets these warnings only if no seed does better.

local effects = require "lunode.sim.effects"
local warnings = require "lunode.sim.warnings"

local M = {}

local UNMATCHED = warnings.declare {
  scope = "no seed", severity = "strict", is_step = true, text = "no event matched the %s at %s",
  manual = "For `hold_datagram` and `drop_datagram`.",
}
local IDLE = warnings.declare {
  scope = "no seed", severity = "strict", text = "the world did not run after any fault",
}
local EARLY = warnings.declare {
  scope = "no seed", severity = "strict", text = "the faults had ended before the workload began",
}
local UNMET = warnings.declare {
  scope = "no seed", severity = "strict",
  text = "no operation met a fault: all succeeded before the first one, or after the last",
}

-- Working nodes that do not notice a fault are immune to it, which is no mistake of the test.
local MISSED = warnings.declare {
  scope = "every seed", severity = "strict", text = "the fault at %s hit nothing: %s counts only if %s",
}
local IMMUNE = warnings.declare {
  scope = "every seed", severity = "advisory",
  text = "the fault at %s hit nothing, although the nodes were working: %s counts only if %s",
}
local EMPTY = warnings.declare {
  scope = "every seed", severity = "strict", text = "the fault at %s hit nothing: it names no node, or a side is empty",
}
local PLAN_MISSED = warnings.declare {
  scope = "no seed", severity = "strict", text = "no fault of explore or swarm hit anything",
}
local PLAN_IMMUNE = warnings.declare {
  scope = "no seed", severity = "advisory",
  text = "no fault of explore or swarm hit anything, although the nodes were working",
}
local REQUEST_MISSED = warnings.declare {
  scope = "no seed", severity = "strict", needs_seeds = true, text = "the requested fault %s hit nothing",
}
local REQUEST_IMMUNE = warnings.declare {
  scope = "no seed", severity = "advisory",
  text = "the requested fault %s hit nothing, although the nodes were working",
}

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

-- A test may also examine a fault of its own with assertions, or use one to prepare the state for its own history.
-- Nothing shows how well it does, so such a fault is not counted, but causes no warning either.
local function may_be_tested(self, effect)
  local world = self.world
  if was_tested(world, effect) then
    return true
  elseif not effect.place or not has_run_since(world, effect) then
    return false
  end
  local before = effect.before
  return world.counts.checks == before.checks
    or (self.asserted_at[before.checks] or 0) > effect.began_at
    or not world.traffic.meter and world.counts.returns > before.returns
end

local function is_immune(self, effect)
  return not effect.has_hit and effects.has_worked(self.world, effect) and may_be_tested(self, effect)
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
    return IDLE
  end
  local are_early = not world.plans.planned_at
  for _, effect in ipairs(hits) do
    are_early = are_early and is_before_operations(effect)
  end
  return are_early and EARLY or UNMET
end

local function has_target(fault)
  local sides = 0
  for _, group in ipairs(fault.groups or {}) do
    sides = sides + (group[1] and 1 or 0)
  end
  return fault.nodes[1] or fault.from and fault.from[1] or sides > 1
end

-- A line of the spec gets a warning if none of its faults hits.
local function report_miss(self, effect)
  local list, place, name, rule = self.world.warnings, effect.place, effect.kind.name, effect.kind.effect.text
  if effect.has_hit or is_immune(self, effect) then
    list:note(MISSED, false, place, name, rule)
    list:note(EMPTY, false, place)
    list:note(IMMUNE, not effect.has_hit, place, name, rule)
  elseif has_target(effect.fault) then
    list:note(MISSED, true, place, name, rule)
  else
    list:note(EMPTY, true, place)
  end
end

local function require_hit(self, effect, missed, immune, ...)
  local is_excused = effect.has_hit or is_immune(self, effect)
  self.world.warnings:note(missed, not is_excused, ...)
  if is_excused then
    self.world.warnings:note(immune, not effect.has_hit, ...)
  end
end

local function judge(self)
  local world, hits, is_tested = self.world, {}, false
  for _, effect in ipairs(world.effects.all) do
    hits[#hits + 1] = effect.has_hit and effect or nil
    is_tested = is_tested or effect.has_hit and may_be_tested(self, effect)
    if effect.fault.id then
      require_hit(self, effect, PLAN_MISSED, PLAN_IMMUNE)
    elseif effect.place and not effect.kind.effect.is_step then
      report_miss(self, effect)
    end
    if effect.requested then
      require_hit(self, effect, REQUEST_MISSED, REQUEST_IMMUNE, effect.requested)
    end
  end
  if hits[1] and not is_tested then
    world.warnings:note(why_untested(world, hits), true)
  elseif hits[1] then
    for _, declaration in ipairs { IDLE, EARLY, UNMET } do
      world.warnings:note(declaration, false)
    end
  end
end

---@param world lunode.sim.world
function M.attach(world)
  local self = {
    world = world,
    asserted_at = {}, -- the time of the body's last assertion, by the number of checks of histories before it
  }
  world:on("assertion", function(source)
    if source == "body" then
      self.asserted_at[world.counts.checks] = world.now
    end
  end)
  world:on("effect", function(effect)
    if effect.place and effect.kind.effect.is_step then
      world.warnings:note(UNMATCHED, not effect.has_hit, effect.kind.name, effect.place)
    end
  end)
  world:on("finish", function() judge(self) end)
end

return M
