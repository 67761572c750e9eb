-- world:explore on real processes: one fault at a time, each once the nodes work again. The simulator's storms would
-- kill them faster than they start. Every other fault is a kill, because a kill takes little time.

local collections = require "lunode.collections"
local kinds = require "lunode.sim.kinds"
local sim_explore = require "lunode.sim.explore"

local M = {}

local by_name = kinds.by_name

local DEFAULT = {} -- each kind as often as it weighs
for _, kind in ipairs(kinds.list) do
  for _ = 1, kind.real and kind.real.weight or 0 do
    table.insert(DEFAULT, kind.name)
  end
end

local RECOVERY = 5 -- seconds that the next fault waits for the nodes and for some writes
local WRITES = 3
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
  local targets = {}
  for _, which in ipairs(given or world.nodes) do
    local node = world:get(which) --[[@as lunode.test.real.node]]
    if given or not node:is_local() then
      node:require_process()
      table.insert(targets, node)
    elseif not node.is_client then
      world.exercised[("%s got no faults, because it shares data with the spec"):format(node.name)] = false
    end
  end
  if not targets[1] then
    world:refuse "a schedule of faults without a node that is a process"
  end
  return targets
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

-- Returns a function that draws the options of the next fault, or nil if none is possible.
local function drawer(rng, nodes, names, max_down)
  local has_kills, others = false, {}
  for _, kind in ipairs(names) do
    local is_possible
    if by_name[kind].takes_down then
      is_possible = max_down > 0
    else
      is_possible = #nodes >= by_name[kind].needs
    end
    if is_possible and kind == "kill" then
      has_kills = true
    elseif is_possible then
      table.insert(others, kind)
    end
  end
  local next_other, next_size, is_kill = deck(rng, others), deck(rng, { 1, max_down }), false
  local function draw()
    is_kill = has_kills and not (is_kill and others[1])
    local kind = is_kill and "kill" or next_other()
    local fault, text
    if by_name[kind].takes_down then
      local shuffled = rng:shuffle(table.move(nodes, 1, #nodes, 1, {}))
      fault = { nodes = table.move(shuffled, 1, is_kill and next_size() or 1, 1, {}) }
    else
      fault, text = by_name[kind].draw(rng, nodes)
    end
    local range = by_name[kind].real.seconds
    return collections.merge(fault, { kind = kind, text = text, duration = rng:between(range[1], range[2]) })
  end
  return (has_kills or others[1]) and draw or nil
end

local function are_up(nodes, is_up)
  for _, node in ipairs(nodes) do
    if not node:is_ready() or is_up and node.boot > 1 and not is_up(node.name) then
      return false
    end
  end
  return true
end

---@param world lunode.test.real.world
---@param options lunode.sim.explore_options
function M.plan(world, options)
  sim_explore.check(options)
  local names, also = { table.unpack(options.kinds or DEFAULT) }, options.also or {}
  M.check_kinds(world, table.move(also, 1, #also, #names + 1, names))
  local nodes, duration = M.targets(world, options.nodes), options.duration or 10
  local draw = drawer(world:stream "explore", nodes, names, math.min(#nodes, options.max_down or #nodes))
  if not draw then
    error(("world:explore: none of these faults is possible with %d nodes and this max_down"):format(#nodes), 3)
  end
  local ends = world.now + duration - (options.quiet or duration / 4)
  local longest = (ends - world.now) / 2
  world.planned_at, world.calm_at = world.now, math.max(world.calm_at or 0, ends)
  if options.is_up then
    sim_explore.warn_if_never_up(world, nodes, function(node) return are_up({ node }, options.is_up) end)
  end

  local function writes()
    return world.plan and world.plan.written
  end
  local recover
  local function strike()
    local fault = draw()
    fault.duration = math.min(fault.duration, longest, ends - world.now)
    local over_at = world:fault(fault).began_at + fault.duration
    world:at(over_at, recover, over_at)
  end
  -- The time that a workload needs to recover does not count, because its `check` waits for the faults.
  function recover(since)
    local before, counted = writes(), since
    local function look()
      local is_late = world.now > since + RECOVERY
      local has_worked
      if before then
        local upto = math.min(world.now, since + RECOVERY)
        ends, counted = ends + (upto - counted), upto
        world.calm_at = math.max(world.calm_at, ends)
        has_worked = writes() >= before + WRITES
      else
        has_worked = world.now > since + WITHOUT_WORKLOAD
      end
      if world.now + SHORTEST > ends then
        return
      elseif (has_worked or is_late) and are_up(nodes, options.is_up) then
        strike()
      else
        world:at(world.now + LOOK, look)
      end
    end
    look()
  end
  world:at(world.now, recover, world.now)
end

return M
