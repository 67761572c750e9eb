-- The conditions of an explored world that are not faults: latencies, clocks, late timers, split writes, the order of
-- `pairs`, and thresholds. Each is one entry of the world's schedule, so shrinking shows which ones a failure needs.

local hash = require "lunode.hash"

local M = {}

---The conditions of a world that the nodes' modules read.
---@class lunode.sim.conditions
---@field buggify? table  draws the values and the branches of lunode.buggify
---@field has_unstable_sort? boolean

---@class lunode.sim.condition
---@field kind string
---@field text string
---@field share number  of the seeds that have it
---@field apply fun(plan: lunode.sim.plan, rng: lunode.sim.random, entry: lunode.sim.planned)

---@type lunode.sim.condition[]
M.list = {}

local function condition(kind, share, text, apply)
  M.list[#M.list + 1] = { kind = kind, share = share, text = text, apply = apply }
end

local TAIL = 3 -- seconds of the longest rare delay

-- A race needs one link to be slower than others, so each link or each sender has its own delay, which changes.
-- The links of clients mostly stay fast: clients then notice short inconsistencies, and keep the nodes busy.
condition("latencies", 0.85, "uneven latencies", function(plan, rng, entry)
  local world = plan.world
  local scale = rng:chance(0.7) and rng:spread(0.05, 0.4) or rng:spread(0.001, 0.05)
  local period, slow = rng:spread(0.05, 3), rng:between(0.3, 0.8)
  local jitter, tail = rng:pick { 0, 0.2, 1 }, rng:pick { 0, 0, 0.002, 0.02 }
  local with_clients, by_sender = rng:chance(0.1), rng:chance(0.5)
  local delays, changes = {}, {}
  world.traffic.slow_until = with_clients and plan.to or world.traffic.slow_until
  entry.text = ("uneven latencies of up to %.1f ms"):format(scale * 1000)
  if tail > 0 then
    entry.text = ("%s; %g %% of the packets are delayed for up to %d ms"):format(entry.text, tail * 100, TAIL * 1000)
  end
  function world.net.extra_latency(link, random)
    local now, from, to = world.now, plan.targets[link.from.node], plan.targets[link.to.node]
    if now >= plan.to or link.from == link.to or not (from and to or with_clients and (from or to)) then
      return 0
    end
    local key = by_sender and link.from or link
    if now >= (changes[key] or 0) then
      changes[key] = now + period * random:between(0.5, 1.5)
      delays[key] = random:chance(slow) and scale * random:float() or 0
    end
    if tail > 0 and random:chance(tail) then
      return math.min(random:spread(0.02, TAIL), plan.to - now)
    end
    return delays[key] * (1 - jitter * random:float())
  end
end)

-- No two rates differ by more than 10 %.
local SLOWEST, FASTEST = 0.955, 1.05

condition("clocks", 0.8, "each host has its own monotonic clock", function(plan, rng)
  for _, node in ipairs(plan.nodes) do
    local rate = rng:pick { SLOWEST, FASTEST, rng:between(SLOWEST, FASTEST) }
    node:set_monotonic(rng:spread(1, 1e6), rate)
  end
end)

condition("late_timers", 0.4, "timers are late", function(plan, rng, entry)
  local limit = rng:spread(0.0002, 0.1)
  entry.text = ("timers are up to %.1f ms late"):format(limit * 1000)
  for _, node in ipairs(plan.nodes) do
    local random = plan.world:stream("late timers " .. node.name)
    function node.lateness()
      return plan.world.now < plan.to and random:between(0, limit, 4) or 0
    end
  end
end)

condition("split_writes", 0.3, "writes arrive in pieces", function(plan, rng)
  local share = rng:spread(0.01, 0.3)
  function plan.world.net.split(size)
    return size > 1 and rng:chance(share) and rng:integer(1, rng:chance(0.5) and size - 1 or math.min(size - 1, 8))
      or size
  end
end)

condition("pairs", 0.7, "each process has its own order of pairs", function(plan, rng)
  plan.world.conditions.has_unstable_sort = true
  for _, node in ipairs(plan.nodes) do
    node.pairs_seed = rng:integer(0, math.maxinteger)
  end
end)

---Turns on the marks of lunode.buggify. What each name gets depends on the seed and the name alone, and not on the
---order in which nodes ask.
---@param plan lunode.sim.plan
---@param rng lunode.sim.random
---@param entry lunode.sim.planned  its text gets the names that have had an effect
---@param share number  of the names that are turned on
function M.buggify(plan, rng, entry, share)
  local world, salt = plan.world, rng:integer(0, math.maxinteger)
  local reported = {}
  local function draw(name, purpose)
    return (hash.of(salt, name, purpose) >> 11) * 2.0 ^ -53
  end
  local function report(name, text)
    if not reported[name] then
      entry.text = entry.text .. (next(reported) and ", " or ": ") .. text
      reported[name] = true
    end
  end
  world.conditions.buggify = {
    value = function(name, default, ...)
      local count = select("#", ...)
      if count == 0 or draw(name, "on") >= share then
        return default
      end
      local value = select(1 + math.floor(draw(name, "value") ^ 2 * count), ...) -- mostly the first, the most extreme
      report(name, ("%s = %s"):format(name, type(value) == "table" and "a table" or value))
      return value
    end,
    branch = function(name)
      if world.now >= plan.to or draw(name, "on") >= share
        or not world:stream("buggify " .. name):chance(0.01 * 50 ^ draw(name, "rate")) then
        return false
      end
      report(name, name)
      return true
    end,
  }
end

condition("buggify", 0.8, "buggify", function(plan, rng, entry)
  M.buggify(plan, rng, entry, rng:pick { 0.3, 0.6, 1 })
end)

local function offset_wall_clocks(plan, rng, entry)
  local limit = rng:spread(0.003, 0.1)
  entry.text = ("wall clocks differ by up to %.1f ms"):format(limit * 1000)
  for _, node in ipairs(plan.nodes) do
    node:set_clock(rng:between(-limit / 2, limit / 2))
    node.may_jump = true
  end
end

---A test whose `kinds` exclude clock faults may rely on synchronized clocks.
---@param plan lunode.sim.plan
---@return lunode.sim.condition[]
function M.wall_clocks(plan)
  local share = plan.allowed.clock_jump and 0.6 or 0
  return { { kind = "wall_clocks", share = share, text = "wall clocks differ", apply = offset_wall_clocks } }
end

local function check_name(name)
  if type(name) ~= "string" then
    error(("buggify: the name must be a string, got %s"):format(type(name)), 3)
  end
end

---`lunode.buggify` for a simulated node.
---@param world lunode.sim.world
---@return table
function M.buggify_module(world)
  local module = {}
  function module.value(name, default, ...)
    check_name(name)
    if world.conditions.buggify then
      return world.conditions.buggify.value(name, default, ...)
    end
    return default
  end
  return setmetatable(module, {
    __call = function(_, name)
      check_name(name)
      return world.conditions.buggify ~= nil and world.conditions.buggify.branch(name)
    end,
  })
end

return M
