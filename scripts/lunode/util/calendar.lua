-- Converts between UTC dates and Unix times. os.time cannot, because it knows only the local time zone.

local M = {}

local DAY = 86400

---Days since the epoch. A month or a day outside its range counts on from the year or the month.
---@param year integer
---@param month integer  13 is January of the next year
---@param day integer
---@return integer
function M.days(year, month, day)
  local months = year * 12 + month - 3 -- counted from March, so that the leap day ends the year
  year = months // 12
  return year * 365 + year // 4 - year // 100 + year // 400 + (months % 12 * 153 + 2) // 5 + day - 719469
end

---Does not check that the date exists.
---@param fields string  "YYYYMMDDhhmmss"
---@return integer seconds
function M.seconds(fields)
  local function field(first, last)
    return tonumber(fields:sub(first, last), 10)
  end
  local days = M.days(field(1, 4), field(5, 6), field(7, 8))
  return days * DAY + field(9, 10) * 3600 + field(11, 12) * 60 + field(13, 14)
end

---The day is found as in "chrono-Compatible Low-Level Date Algorithms" (Hinnant, 2013): years begin in March there.
---@param second integer
---@return integer year, integer month, integer day, integer hour, integer minute, integer second
function M.split(second)
  local shifted = second // DAY + 719468
  local era = shifted // 146097
  local of_era = shifted % 146097
  local year = (of_era - of_era // 1460 + of_era // 36524 - of_era // 146096) // 365
  local of_year = of_era - (365 * year + year // 4 - year // 100)
  local month = (5 * of_year + 2) // 153
  local day = of_year - (153 * month + 2) // 5 + 1
  month = month < 10 and month + 3 or month - 9
  year = year + era * 400 + (month <= 2 and 1 or 0)
  return year, month, day, second // 3600 % 24, second // 60 % 60, second % 60
end

---@param text string
---@return integer, integer, integer
local function three_numbers(text)
  local first, second, third = text:match "^(%d+).(%d+).(%d+)$"
  return tonumber(first, 10), tonumber(second, 10), tonumber(third, 10)
end

---Converts a date, if it exists. A leap second counts as the second after it.
---@param day string  "YYYY-MM-DD"
---@param clock string  "hh:mm:ss"
---@param offset integer  seconds east of UTC
---@return integer? time
---@return string? err, lunode.code? code
function M.time_of(day, clock, offset)
  local year, month, of_month = three_numbers(day)
  local midnight = M.days(year, month, of_month) * DAY
  local _, actual_month, actual_day = M.split(midnight)
  if actual_month ~= month or actual_day ~= of_month then
    return nil, ("the day %s does not exist"):format(day), "EINVAL"
  end
  local hour, minute, second = three_numbers(clock)
  local time = midnight + hour * 3600 + minute * 60 + second - offset
  local is_leap_second = second == 60 and time % DAY == 0
  if hour > 23 or minute > 59 or second > 59 and not is_leap_second then
    return nil, ("the time of day %s does not exist"):format(clock), "EINVAL"
  end
  return time
end

return M
