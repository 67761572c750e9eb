-- The clock and the random numbers of Lua's standard library for one life of a simulated node: they follow the world's
-- clock and seed. The time zone is UTC, so that a seed runs alike on every machine.

local calendar = require "lunode.util.calendar"
local collections = require "lunode.util.collections"
local errors = require "lunode.sim.lua.errors"
local own_files = require "lunode.util.own_files"
local random = require "lunode.sim.random"
local warnings = require "lunode.sim.warnings"

local M = {}

local NEVER_REPEATS = warnings.declare {
  scope = "one seed", severity = "strict",
  text = "%s: %s does not follow from the seed, so a replay may differ; use %s",
}

-- A process has used some CPU time before its script begins. Without it, os.clock() would be a whole number only here.
local STARTUP_SECONDS = 0.001237

-- While a world runs, those in the globals are replaced: see lunode.sim.lua.spec_globals.
local real = { date = os.date, random = math.random, time = os.time }

-- Only later releases of Lua 5.4 do. The second argument is refused in any case, so this call seeds nothing.
local ACCEPTS_FLOAT_SEED = tostring(select(2, pcall(math.randomseed, 0.5, {} --[[@as any]]))):find "#2" ~= nil

-- Comparing the members' states would miss a difference that is rare, or that depends on the time zone.
local function check_caller(node, name, remedy)
  if node.applying == coroutine.running() then
    node.world.checks.replicas:fail(node, ("%s: %s in `apply` differs among the members; use %s"):format(
      own_files.script_position(1) or "?", name, remedy))
  end
end

---lunode.util.determinism for a simulated node.
---@param node lunode.sim.node
---@return table
function M.determinism(node)
  return {
    varies = function(name, remedy)
      check_caller(node, name, remedy)
    end,
    never_repeats = function(name, remedy)
      check_caller(node, name, remedy)
      node.world.warnings:add(NEVER_REPEATS, name, own_files.script_position(1) or node.name, name, remedy)
    end,
  }
end

-- As os.time(date) in UTC.
local function utc_time(date)
  local days = calendar.days(date.year, date.month, date.day)
  return math.tointeger(days * 86400 + (date.hour or 12) * 3600 + (date.min or 0) * 60 + (date.sec or 0))
end

---@param node lunode.sim.node
---@return table  the functions of `os` that concern time
function M.clock(node)
  local library, started = { difftime = os.difftime }, node.world.now
  local function now()
    return math.floor(node.loop.module.time())
  end
  function library.clock()
    check_caller(node, "os.clock", "entry.time")
    return STARTUP_SECONDS + node.world.now - started
  end
  function library.time(date)
    if date == nil then
      check_caller(node, "os.time", "entry.time")
      return now()
    elseif type(date) ~= "table" then
      error(("bad argument #1 to 'time' (table expected, got %s)"):format(type(date)), 2)
    end
    local _ = real.time(setmetatable({}, { __index = date })) -- raises for invalid fields
    local time = utc_time(date)
    collections.merge(date, real.date("!*t", time) --[[@as table]]) -- os.time normalises its argument
    return time
  end
  function library.date(format, time)
    format = format == nil and "%c" or errors.check_string(format, 1, "date")
    if time == nil then
      check_caller(node, "os.date", "entry.time")
      time = now()
    end
    return (real.date(format:gsub("^!?", "!"), time))
  end
  return library
end

---@param node lunode.sim.node
---@return table math
function M.math(node)
  local library, seeded = collections.merge({}, math), nil
  local function draw(low, high)
    return seeded and seeded:integer(low, high) or node.loop.module.random(low, high)
  end
  function library.random(...)
    check_caller(node, "math.random", "entry.seed")
    local count, low, high = select("#", ...), ...
    if count == 0 then
      return draw(0, (1 << 53) - 1) / (1 << 53)
    elseif count > 2 then
      error("wrong number of arguments", 2)
    end
    low = errors.check_integer(low, 1, "random")
    if count == 2 then
      high = errors.check_integer(high, 2, "random")
    elseif low == 0 then
      return draw(math.mininteger, math.maxinteger)
    else
      low, high = 1, low
    end
    if low > high then
      local _ = real.random(...) -- raises, in the words of this version of Lua
    end
    return draw(low, high)
  end
  -- As in production, members that seed with the same second draw the same numbers.
  function library.randomseed(...)
    local first, second = ...
    if select("#", ...) == 0 then
      first = node.loop.module.random(0, math.maxinteger)
    elseif ACCEPTS_FLOAT_SEED and tonumber(first) then
      first = math.floor(tonumber(first) --[[@as number]])
    end
    first = errors.check_integer(first, 1, "randomseed")
    second = second == nil and 0 or errors.check_integer(second, 2, "randomseed")
    seeded = random.new(node.world.seed, ("math %s %s"):format(first, second))
    return first, second
  end
  return library
end

return M
