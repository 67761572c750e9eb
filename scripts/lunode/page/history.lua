-- The last hour of a node's metrics, a sample every five seconds. A sample is kept as the JSON that is served: that
-- takes a third of the memory of a table, and an hour is sent without work. Draws nothing.

local charts = require "lunode.page.charts"
local json = require "lunode.json"
local loop = require "lunode.loop"
local metrics = require "lunode.metrics"
local suggest = require "lunode.errors.suggest"

local M = {}

M.INTERVAL = 5 -- seconds
local MOST = 3600 // M.INTERVAL -- samples
local MOST_OWN = 24 -- charts of metrics that are not the node's: a script's, a service's
local OURS = { lunode = true, process = true, redis = true } -- what the names of the node's metrics begin with

---The recent samples that the status page plots.
---@class lunode.page.history
---@field private charts lunode.page.chart[]
---@field private own table<string, boolean>  metrics that have a chart of their own
---@field private own_count integer
---@field private samples string[]  a ring
---@field private times number[]    of the samples
---@field private next integer      the place of the next one
---@field private last table<string, lunode.metrics.value>
---@field private at number         when that was, on the loop's clock
---@field private timer lunode.timer
local methods = {}
local metatable = { __index = methods, __name = "lunode.page.history" }

-- ---------------------------------------------------------------- a value

-- How many came to each bucket since then. Where the counting began anew, all of them have.
local function counts_since(now, before)
  local counts, total = {}, 0
  for i, count in ipairs(now.counts) do
    counts[i] = count - (before and before.counts[i] or 0)
    if counts[i] < 0 then
      return counts_since(now)
    end
    total = total + counts[i]
  end
  return counts, total
end

-- The bound that this share of the new values has not exceeded; nil without new ones.
local function quantile(now, before, share)
  local counts, total = counts_since(now, before)
  local sum = 0
  for i, count in ipairs(counts) do
    sum = sum + count
    if total > 0 and sum >= total * share then
      return now.bounds[i] or now.bounds[#now.bounds]
    end
  end
end

local function value_of(now, before, what, seconds)
  if not now then
    return nil
  elseif now.kind == "gauge" then
    return now.value
  elseif type(what) == "number" then
    return quantile(now, before, what)
  end
  local since = before and before.value or 0
  local more = now.value - (since <= now.value and since or 0)
  if what == "mean" then
    local _, count = counts_since(now, before)
    return count > 0 and more / count or nil
  end
  return more / seconds
end

local function text_of(value)
  if not value or value ~= value or value == math.huge or value == -math.huge then
    return "null"
  end
  return ("%.9g"):format(value)
end

-- ---------------------------------------------------------------- charts

local UNITS = { seconds = "s", bytes = "B" }

-- What a script counts, and what a service tells of its rows, is drawn without being asked for.
local function own_chart(name, metric)
  local title = metric.help:gsub("^%l", string.upper)
  local unit = UNITS[name:gsub("_total$", ""):match "[^_]*$"] or ""
  if metric.kind == "histogram" then
    return { title = title, unit = unit, own = true, lines = {
      { name, "p99", 0.99 }, { name, "p50", 0.5 },
    } }
  end
  unit = metric.kind == "counter" and unit .. "/s" or unit
  return { title = title, unit = unit, own = true, lines = { { name, "" } } }
end

local function add_own(self, values)
  for _, name in ipairs(suggest.names(values)) do
    if not OURS[name:match "^[^_]*"] and not self.own[name] and self.own_count < MOST_OWN then
      self.own[name], self.own_count = true, self.own_count + 1
      self.charts[#self.charts + 1] = own_chart(name, values[name])
    end
  end
end

-- ---------------------------------------------------------------- samples

---Takes a sample.
function methods:sample()
  local values, now = metrics.values(), loop.now()
  local seconds, last = now - self.at, self.last
  self.last, self.at = values, now
  add_own(self, values)
  if not last or seconds <= 0 then
    return -- a rate takes two
  end
  local parts = { ("%.3f"):format(loop.time()) }
  for _, chart in ipairs(self.charts) do
    for _, line in ipairs(chart.lines) do
      local value = not values[line[4]] and value_of(values[line[1]], last[line[1]], line[3], seconds)
      parts[#parts + 1] = text_of(value)
    end
  end
  self.samples[self.next], self.times[self.next] = "[" .. table.concat(parts, ",") .. "]", tonumber(parts[1])
  self.next = self.next % MOST + 1
end

---Returns the charts and their samples, oldest first. A sample is a time followed by the values of all lines, in chart
---order; later samples may have more values.
---@param since? number  return only the samples after this time
---@return string json
function methods:text(since)
  local parts, described = {}, {}
  for i = 0, #self.samples - 1 do
    local at = #self.samples < MOST and i + 1 or (self.next + i - 1) % MOST + 1
    if not since or self.times[at] > since then
      parts[#parts + 1] = self.samples[at]
    end
  end
  for i, chart in ipairs(self.charts) do
    local lines = {}
    for n, line in ipairs(chart.lines) do
      lines[n] = { metric = line[1], name = line[2] }
    end
    described[i] = { title = chart.title, unit = chart.unit, own = chart.own or false, lines = lines }
  end
  return ('{"interval":%d,"charts":%s,"samples":[%s]}\n'):format(M.INTERVAL, json.encode(described),
    table.concat(parts, ","))
end

function methods:close()
  self.timer:close()
end

---Begins to take samples, until it is closed.
---@return lunode.page.history
function M.new()
  local self = setmetatable({
    charts = table.move(charts, 1, #charts, 1, {}), own = {}, own_count = 0, samples = {}, times = {}, next = 1,
    last = nil, at = loop.now(), timer = nil,
  }, metatable)
  self.timer = loop.timer(0, function()
    self:sample()
  end, M.INTERVAL)
  return self
end

return M
