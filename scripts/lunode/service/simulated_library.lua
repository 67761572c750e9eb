-- The clock and the random numbers of Lua's standard library for a simulated member of a service: they follow the
-- world's clock and seed.

local loop = require "lunode.loop"

local M = {}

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
    return date and calendar.time(date) or math.floor(loop.time())
  end
  function os_library.date(format, time)
    return calendar.date(format, time or os_library.time())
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
