-- The clock and the random numbers of Lua's standard library for a simulated member of a service: they follow the
-- world's clock and seed. The time zone is UTC, so that a seed runs alike on every machine.

local collections = require "lunode.collections"
local loop = require "lunode.loop"

local M = {}

-- As os.time(date) in UTC, with the days counted from March, so that a leap day is the last day of its year.
local function utc_time(date)
  local months = date.year * 12 + date.month - 3
  local year = months // 12
  local days = year * 365 + year // 4 - year // 100 + year // 400 + (months % 12 * 153 + 2) // 5 + date.day - 719469
  return math.tointeger(days * 86400 + (date.hour or 12) * 3600 + (date.min or 0) * 60 + (date.sec or 0))
end

---@param os_library table  of the node
---@param math_library table
---@param calendar { date: function, time: function, difftime: function }  the real functions, used with explicit times
function M.install(os_library, math_library, calendar)
  local started = loop.now()
  os_library.difftime = calendar.difftime
  function os_library.clock()
    return loop.now() - started
  end
  function os_library.time(date)
    if not date then
      return math.floor(loop.time())
    end
    calendar.time(setmetatable({}, { __index = date })) -- raises for invalid fields
    local time = utc_time(date)
    collections.merge(date, calendar.date("!*t", time)) -- os.time normalises its argument
    return time
  end
  function os_library.date(format, time)
    return calendar.date((format or "%c"):gsub("^!?", "!"), time or os_library.time())
  end
  function math_library.random(low, high)
    if not low then
      return loop.random(0, (1 << 53) - 1) / (1 << 53)
    elseif low == 0 and not high then
      return loop.random(math.mininteger, math.maxinteger)
    end
    low, high = math.tointeger(high and low or 1), math.tointeger(high or low)
    if not (low and high) or low > high then
      error("bad argument to 'random' (interval is empty, or not of integers)", 3)
    end
    return loop.random(low, high)
  end
end

return M
