-- Refuses calls in front of a queue from which they cannot be taken back, such as a socket or the Raft log. Once its
-- delay exceeds the callers' timeouts, such a queue works only for callers that have left.
--
-- It costs nothing until a call has been slow. From then on it measures the queue's throughput, until the queue may
-- have been idle. It begins to refuse when a new call would time out, and then keeps the delay at half of the timeout.
-- A queue that makes no progress is not overloaded.

local loop = require "lunode.loop"

local M = {}

local TARGET, EMPTY = 1 / 2, 1 / 10 -- delays, as shares of a call's timeout

---@class lunode.rpc.congestion
---@field since number|false  from when the throughput is measured; false: calls are not examined
---@field private done number  the queue's progress at that time
---@field private drained number  the progress at which the backlog that was seen last is gone
---@field private is_overloaded boolean
---@field private minimum number
local methods = {}
local metatable = { __index = methods, __name = "lunode.rpc.congestion" }

---@param minimum number  the smallest backlog that counts as an overload, in calls or bytes
---@return lunode.rpc.congestion
function M.new(minimum)
  return setmetatable({ since = false, done = 0, drained = 0, is_overloaded = false, minimum = minimum }, metatable)
end

---A call has taken more than half of its timeout.
---@param done number  the total that has left the queue
---@param backlog number  in the queue
function methods:suspect(done, backlog)
  if not self.since then
    self.since, self.done, self.drained = loop.clock(), done, done + backlog
  end
end

---Whether a new call would probably time out. REQUIRES: `since`.
---@param done number  as for `suspect`
---@param backlog number
---@param timeout number  seconds that the call has
---@return boolean
function methods:refuses(done, backlog, timeout)
  local elapsed, progress = loop.clock() - self.since, done - self.done
  local delay = progress > 0 and backlog * elapsed / progress
  if backlog == 0 or done >= self.drained or delay and delay < EMPTY * timeout then
    self.since, self.is_overloaded = false, false
    return false
  elseif elapsed > 4 * timeout then -- the past counts less
    self.since, self.done = self.since + elapsed / 2, self.done + progress / 2
  end
  self.drained = done + backlog
  if not delay or backlog < self.minimum then
    return false
  end
  self.is_overloaded = self.is_overloaded or delay > timeout
  return self.is_overloaded and delay > TARGET * timeout
end

return M
