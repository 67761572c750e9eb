-- Parses the target of `lunode restore --to`: a time or the index of a log entry. Input with two possible meanings is
-- refused, because a restore to the wrong one looks like a success.

local calendar = require "lunode.util.calendar"

local M = {}

---@class lunode.datadir.moment
---@field index? integer  the last entry to include
---@field time? integer   milliseconds since the epoch; later entries are excluded

local EXAMPLES = 'give a time such as "2026-12-18 14:03", "2026-12-18T14:03:20+01:00" or @1797602600, or entry:INDEX'
local DAY = 86400
local FIRST_YEAR, LAST_YEAR = 2020, 2099 -- a bare number is taken for a possible date within these years
local UTC = { Z = true, UTC = true, GMT = true }

local DATE_TIMES = {
  "^(%d%d%d%d)%-(%d%d)%-(%d%d)[ T](%d%d):(%d%d):(%d%d)(.*)$",
  "^(%d%d%d%d)%-(%d%d)%-(%d%d)[ T](%d%d):(%d%d)()(.*)$",
  "^(%d%d%d%d)%-?(%d%d)%-?(%d%d)T(%d%d)(%d%d)(%d%d)(.*)$",
}

-- Seconds since the epoch of a UTC date and time.
---@param fields string  "YYYYMMDDhhmmss"
---@return integer? seconds  nil if the calendar has no such day or time
local function utc_seconds(fields)
  local seconds = calendar.seconds(fields)
  return os.date("!%Y%m%d%H%M%S", seconds) == fields and seconds or nil
end

---@param zone string  "Z", "UTC", "+01:00", "-0530", "+02"
---@return integer? seconds  east of UTC
local function zone_offset(zone)
  if UTC[zone] then
    return 0
  end
  local sign, hours, minutes = (#zone == 3 and zone .. "00" or zone):match "^([+-])([01]%d):?([0-5]%d)$"
  return sign and (sign == "-" and -1 or 1) * (tonumber(hours, 10) * 3600 + tonumber(minutes, 10) * 60)
end

-- A local time occurs twice when daylight saving time ends, and not at all when it begins.
---@param as_utc integer  the local date and time, read as UTC
---@return integer? seconds
---@return string? err
local function from_local(as_utc)
  local function offset_at(seconds)
    return assert(utc_seconds(tostring(os.date("%Y%m%d%H%M%S", seconds)))) - seconds
  end
  local found
  for _, offset in ipairs { offset_at(as_utc - DAY), offset_at(as_utc + DAY) } do
    local seconds = as_utc - offset
    if offset_at(seconds) == offset then
      if found and found ~= seconds then
        return nil, ("this local time occurs twice; add the UTC offset, %s or %s"):format(os.date("%z", found),
          os.date("%z", seconds))
      end
      found = seconds
    end
  end
  return found, not found and "the clock skipped this local time; add the UTC offset that you mean" or nil
end

---@param digits string  after the decimal point
---@return integer milliseconds
local function fraction(digits)
  return tonumber((digits .. "000"):sub(1, 3), 10)
end

---@param text string  in upper case
---@return lunode.datadir.moment? moment
---@return string? err
local function parse_date_time(text)
  for _, pattern in ipairs(DATE_TIMES) do
    local year, month, day, hour, min, sec, rest = text:match(pattern)
    if year then
      local has_seconds = type(sec) == "string"
      local digits, zone = rest:match(has_seconds and rest:find "^[.,]%d" and "^.(%d+) ?(.*)$" or "^ ?()(.*)$")
      local seconds = year >= "1970" and year < "9999"
        and utc_seconds(year .. month .. day .. hour .. min .. (has_seconds and sec or "00")) or nil
      local offset, err = zone_offset(zone), nil
      if not seconds or not offset and zone ~= "" then
        break
      elseif offset then
        seconds = seconds - offset
      else
        seconds, err = from_local(seconds)
      end
      return seconds and { time = seconds * 1000 + (type(digits) == "string" and fraction(digits) or 0) }, err
    end
  end
  return nil, EXAMPLES
end

-- What else a bare number could mean, and how to spell that.
---@param digits string
---@return string? meaning
local function other_meaning(digits)
  local year = tonumber(digits:sub(1, 4), 10)
  if #digits >= 8 and #digits <= 14 and #digits % 2 == 0 and year >= FIRST_YEAR and year <= LAST_YEAR
    and utc_seconds((digits .. "000000"):sub(1, 14)) then
    return ('a date; write "%s-%s-%s HH:MM"'):format(digits:sub(1, 4), digits:sub(5, 6), digits:sub(7, 8))
  elseif (#digits == 10 or #digits == 13) and digits >= "15" and digits < "42" then -- the years 2017 to 2103
    return ("a Unix time; write @%s%s"):format(digits:sub(1, 10), #digits == 13 and "." .. digits:sub(11) or "")
  end
end

---Parses a date and time (ISO 8601; local time unless a zone follows), `@SECONDS`, `entry:INDEX` or a bare index.
---@param text string
---@return lunode.datadir.moment? moment
---@return string? err  the reason and the remedy
function M.parse(text)
  local seconds, digits = (text:find(".", 1, true) and text or text .. ".0"):match "^@(%d+)%.(%d+)$"
  if seconds then
    if #seconds > 11 then
      return nil, "a Unix time is in seconds, with an optional fraction"
    end
    return { time = tonumber(seconds, 10) * 1000 + fraction(digits) }
  end
  local index = text:match "^entry:(%d+)$" or text:match "^%d+$"
  if not index then
    return parse_date_time(text:upper())
  end
  local meaning = index == text and other_meaning(index)
  if meaning then
    return nil, ("it could be %s for that, or entry:%s for the log entry"):format(meaning, index)
  elseif #index > 18 then
    return nil, EXAMPLES
  end
  return { index = tonumber(index, 10) }
end

return M
