-- A future of a seed repeats its run up to a rare mark (lunode.sim.marks), and has other faults from there
-- (explore/strikes.lua). Left alone, a rare state mostly heals before a fault comes.
--
-- A future is a value of the world's option `keep`, so it is replayed and shrunk like any run. The ids of its faults
-- have seven digits: four for the mark, one for the variant, and two for the position.

local strikes = require "lunode.sim.explore.strikes"

local M = {}

local FIRST_ID = 1000000
M.WITHOUT_FAULTS = { FIRST_ID + 99 } -- no fault has this position

---@param keep integer[]?
---@return integer? base  the ids of the future's faults follow it
function M.base_of(keep)
  for _, id in ipairs(keep or {}) do
    if id >= FIRST_ID then
      return id - id % 100
    end
  end
end

---Records the marks that the plan's nodes reach, and adds the faults of the future that `keep` names.
---@param plan lunode.sim.plan
function M.add(plan)
  local world, marks = plan.world, plan.world.marks
  if not marks or marks.listener or not strikes.kinds(plan)[1] then
    return
  end
  local base, activity, by_number = M.base_of(world.options.keep), world.activity, {}
  local future, latest = base and strikes.new(plan, base), plan.nodes[1]
  function world.activity(node, what, at, data, to)
    latest = plan.targets[node] and node or latest
    if future and to and node == latest and at < plan.to then
      strikes.on_send(future, node, at, to)
    end
    if activity then
      activity(node, what, at, data, to)
    end
  end
  function marks.listener(mark)
    local node, now = world.current or latest, world.now -- `sometimes` may run outside of all nodes
    if now >= plan.to or not world.running or not plan.targets[node] or node.in_main then
      return
    elseif future then
      return strikes.on_mark(future, node, mark)
    elseif not by_number[mark.number] then
      local left = (plan.to - now) / (plan.to - plan.from)
      by_number[mark.number] = { number = mark.number, at = now, left = left, count = 0 }
      table.insert(marks.reached, by_number[mark.number])
    end
    by_number[mark.number].count = by_number[mark.number].count + 1
  end
end

-- ---------------------------------------------------------------- which futures a search runs

local function keep_for(world, mark)
  local keep = {}
  for _, entry in ipairs(world.schedule) do
    keep[#keep + 1] = entry.at <= mark.at and entry.id or nil
  end
  for i = 0, strikes.FAULTS do
    keep[#keep + 1] = mark.number * 1000 + 100 + i
  end
  return keep
end

---Makes a new world record its marks.
---@param world lunode.sim.world
function M.record(world)
  world.marks = { reached = {} }
end

---Returns a function that takes the world of each seed that has passed, and returns the `keep` of its futures.
---@return fun(world: lunode.sim.world): integer[][]
function M.chooser()
  local totals = {}
  -- Rare marks come first, and those that leave time for faults; each gets its turn.
  local function cost(mark)
    local total = totals[mark.number]
    return (total.futures + 1) * math.sqrt(total.count) / mark.left ^ 2
  end
  return function(world)
    local reached = assert(world.marks).reached
    for _, mark in ipairs(reached) do
      local total = totals[mark.number] or { count = 0, futures = 0 }
      totals[mark.number], total.count = total, total.count + mark.count
    end
    local best = reached[1]
    if not best then
      return {}
    end
    for _, mark in ipairs(reached) do
      best = cost(mark) < cost(best) and mark or best
    end
    totals[best.number].futures = totals[best.number].futures + 1
    return { keep_for(world, best) } -- more would take the time of calm seeds, which find more
  end
end

return M
