-- Schedules of timers: a time of day or a cron expression, in a time zone. Parses them, and finds their next time.

local calendar = require "lunode.util.calendar"
local zones = require "lunode.service.jobs.zone"

local M = {}

local MAX_LENGTH = 256 -- bytes of an expression
local MAX_YEARS = 12 -- that a search covers: February 29 may be eight years away
local FIELDS = {
  { "minute", 0, 59 }, { "hour", 0, 23 }, { "day of the month", 1, 31 },
  { "month", 1, 12, "jan feb mar apr may jun jul aug sep oct nov dec" },
  { "day of the week", 0, 7, "sun mon tue wed thu fri sat" },
}

---When a timer runs. It has either `at` or `cron`. If neither day field of `cron` is `*`, a day has to match only one.
---If daylight saving time skips the time, the timer runs at the change; if it repeats the time, only at the first. A
---schedule for all 24 hours instead omits skipped times, and runs twice at repeated ones.
---@class lunode.service.schedule
---@field at? string  a time of day, "HH:MM"
---@field cron? string  minute, hour, day of the month, month and day of the week, as in "30 9 * * mon-fri"
---@field zone? string  a name of the tz database, such as "Europe/Berlin" (default "UTC")

---@class lunode.service.calendar
---@field text string  identifies the schedule
---@field zone lunode.service.zone
---@field sets table<integer, boolean>[]  the values of each field
---@field is_either_day boolean  both day fields are restricted, and one match suffices
---@field is_hourly boolean  it runs in every hour, so also in one that a zone repeats

local function value_of(field, word)
  local at = #word == 3 and field[4] and field[4]:find(word:lower(), 1, true)
  local value = at and field[2] + at // 4 or word:find "^%d%d?$" and tonumber(word)
  return value and value >= field[2] and value <= field[3] and value or nil
end

local function set_of(field, text)
  local set = {}
  for item in (text .. ","):gmatch "(.-)," do
    local range, step = item:match "^(.*)/(%d%d?)$"
    range = (range or item):gsub("^%*$", field[2] .. "-" .. field[3])
    local first, last = range:match "^(%w+)%-(%w+)$"
    first, last, step = value_of(field, first or not step and range or ""), value_of(field, last or range), step or 1
    last = last == 0 and field[3] == 7 and first ~= 0 and 7 or last -- fri-sun
    if not (first and last and first <= last and step + 0 > 0) then
      return nil, ("the %s must be *, a value from %d to %d or a range, optionally with a step as in */5; got %q")
        :format(field[1], field[2], field[3], item)
    end
    for value = first, last, step + 0 do
      set[value] = true
    end
  end
  return set
end

local function first_of_day(self, midnight, from)
  for hour = 0, 23 do
    for minute = 0, self.sets[2][hour] and 59 or -1 do
      local time = midnight + hour * 3600 + minute * 60
      if self.sets[1][minute] and time >= from then
        return time
      end
    end
  end
end

-- The first match from a local time on, both in seconds since the local epoch.
local function first_match(self, from)
  local year, sets = calendar.split(from), self.sets
  for month = 1, 12 * MAX_YEARS do
    local first = calendar.days(year, month, 1)
    local last = sets[4][(month - 1) % 12 + 1] and calendar.days(year, month + 1, 0) or first - 1
    for day = math.max(first, from // 86400), last do
      local by_date, by_weekday = sets[3][day - first + 1], sets[5][(day + 4) % 7]
      local time = (by_date and by_weekday or self.is_either_day and (by_date or by_weekday))
        and first_of_day(self, day * 86400, from)
      if time then
        return time
      end
    end
  end
end

local function expression_of(given)
  for name in pairs(given) do -- the result does not depend on the order
    if name ~= "at" and name ~= "cron" and name ~= "zone" or given.at and given.cron then
      return nil
    end
  end
  local hour, minute = tostring(given.at):match "^(%d%d?):(%d%d)$"
  return hour and ("%s %s * * *"):format(minute, hour) or type(given.cron) == "string" and given.cron or nil
end

---@param given lunode.service.schedule
---@return lunode.service.calendar? calendar
---@return string? fault
function M.parse(given)
  local text = expression_of(given) or ""
  local words = #text <= MAX_LENGTH and { text:match "^%s*(%S+)%s+(%S+)%s+(%S+)%s+(%S+)%s+(%S+)%s*$" } or {}
  if not words[1] then
    return nil, ('expected { at = "03:00" } or { cron = "0 3 * * *" }, with five fields in at most %d bytes, and '
      .. "optionally a zone"):format(MAX_LENGTH)
  end
  local zone, fault = zones.load(given.zone or "UTC")
  local self = { zone = zone, sets = {}, is_either_day = words[3] ~= "*" and words[5] ~= "*" }
  for i, field in ipairs(FIELDS) do
    if not fault then
      self.sets[i], fault = set_of(field, words[i])
    end
  end
  if fault then
    return nil, fault
  end
  self.sets[5][0], self.is_hourly = self.sets[5][0] or self.sets[5][7], true
  for hour = 0, 23 do
    self.is_hourly = self.is_hourly and self.sets[2][hour] == true
  end
  self.text = ("%s %s"):format(table.concat(words, " "), given.zone or "UTC")
  if not first_match(self, 0) then
    return nil, ("%q matches no date"):format(text)
  end
  return self
end

---The first time after another one. Local times that a zone skips count as the moment of the change, and those that it
---repeats count once. An hourly schedule follows the local clock instead.
---@param self lunode.service.calendar
---@param after integer  seconds since the epoch
---@return integer
function M.next(self, after)
  local time = after + 1
  while true do
    local offset, start, past, offset_before = zones.period(self.zone, time)
    local from = time + offset
    if not self.is_hourly then -- continues where the local clock stood at the change
      from = time == start and start + offset_before or math.max(from, start + offset_before)
    end
    local match = first_match(self, from) - offset
    if match < past then
      return math.max(match, time)
    end
    time = past
  end
end

return M
