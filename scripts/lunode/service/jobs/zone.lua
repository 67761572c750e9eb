-- Time zones from the system's tzdata: TZif files of version 2 and later (RFC 8536). Never uses the process's own zone.
-- The simulator shares this module with its nodes, so it requires only modules that are shared too.

local calendar = require "lunode.util.calendar"

local M = {}

local HEADER, MAX_BYTES = ">c4c1 c15 I4I4I4I4I4I4", 1 << 20
local NAME, OFFSET = "^%a+()", "^([+-]?)(%d+):?(%d*):?(%d*)()"

---@class lunode.service.zone
---@field starts integer[]  of its periods, ascending, in seconds since the epoch
---@field offsets integer[]  seconds east of UTC in each period
---@field rules { month: integer, week: integer, weekday: integer, time: integer, offset: integer }[]  of later years;
---  `time` is in seconds from midnight UTC
---@field year integer  the next one to which the rules have to be applied

local function seconds_of(text, at)
  local sign, hours, minutes, seconds, past = text:match(OFFSET, at)
  return sign and (sign == "-" and -1 or 1) * (hours * 3600 + (tonumber(minutes) or 0) * 60 + (tonumber(seconds) or 0)),
    past
end

-- The footer is a POSIX TZ string, such as CET-1CEST,M3.5.0,M10.5.0/3. Its offsets count westward.
local function rules_of(footer)
  local names, first, second = footer:gsub("<.->", "X"):match "^(.-),(.*),(.*)$"
  if not names then
    return {}
  end
  local standard, at = seconds_of(names, names:match(NAME))
  local west = { seconds_of(names, names:match(NAME, at)) or standard - 3600, standard }
  local rules = {}
  for i, text in ipairs { first, second } do
    local month, week, weekday, time = text:match "^M(%d+)%.(%d)%.(%d)/?(.*)$"
    rules[i] = { month = month + 0, week = week + 0, weekday = weekday + 0, offset = -west[i],
      time = (seconds_of(time) or 7200) + west[3 - i] }
  end
  return rules[1].month < rules[2].month and rules or { rules[2], rules[1] }
end

local function parse(bytes)
  local magic, _, _, utc, standard, leaps, times, types, letters, at = HEADER:unpack(bytes)
  at = at + times * 5 + types * 6 + letters + leaps * 8 + standard + utc -- the block of version 1
  _, _, _, _, _, leaps, times, _, _, at = HEADER:unpack(bytes, at)
  assert(magic == "TZif" and leaps == 0)
  local first_type = at + times * 9
  local zone = { starts = { -1 << 60 }, offsets = { ((">i4"):unpack(bytes, first_type)) } }
  for i = 1, times do
    zone.starts[i + 1] = (">i8"):unpack(bytes, at + (i - 1) * 8)
    zone.offsets[i + 1] = (">i4"):unpack(bytes, first_type + 6 * bytes:byte(at + times * 8 + i - 1))
  end
  zone.rules = rules_of(bytes:match "\n([^\n]*)\n$")
  zone.year = calendar.split(math.max(zone.starts[times + 1], 0)) - 1 -- a local year may lag behind UTC's
  return zone
end

---@param name any  as "Europe/Berlin"; "UTC" needs no file
---@return lunode.service.zone? zone
---@return string? err
function M.load(name)
  if name == "UTC" then
    return { starts = { -1 << 60 }, offsets = { 0 }, rules = {}, year = 0 }
  elseif type(name) ~= "string" or not name:find "^%u[%w_/+-]*$" then -- nor "localtime", which differs between hosts
    return nil, ('zone must be a name of the tz database, such as "Europe/Berlin", got %s'):format(tostring(name))
  end
  local path = ("%s/%s"):format(os.getenv "TZDIR" or "/usr/share/zoneinfo", name) -- luacheck: ignore 113
  local file <close> = io.open(path, "rb") -- luacheck: ignore 113 (only while a script loads)
  local ok, zone = pcall(parse, file and file:read(MAX_BYTES))
  return ok and zone or nil, not ok and ("there is no usable time zone %s; check the name, and install tzdata")
    :format(path) or nil
end

local function add_year(zone)
  for _, rule in ipairs(zone.rules) do
    local day = calendar.days(zone.year, rule.month, 1)
    day = day + (rule.weekday - day - 4) % 7 + (rule.week - 1) * 7
    day = day < calendar.days(zone.year, rule.month + 1, 1) and day or day - 7 -- week 5 is the last one
    if day * 86400 + rule.time > zone.starts[#zone.starts] then
      zone.offsets[#zone.starts + 1] = rule.offset
      zone.starts[#zone.starts + 1] = day * 86400 + rule.time
    end
  end
  zone.year = zone.year + 1
end

---The period of constant offset that contains a time.
---@param zone lunode.service.zone
---@param time integer
---@return integer offset
---@return integer start
---@return integer past  the start of the next period
---@return integer offset_before
function M.period(zone, time)
  local starts = zone.starts
  while zone.rules[1] and starts[#starts] <= time do
    add_year(zone)
  end
  local i = #starts
  while starts[i] > time do
    i = i - 1
  end
  return zone.offsets[i], starts[i], starts[i + 1] or math.maxinteger, zone.offsets[math.max(i - 1, 1)]
end

return M
