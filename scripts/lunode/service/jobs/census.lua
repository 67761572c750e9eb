-- Counts deferred work (deferred.lua) by kind and name, for metrics and the status page. No counter is stored, because
-- slots take their records away without a write set. A count therefore walks the indexes, and only on demand.

local deferred = require "lunode.service.state.deferred"
local failures = require "lunode.service.path.failures"
local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"
local sorted = require "lunode.sorted"

local M = {}

local SLICE = 500 -- marks in one loop iteration
local PAUSE = 50 -- times the duration of a slice, so that a long count takes 2 % of a core
local MIN_PAUSE = 0.01 -- seconds
local INDEXES = { deferred.CALLS, deferred.EFFECTS }
local METRICS = {
  { "pending", "gauge", "Deferred work that has neither completed nor failed" },
  { "failed", "gauge", "Failed work that is kept, up to 1000 in all" },
  { "attempts", "counter", "Attempts started here" },
  { "attempts_failed", "counter", "Attempts that have failed" },
}

---@class lunode.service.census
---@field member lunode.service.member
---@field results table<string, table<string, integer>>  of the last complete count of each index, by kind and name
---@field timers table<string, lunode.timer>  continue the counts in progress
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.census" }

---@param member lunode.service.member
---@return lunode.service.census
function M.new(member)
  return setmetatable({ member = member, results = {}, timers = {} }, metatable)
end

local function count_in(counts, record)
  local id = deferred.kind(record) .. " " .. record.name
  counts[id] = (counts[id] or 0) + 1
end

local function count_from(self, index, cursor, counts)
  local machine, left, started = self.member.machine, SLICE, loop.clock()
  for mark in machine.store:scan(cursor, keyed.behind(index)) do
    if left == 0 then
      self.timers[index] = loop.unowned_timer(math.max(PAUSE * (loop.clock() - started), MIN_PAUSE), function()
        self.timers[index] = nil
        self.member.driver:try_reading(count_from, self, index, mark, counts)
      end)
      return
    end
    local record = deferred.find(machine.store, mark)
    left = left - 1
    if record and deferred.is_served(machine, record) then
      count_in(counts, record)
    end
  end
  self.results[index] = counts
end

---Starts a count unless one is in progress. A count of one slice is complete at once.
---@return { kind: string, name: string, pending: integer, failed: integer, attempts: integer,
---  attempts_failed: integer }[]  `pending` is as of the last complete count
function methods:take()
  local rows, list, failed = {}, {}, {}
  local function add(field, counts, inner)
    for id, count in pairs(counts) do -- from a table to a table
      local kind, name = id:match "(%S+) (.*)"
      rows[id] = rows[id] or { kind = kind, name = name, pending = 0, failed = 0, attempts = 0, attempts_failed = 0 }
      rows[id][field] = inner and count[inner] or count
    end
  end
  for _, index in ipairs(INDEXES) do
    if not self.timers[index] then
      self.member.driver:try_reading(count_from, self, index, index, {})
    end
    add("pending", self.results[index] or {})
  end
  for record in failures.first(self.member.machine) do
    count_in(failed, record)
  end
  add("failed", failed)
  add("attempts", self.member.scheduler.attempts.counts, "started")
  add("attempts_failed", self.member.scheduler.attempts.counts, "failed")
  for i, id in ipairs(sorted.keys(rows)) do
    list[i] = rows[id]
  end
  return list
end

---@param writer lunode.metrics.writer
---@return fun(field: string, kind: string?): integer  sums what it has written
function methods:collect(writer)
  local rows = self:take()
  for _, metric in ipairs(METRICS) do
    local name = ("lunode_service_work_%s%s"):format(metric[1], metric[2] == "counter" and "_total" or "")
    for _, row in ipairs(rows) do
      writer:put(name, metric[2], metric[3], row[metric[1]], { kind = row.kind, name = row.name })
    end
  end
  return function(field, kind)
    local sum = 0
    for _, row in ipairs(rows) do
      sum = sum + ((kind or row.kind) == row.kind and row[field] or 0)
    end
    return sum
  end
end

function methods:close()
  for _, index in ipairs(sorted.keys(self.timers)) do
    self.timers[index]:close()
  end
  self.timers = {}
end

return M
