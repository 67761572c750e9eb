-- Exponential backoff. A caller that needs jitter adds its own.

local M = {}

---@param delay number
---@param longest number  the result is at most this
---@param times? integer  how often the delay doubles (default 1)
---@return number
function M.double(delay, longest, times)
  return math.min(delay * 2 ^ math.min(times or 1, 40), longest)
end

return M
