-- Finds connections whose other side is gone without a word: while calls are unanswered and nothing has come for
-- `heartbeat` seconds, asks for a sign of life with a request, `$/ping`. Any bytes are one, an error response too: so
-- it works with peers that are not ours. Costs nothing while nothing is in flight, and nothing for each call.

local loop = require "lunode.loop"

local M = {}

local function interval(self)
  return math.min(self.options.heartbeat, self.options.heartbeat_timeout) / 4
end

local function check_life(self)
  local now, stats, set = loop.clock(), self.conn:stats(), self.options
  -- A ping waits behind the kernel's queue. Bytes that are acknowledged promptly prove nothing, because the kernel of a
  -- stopped process does that too. Our own queue alone is no backlog: it also holds what this iteration has written.
  local unacknowledged = self.conn:unacknowledged()
  local delivered = stats.bytes_written - unacknowledged
  local has_backlog = delivered < self.bytes_written or stats.queued > 0 and unacknowledged > 0
  local alive = stats.bytes_read ~= self.bytes_read or has_backlog and delivered > self.delivered
  self.bytes_read, self.bytes_written, self.delivered = stats.bytes_read, stats.bytes_written, delivered
  local held_up = now - self.looked > 2 * interval(self)
  self.looked = now
  if alive then
    self.heard, self.pinged = now, false
  elseif self.pinged and held_up then
    self.pinged = now -- a sign that has come while this process computed, or was stopped, has not been read yet
  elseif self.pinged and now - self.pinged >= set.heartbeat_timeout then
    self.why = ("no heartbeat from %s for %.3g s"):format(self.address, now - self.heard)
    self.code = "ETIMEDOUT"
    self.conn:abort()
  elseif not self.pinged and now - self.heard >= set.heartbeat then
    self.pinged = now
    self:send_ping()
  end
end

-- Calls that time out before a heartbeat is due leave nothing in flight, so only an answer ends the watch.
local function on_tick(self)
  if self.closed or self.in_flight == 0 and self.conn:stats().bytes_read ~= self.bytes_read then
    self.watching = false
    return self.timer:close()
  end
  check_life(self)
end

---Looks for signs of life from now on, while calls are unanswered.
---@param self lunode.rpc.connection
function M.watch(self)
  self.watching = true
  self.heard, self.pinged = loop.clock(), false
  self.looked = self.heard
  local stats = self.conn:stats()
  self.bytes_read, self.bytes_written, self.delivered = stats.bytes_read, stats.bytes_written, stats.bytes_written
  self.timer = loop.unowned_timer(interval(self), function()
    on_tick(self)
  end, interval(self))
end

return M
