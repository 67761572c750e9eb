-- world:explore on real processes: one fault at a time, each once the nodes work again. The simulator's storms would
-- kill them faster than they start. Every other fault is a kill, because a kill takes little time.
--
-- In a long exploration, every fourth fault is long enough for the failover of a system with timeouts of many seconds.

local collections = require "lunode.util.collections"
local kinds = require "lunode.sim.kinds"
local sim_explore = require "lunode.sim.explore"
local targets = require "lunode.sim.kinds.targets"
local warnings = require "lunode.sim.warnings"

local M = {}

local OUT_OF_TIME = warnings.declare {
  scope = "no seed", severity = "advisory", needs_simulator = true,
  text = "the time ran out before the requested fault %s", manual = "On real processes.",
}
local SHARES_DATA = warnings.declare {
  scope = "no seed", severity = "strict", needs_simulator = true,
  text = "%s got no faults, because it shares data with the spec",
  manual = "It fails only a `real_it`.",
}

local by_name = kinds.by_name

local DEFAULT = {} -- each kind as often as it weighs
for _, kind in ipairs(kinds.list) do
  for _ = 1, kind.real and kind.real.weight or 0 do
    table.insert(DEFAULT, kind.name)
  end
end

local RECOVERY = 5 -- seconds that the next fault waits for the nodes and for some writes
local LONG_SHARE, LONG_FROM = 1 / 6, 4 -- of the duration; and the seconds that the usual faults reach anyway
local LONG_EVERY = 4 -- faults
local WRITES = 3
local FREE_FAILURES = 2 -- recoveries in a row that may fail before their time counts towards the duration
local WITHOUT_WORKLOAD = 1 -- seconds between faults
local LOOK, SHORTEST = 0.05, 0.1 -- seconds

---Raises for a kind that does not exist or needs the simulator.
---@param world lunode.test.real.world
---@param names string[]
function M.check_kinds(world, names)
  for _, kind in ipairs(names) do
    if not by_name[kind] then
      local supported = kinds.names(function(other) return other.real end)
      error(("there is no fault '%s'; real processes have %s"):format(kind, table.concat(supported, ", ")), 0)
    elseif not by_name[kind].real then
      world:refuse(("the fault %q"):format(kind))
    end
  end
end

---Returns the nodes that `explore` or `swarm` hits.
---@param world lunode.test.real.world
---@param given? (lunode.sim.node|string)[]
---@return lunode.test.real.node[]
function M.targets(world, given)
  local list = {}
  for _, which in ipairs(given or world.nodes) do
    local node = world:get(which) --[[@as lunode.test.real.node]]
    if given or not node:is_local() then
      node:require_process()
      table.insert(list, node)
    elseif not node.is_client then
      world.warnings:note(SHARES_DATA, true, node.name)
    end
  end
  if not list[1] then
    world:refuse "a schedule of faults without a node that is a process"
  end
  return list
end

-- How many faults fit into the duration depends on the machine's load, so that is no mistake of the test.
local function note_request(plan, name, has_fired)
  if not plan.allowed[name] then
    sim_explore.note_request(plan, name, has_fired)
  elseif plan.requested[name] then
    plan.world.warnings:note(OUT_OF_TIME, not has_fired, name)
  end
end

