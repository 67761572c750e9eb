-- The leader's limits on the attempts of effects and sends: `concurrency` and `rate`. A lane is what shares them: a
-- queue, the effects of one name, or the sends of one operation to one group. Stores nothing on disk.

local buggify = require "lunode.buggify"
local deferred = require "lunode.service.state.deferred"
local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"

local M = {}

local CONCURRENCY = buggify.value("service running effects", 256, 1, 2) -- the default, outside of queues
local BURST = 50 -- milliseconds of a high rate that may start together, as attempts start in batches
local PURGE = 10000 -- milliseconds between two searches for idle lanes
local IDLE = { running = 0, next_start = 0 }

---@class lunode.service.lanes
---@field by_id table<string, { running: integer, next_start: number, postponed: table? }>  in milliseconds of
---  loop.now; `postponed` has the times in the index of a queue's members that wait for its rate, by their ids
---@field purged_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.lanes" }

---@return lunode.service.lanes
function M.new()
  return setmetatable({ by_id = {}, purged_at = 0 }, metatable)
end

---@param machine lunode.service.machine
---@param record lunode.service.deferred
---@return string id
function M.of(machine, record)
  local send = record.effect.send
  if record.effect.queue then
    return deferred.queue_row(record)
  end
  local group = send and send.key and machine.groups and machine.groups:group_of(keyed.slot(send.key))
  return ("%s %s %s"):format(deferred.kind(record), record.name, group or "")
end

-- The earliest start that the rate permits, and the time between two starts.
local function next_start(lane, rate, now)
  return math.max(lane.next_start, now - math.max(BURST - 1000 / rate, 0)), 1000 / rate
end

---How long an attempt has to wait.
---@param id string
---@param effect lunode.service.effect
---@param ahead integer  attempts that are about to start before it
---@return number milliseconds  math.huge: until another one ends
function methods:delay(id, effect, ahead)
  local lane, now = self.by_id[id] or IDLE, loop.now() * 1000
  if not effect.queue and lane.running + ahead >= (effect.concurrency or CONCURRENCY) then
    return math.huge
  elseif not effect.rate then
    return 0
  end
  local start, gap = next_start(lane, effect.rate, now)
  return math.max(math.ceil(start + ahead * gap - now), 0)
end

---Keeps the members of a queue with a rate in order: one that is due waits behind the earlier ones that are not.
---@param id string
---@param record lunode.service.deferred  that is due
---@param now integer  the service's time
---@param delay number  as `delay` has returned it
---@return integer? due  nil: it may start
function methods:postpone(id, record, now, delay)
  local lane, due = self.by_id[id], delay > 0 and now + delay or nil
  local postponed = lane and lane.postponed or {}
  for other, time in pairs(postponed) do -- in any order
    if time < record.due or other == record.id then -- the scheduler has passed it: it has started, or is gone
      postponed[other] = nil
    elseif other < record.id and not record.tries then
      due = math.max(due or now + 1, time + math.floor(1000 / (record.effect.rate or math.huge)))
    end
  end
  if due and not record.tries then
    lane = lane or { running = 0, next_start = 0 }
    self.by_id[id], lane.postponed, postponed[record.id] = lane, postponed, due
  end
  return due --[[@as integer?]]
end

---@param id string
---@param effect lunode.service.effect
function methods:start(id, effect)
  local now = loop.now() * 1000
  if now >= self.purged_at + PURGE then
    self.purged_at = now
    for other, lane in pairs(self.by_id) do -- in any order
      self.by_id[other] = (lane.running > 0 or lane.next_start + (lane.postponed and PURGE or 0) > now)
        and lane or nil
    end
  end
  local lane = self.by_id[id] or { running = 0, next_start = 0 }
  if effect.rate then
    local start, gap = next_start(lane, effect.rate, now)
    lane.next_start = start + gap
  end
  lane.running, self.by_id[id] = lane.running + 1, lane
end

---@param id string
function methods:finish(id)
  self.by_id[id].running = self.by_id[id].running - 1
end

return M
