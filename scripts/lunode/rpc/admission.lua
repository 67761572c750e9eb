-- Decides whether a call that has waited in a queue still has enough time to start, from the durations of recent calls.
-- A full queue would otherwise start each call just before its deadline, and finish none. Does not hold the queue.
--
-- Durations vary, so an estimate alone would refuse calls that succeed. It applies only while the queue is overloaded:
-- for one timeout after a call that had waited has missed its deadline, or has been refused.

local loop = require "lunode.loop"

local M = {}

local SAMPLES = 16 -- for each name
local MAX_NAMES = 256 -- callers may choose them
local MARGIN = 0.05 -- of a call's timeout, for the way of its result
local FRESH = 0.9 -- a call with this share of its timeout always starts, so that estimates can recover

---@class lunode.rpc.admission
---@field private durations table<string, { count: integer, [integer]: number }>  rings of seconds, by name
---@field private names integer
---@field private is_eager boolean
---@field private late_timeout number|false  of the latest call, if that had waited
---@field private overloaded_until number
local methods = {}
local metatable = { __index = methods, __name = "lunode.rpc.admission" }

---@param is_eager boolean?  a missed deadline is expensive, so a call that has less time left than each recent one took
---  shows an overload too
---@return lunode.rpc.admission
function M.new(is_eager)
  return setmetatable({
    durations = {}, names = 0, is_eager = is_eager or false, late_timeout = false, overloaded_until = -math.huge,
  }, metatable)
end

---Records a call that has ended.
---@param name string
---@param seconds number  for which it has run
---@param is_cut boolean  its deadline has ended it, so it would have taken longer
function methods:note(name, seconds, is_cut)
  local ring = self.durations[name]
  if not ring then
    if self.names == MAX_NAMES then
      self.durations, self.names = {}, 0
    end
    ring = { count = 0 }
    self.durations[name], self.names = ring, self.names + 1
  end
  ring[ring.count % SAMPLES + 1] = is_cut and 2 * seconds or seconds
  ring.count = ring.count + 1
  if is_cut and self.late_timeout then
    self.overloaded_until = loop.clock() + self.late_timeout
  end
end

---@param name string
---@param left number  seconds until the call's deadline
---@param timeout number  seconds that it had when it joined the queue
---@return boolean
function methods:is_too_late(name, left, timeout)
  self.late_timeout = left < FRESH * timeout and timeout
  local is_overloaded = loop.clock() < self.overloaded_until
  if not self.late_timeout or not (is_overloaded or self.is_eager) then
    return false
  end
  local sorted = { table.unpack(self.durations[name] or { 0 }) }
  table.sort(sorted)
  local shortest, median, longest = sorted[1], sorted[(#sorted + 1) // 2], sorted[#sorted]
  if not is_overloaded and (#sorted < 2 or left >= shortest) then
    return false
  end
  local needed = math.max(median, math.min(longest, timeout / 2)) -- one slow call must not fail a whole queue
  if left >= needed + MARGIN * timeout then
    return false
  end
  self.overloaded_until = loop.clock() + timeout
  return true
end

return M