-- Returns a function that draws from a list without repeating an entry before all others have come.
local function deck(rng, list)
  local left = {}
  return function()
    if not left[1] then
      table.move(list, 1, #list, 1, left)
    end
    return table.remove(left, rng:integer(1, #left))
  end
end

local function is_possible(kind, count, max_down)
  return count >= kind.needs and (max_down > 0 or not kind.takes_down)
end

-- A command that has finished, such as a migration, would only use up faults.
local function running_of(nodes)
  local list = {}
  for _, node in ipairs(nodes) do
    list[#list + 1] = node.state == "up" and node or nil
  end
  return list
end

-- Returns the nodes in a random order, but the members of a workload first, because one of them takes the writes.
local function members_first(world, rng, nodes)
  local is_member, first, last = collections.set_of(world.plan and world.plan.members or {}), {}, {}
  for _, node in ipairs(rng:shuffle(table.move(nodes, 1, #nodes, 1, {}))) do
    table.insert(is_member[node] and first or last, node)
  end
  return table.move(last, 1, #last, #first + 1, first)
end

local function split_off(node, nodes)
  local rest = {}
  for _, other in ipairs(nodes) do
    rest[#rest + 1] = other ~= node and other or nil
  end
  return { groups = { { node }, rest } }, ("network split: %s | %s"):format(node.name, targets.names(rest))
end

-- Returns a function that draws the options of the next fault, or nil if it needs more nodes than are running.
-- A failover needs a long fault of the right node, so those take the nodes in turn. The first round has splits, in
-- which the old leader still serves its clients.
local function drawer(plan, names, long)
  local rng, max_down = plan.world:stream "explore", math.min(#plan.nodes, plan.max_down or #plan.nodes)
  local others, longest = {}, (plan.to - plan.began) / 2
  for _, name in ipairs(names) do
    others[#others + 1] = name ~= "kill" and name or nil
  end
  local next_other, next_long, next_size = deck(rng, others), deck(rng, names), deck(rng, { 1, max_down })
  local count, long_count, is_kill, subjects = 0, 0, false, nil

  local function next_kind(is_long)
    is_kill = plan.allowed.kill and not (is_kill and others[1])
    if not is_long then
      return by_name[is_kill and "kill" or next_other()]
    end
    long_count = long_count + 1
    return by_name[plan.allowed.split and long_count <= #plan.nodes and "split" or next_long()]
  end

  local function next_subject(nodes)
    subjects = subjects or members_first(plan.world, rng, plan.nodes)
    repeat
      table.insert(subjects, table.remove(subjects, 1))
    until collections.index_of(nodes, subjects[#subjects])
    return subjects[#subjects]
  end

  return function()
    count = count + 1
    local is_long = long and count % LONG_EVERY == 2
    local kind, nodes = next_kind(is_long), running_of(plan.nodes)
    local fault, text
    if not is_possible(kind, #nodes, max_down) then
      return nil
    elseif is_long and kind.name == "split" then
      fault, text = split_off(next_subject(nodes), nodes)
    elseif is_long and (kind.takes_down or kind.cuts_clients) then
      fault = { nodes = { next_subject(nodes) } }
    elseif kind.takes_down then
      fault = { nodes = table.move(rng:shuffle(nodes), 1, is_kill and next_size() or 1, 1, {}) }
    else
      fault, text = kind.draw(rng, nodes)
    end
    local seconds = kind.real.seconds
    fault.kind, fault.text = kind.name, text or kind.name
    fault.duration = is_long and long or math.min(rng:between(seconds[1], seconds[2]), longest)
    return fault
  end
end

local function counts_as_up(plan, node)
  return node:is_ready() and not (plan.is_up and node.boot > 1 and plan.targets[node] and not plan.is_up(node.name))
end

local function are_up(plan)
  for _, node in ipairs(plan.nodes) do
    if not plan:counts_as_up(node) then
      return false
    end
  end
  return true
end

-- Returns a plan with the fields and methods of the simulator's that `progress` needs, and the kinds that are possible.
local function new_plan(world, options)
  local names, also = { table.unpack(options.kinds or DEFAULT) }, options.also or {}
  M.check_kinds(world, table.move(also, 1, #also, #names + 1, names))
  local nodes, duration, possible = M.targets(world, options.nodes), options.duration or 10, {}
  for _, name in ipairs(names) do
    possible[#possible + 1] = is_possible(by_name[name], #nodes, options.max_down or #nodes) and name or nil
  end
  if not possible[1] then
    error(("world:explore: none of these faults is possible with %d nodes and this max_down"):format(#nodes), 4)
  end
  local quiet = options.quiet or duration / 4
  local plan = setmetatable({
    world = world, nodes = nodes, targets = collections.set_of(nodes), allowed = collections.set_of(possible),
    began = world.now, to = world.now + duration - quiet, quiet = math.min(quiet, RECOVERY),
    max_down = options.max_down, is_up = options.is_up, counts_as_up = counts_as_up,
    requested = collections.merge(collections.set_of(options.kinds or {}), collections.set_of(also)),
  }, { __index = sim_explore.methods })
  return plan, possible
end

local function default_length(duration)
  local seconds = (duration or 0) * LONG_SHARE
  return seconds > LONG_FROM and seconds or nil
end

---@param world lunode.test.real.world
---@param options lunode.sim.explore_options
function M.plan(world, options)
  sim_explore.check(options)
  local plan, names = new_plan(world, options)
  local draw = drawer(plan, names, options.real_fault_duration or default_length(options.duration))
  world.plans:begin_exploration(plan)
  world.plans:note_planned(world.now)
  world.plans:extend(plan.to)
  for name in pairs(plan.requested) do
    note_request(plan, name, false)
  end
  if options.is_up then
    sim_explore.warn_if_never_up(world, plan.nodes, function(node) return plan:counts_as_up(node) end)
  end

  local function writes()
    return world.plan and world.plan.written
  end
  local recover
  local failures = 0
  -- Returns whether a fault has begun.
  local function strike()
    local fault = draw()
    if not fault then
      return false
    end
    fault.duration = math.min(fault.duration, plan.to - world.now)
    local entry = { at = world.now, kind = fault.kind, duration = fault.duration, text = fault.text }
    plan:enlist(entry)
    fault.id = entry.id
    note_request(plan, fault.kind, true)
    world:fault(fault).effect.requested = plan.requested[fault.kind] and fault.kind
    entry.at = world.now -- a kill takes time, and `eventually` must outlast the fault
    local over_at = entry.at + fault.duration
    world:at(over_at, recover, over_at)
    return true
  end
  -- The time that a workload needs to recover does not count, because its `check` waits for the faults. But
  -- members that stay broken must not prolong the test again and again. The clients of a weaker model pause on purpose.
  function recover(since)
    local before, counted = writes(), since
    local function look()
      local is_late = world.now > since + RECOVERY
      local has_worked
      if before then
        local is_free = failures < FREE_FAILURES or world.plan.turns
        local upto = is_free and math.min(world.now, since + RECOVERY) or counted
        plan.to, counted = plan.to + (upto - counted), upto
        world.plans:extend(plan.to)
        has_worked = writes() >= before + WRITES
      else
        has_worked = world.now > since + WITHOUT_WORKLOAD
      end
      if world.now + SHORTEST > plan.to then
        return
      end
      local is_due = (has_worked or is_late) and are_up(plan)
      if is_due and strike() then
        failures = has_worked and 0 or failures + 1
      else
        world:at(world.now + LOOK, look)
      end
    end
    look()
  end
  world:at(world.now, recover, world.now)
end

return M
