-- Converts a UTC date to a Unix time. os.time cannot, because it knows only the local time zone.

local M = {}

---Does not check that the date exists.
---@param fields string  "YYYYMMDDhhmmss"
---@return integer seconds
function M.seconds(fields)
  local function field(first, last)
    return tonumber(fields:sub(first, last), 10)
  end
  local month = field(5, 6)
  local year = field(1, 4) - (month < 3 and 1 or 0) -- counted from March, so that the leap day ends the year
  local days = year * 365 + year // 4 - year // 100 + year // 400 + (153 * ((month + 9) % 12) + 2) // 5 + field(7, 8)
  return (days - 719469) * 86400 + field(9, 10) * 3600 + field(11, 12) * 60 + field(13, 14)
end

return M
