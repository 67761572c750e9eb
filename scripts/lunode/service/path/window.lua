-- Bounds the bytes that are on their way to being committed by the rate at which they are committed. The other calls
-- then wait in a queue, from which they can be taken back (shedding.lua), and not in sockets or in the log.
--
-- The limit is the bytes that were committed while one item was in flight, scaled from that item's latency to the
-- permitted one. Only an item that took longer than permitted lowers it, because a fast one may just have been alone.
-- If no other items have delayed it, the limit doubles instead: a slow disk takes as long for a few bytes as for many.

local loop = require "lunode.loop"

local M = {}

M.MIN, M.MAX = 32 << 10, 16 << 20 -- bytes; the delay of fewer probably has another cause
M.BUSY = 4 << 10 -- bytes in flight that can keep a link busy
local MIN_ITEMS = 2 -- in flight, whatever their size
local SHARE, MAX_SHARE = 1 / 4, 1 / 2 -- of a timeout: the permitted latency, and what a slow disk can raise it to
local POLL = 0.005 -- seconds between two looks at the backlog of a link
local MEMORY = 8 -- timeouts for which a lowered limit lasts
local RELEARN = 4 -- timeouts of a narrow window, after which the latency counts as that of the disks and the distance

---@alias lunode.service.window_mark { at: number, done: integer }

---@class lunode.service.window
---@field bytes integer  in flight
---@field latency number  of the last item, in seconds
---@field private count integer  items in flight
---@field private done integer  bytes that have left in total
---@field private limit number
---@field private initial integer
---@field private lowered_until number
---@field private timer lunode.timer?
---@field private base number  the least recent latency
---@field private wide_at number  when the limit last exceeded MIN, or `base` was measured again
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.window" }

---@param initial integer  the least limit while no item has been slow
---@return lunode.service.window
function M.new(initial)
  return setmetatable({
    bytes = 0, latency = 0, count = 0, done = 0, limit = 0, initial = initial, lowered_until = 0,
    base = math.huge, wide_at = 0,
  }, metatable)
end

---@return boolean
function methods:is_lowered()
  return loop.now() < self.lowered_until
end

---The bytes that may enter now. The last item may exceed them.
---@param has_no_minimum? boolean
---@return number bytes  not positive: none
---@return number? limit  if it has been lowered
function methods:room(has_no_minimum)
  local is_lowered = self:is_lowered()
  local limit = math.max(self.limit, not is_lowered and self.initial or has_no_minimum and 0 or M.MIN)
  return math.max(limit - self.bytes, MIN_ITEMS - self.count), is_lowered and limit or nil
end

---Wakes the loop soon, because no event tells that a link has carried its backlog.
function methods:poll()
  self.timer = self.timer or loop.unowned_timer(POLL, function()
    self.timer = nil
  end)
end

---Raises the limit to the rate at which the links have carried an item, which may still wait for a disk.
---@param mark lunode.service.window_mark
---@param bytes integer
---@param timeout number  seconds that its client waits
function methods:widen(mark, bytes, timeout)
  local rate = bytes / math.max(loop.now() - mark.at, POLL)
  self.limit = math.max(self.limit, math.min(rate * SHARE * timeout, M.MAX))
end

---@param count integer  items
---@param bytes integer
---@return lunode.service.window_mark
function methods:enter(count, bytes)
  self.count, self.bytes = self.count + count, self.bytes + bytes
  return { at = loop.now(), done = self.done }
end

---Items were committed, or are lost.
---@param count integer
---@param bytes integer
function methods:leave(count, bytes)
  self.count, self.bytes, self.done = self.count - count, self.bytes - bytes, self.done + bytes
end

---Adjusts the limit to an item that was committed, and has left.
---@param mark lunode.service.window_mark
---@param timeout number  seconds that its client waits
---@param is_congested boolean  it was delayed by other items
function methods:measure(mark, timeout, is_congested)
  local now = loop.now()
  local latency = math.max(now - mark.at, 1e-6)
  self.latency, self.base = latency, math.min(self.base, latency)
  local permitted = math.max(SHARE * timeout, math.min(1.5 * self.base, MAX_SHARE * timeout))
  local scale = permitted / latency
  if scale < 1 and not is_congested then
    scale = 2
  end
  local limit = math.min((self.done - mark.done) * scale, M.MAX)
  if limit > M.MIN then
    self.wide_at = now
  elseif now > self.wide_at + RELEARN * timeout then -- so few bytes are not what delays them
    self.base, self.wide_at = latency, now
  end
  if scale < 1 then
    self.limit, self.lowered_until = limit, now + MEMORY * timeout
  elseif limit > self.limit then
    self.limit = limit
  end
end

return M
