-- Estimates how long each write of a workload took to reach all members.
--
-- Sweeps (workload_turns.lua) give only bounds: the last one that missed the write, and the next one that found it
-- everywhere. Either bound alone would measure how often the clients read. So this finds the distribution that best
-- explains the bounds of all writes (Turnbull, 1976), and draws each write's delay from it, within its own bounds.

local collections = require "lunode.util.collections"
local sorted = require "lunode.sorted"

local M = {}

local ITERATIONS = 50
local GOLDEN_RATIO = (1 + math.sqrt(5)) / 2 -- the fractions of its multiples are spread evenly

local function narrow(bound, sweep, lacks)
  local write, latest = bound.write, 0
  for _, read in ipairs(sweep.reads) do
    local age = read.called_at - write.called_at
    if age > bound.low and lacks(read, write) then
      bound.low, bound.high = age, math.huge
      latest = math.huge
    end
    latest = math.max(latest, age)
  end
  if latest > bound.low and not sweep.is_partial then
    bound.high = math.min(bound.high, latest)
  end
end

local function add_bounds(bounds, key, checker)
  local first = #bounds + 1
  for _, write in ipairs(key.writes) do
    if write.status == "ok" and not write.is_final then
      table.insert(bounds, { write = write, low = 0, high = math.huge })
    end
  end
  for _, sweep in ipairs(key.sweeps) do
    local lacks = checker.lacks(key.writes, key.sweeps[#key.sweeps].reads)
    local last_read = sweep.reads[#sweep.reads]
    for i = first, #bounds do
      if not last_read or bounds[i].write.ret > last_read.ret then -- they are in the order of their replies
        break
      end
      narrow(bounds[i], sweep, lacks)
    end
  end
end

-- Returns the cumulative weights of `count` delays. In each iteration, each write divides its vote among the delays
-- from its `first` to its `last`, in proportion to their weights.
local function fit(bounds, count)
  local sums = {}
  for i = 0, count do
    sums[i] = i
  end
  for _ = 1, ITERATIONS do
    local changes = {}
    for _, bound in ipairs(bounds) do
      local share = 1 / (sums[bound.last] - sums[bound.first - 1])
      changes[bound.first] = (changes[bound.first] or 0) + share
      changes[bound.last + 1] = (changes[bound.last + 1] or 0) - share
    end
    local updated, factor = { [0] = 0 }, 0
    for i = 1, count do
      factor = factor + (changes[i] or 0)
      updated[i] = updated[i - 1] + factor * (sums[i] - sums[i - 1])
    end
    sums = updated
  end
  return sums
end

---@param keys lunode.sim.workload.key[]
---@param checker lunode.sim.history.checker  with `lacks`
---@return table<table, number> seconds  by successful write. Each is 0, or an age at which a read has missed a write
---@return table<table, number> limits  for each, the next higher age at which a sweep has found a write, or math.huge.
---  The reads cannot tell apart the delays between the two
function M.estimate(keys, checker)
  local bounds, lows, highs = {}, {}, {}
  for _, key in ipairs(keys) do
    add_bounds(bounds, key, checker)
  end
  for _, bound in ipairs(bounds) do
    lows[bound.low], highs[bound.high] = true, true
  end
  local delays = sorted.keys(lows)
  local informative = {} -- bounds that allow every delay would only slow the fit down
  for _, bound in ipairs(bounds) do
    bound.first = collections.lower_bound(delays, bound.low)
    bound.last = collections.lower_bound(delays, bound.high) - 1
    if bound.first > 1 or bound.last < #delays then
      table.insert(informative, bound)
    end
  end
  local sums, estimates = fit(informative, #delays), {}
  for i, bound in ipairs(bounds) do
    local from, to = sums[bound.first - 1], sums[bound.last]
    estimates[bound.write] = delays[collections.lower_bound(sums, from + (to - from) * (i * GOLDEN_RATIO % 1))]
  end
  local ages, limits = sorted.keys(highs), {}
  for write, delay in pairs(estimates) do
    limits[write] = ages[collections.lower_bound(ages, delay)] or math.huge
  end
  return estimates, limits
end

return M
