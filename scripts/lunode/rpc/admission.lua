-- Decides whether a call that has waited in a queue still has enough time to start, from the durations of recent calls.
-- A full queue would otherwise start each call just before its deadline, and finish none. Does not hold the queue.

local M = {}

local SAMPLES = 16 -- for each name
local MAX_NAMES = 256 -- callers may choose them
local MARGIN = 0.05 -- of a call's timeout, for the way of its result
local FRESH = 0.9 -- a call with this share of its timeout always starts, so that estimates can recover

---@class lunode.rpc.admission
---@field private durations table<string, { count: integer, [integer]: number }>  rings of seconds, by name
---@field private names integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.rpc.admission" }

---@return lunode.rpc.admission
function M.new()
  return setmetatable({ durations = {}, names = 0 }, metatable)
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
end

---@param name string
---@param left number  seconds until the call's deadline
---@param timeout number  seconds that it had when it joined the queue
---@return boolean
function methods:is_too_late(name, left, timeout)
  if left >= FRESH * timeout then
    return false
  end
  local sorted = { table.unpack(self.durations[name] or { 0 }) }
  table.sort(sorted)
  local median, longest = sorted[(#sorted + 1) // 2], sorted[#sorted]
  local needed = math.max(median, math.min(longest, timeout / 2)) -- one slow call must not fail a whole queue
  return left < needed + MARGIN * timeout
end

return M
