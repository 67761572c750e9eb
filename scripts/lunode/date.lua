-- Dates and times as RFC 3339 writes them. A time is a number of seconds since the Unix epoch, as `loop.time()` returns
-- it. No result depends on the time zone or the locale. For HTTP's dates, see `http.date` and `http.parse_date`.

local calendar = require "lunode.util.calendar"

local M = {}

local FIRST, END = -62167219200, 253402300800 -- the start of the years 0 and 10000
local MICROSECOND_DIGITS = 6

-- The digits of a fraction that a float holds: its step is below 1 µs up to 2^33 s, and 31 µs in the year 9999.
---@param second integer
---@return integer
local function precision_at(second)
  return math.abs(second) < 1 << 33 and MICROSECOND_DIGITS or 4
end

---@param zone string
---@return integer? seconds  east of UTC
local function offset_of(zone)
  if zone == "Z" or zone == "z" then
    return 0
  end
  local sign, hours, minutes = zone:match "^([+-])(%d%d):([0-5]%d)$"
  if not sign or tonumber(hours) > 23 then
    return nil
  end
  return (sign == "-" and -1 or 1) * (tonumber(hours, 10) * 3600 + tonumber(minutes, 10) * 60)
end

---Reads a date such as "2027-01-02T14:03:20.5+01:00". A space may replace the "T". A leap second counts as the second
---after it.
---@param text any  a value that is no string is an invalid date, so a field of a request needs no check of its own
---@return number? time  an integer if the text has no fraction. It keeps 6 digits of a fraction in the years
---  1698 … 2241, and at least 4 in the others
---@return string? err, lunode.code? code  "EINVAL"
function M.parse(text)
  text = type(text) == "string" and text or ""
  local day, clock, rest = text:match "^(%d%d%d%d%-%d%d%-%d%d)[Tt ](%d%d:%d%d:%d%d)(.*)"
  if not day then
    return nil, "expected an RFC 3339 date, such as 2027-01-02T14:03:20Z", "EINVAL"
  end
  local fraction, zone = rest:match "^%.(%d+)(.*)"
  local offset = offset_of(zone or rest)
  if not offset then
    return nil, "the date must end with Z or an offset from UTC, such as +01:00", "EINVAL"
  end
  local time, err, code = calendar.time_of(day, clock, offset)
  if not time then
    return nil, err, code
  elseif time < FIRST or time >= END then
    return nil, "in UTC, the date is not in the years 0 to 9999", "EINVAL"
  elseif fraction then
    local digits = fraction:sub(1, precision_at(time))
    return time + tonumber(digits, 10) / 10 ^ #digits
  end
  return time
end

---Writes a time in UTC, such as "2027-01-02T13:03:20Z". Results with the same `digits` sort in the order of time.
---@param time number  in the years 0 … 9999
---@param digits? integer  of the fraction of a second, 0 … 6 (default 0). The time is rounded to the precision of
---  `parse`, and further digits are then cut off
---@return string
function M.format(time, digits)
  digits = digits or 0
  if type(time) ~= "number" or not (time >= FIRST and time < END) then
    error(("date.format: the time must be a number of seconds in the years 0 to 9999, got %s"):format(time), 2)
  elseif math.type(digits) ~= "integer" or digits < 0 or digits > MICROSECOND_DIGITS then
    error(("date.format: digits must be an integer from 0 to %d, got %s"):format(MICROSECOND_DIGITS, digits), 2)
  end
  -- Rounding comes first, because the float for .123 may be .12299990.
  local second = math.floor(time)
  local steps = math.floor(10 ^ precision_at(second))
  local rounded = math.floor((time - second) * steps + 0.5) * (1000000 // steps)
  local microseconds = math.min(second * 1000000 + rounded, END * 1000000 - 1)
  local fraction = digits > 0 and (".%06d"):format(microseconds % 1000000):sub(1, digits + 1) or ""
  return ("%04d-%02d-%02dT%02d:%02d:%02d"):format(calendar.split(microseconds // 1000000)) .. fraction .. "Z"
end

return M
