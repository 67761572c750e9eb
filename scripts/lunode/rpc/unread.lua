-- Ends a wait that would have no end: we have stopped reading, as the other side leaves too many responses unread, and
-- it reads none before it has sent all of its requests.

local loop = require "lunode.loop"

local M = {}

---@param conn lunode.conn
local function delivered(conn)
  return conn:stats().bytes_written - conn:unacknowledged()
end

---Gives the connection up where none of its responses has left for `handler_timeout` seconds, while it does not read.
---@param self lunode.rpc.connection
function M.watch(self)
  if self.unread then
    return
  end
  local seconds, sent = self.options.handler_timeout, delivered(self.conn)
  self.unread = loop.unowned_timer(seconds, function()
    local stats = self.conn:stats()
    if not (self.paused and self.full) then
      M.stop(self)
    elseif delivered(self.conn) ~= sent then
      sent = delivered(self.conn)
    else
      self.why = ("%s sent requests but has not read any of %d bytes of responses for %g s"):format(self.address,
        stats.queued, seconds)
      self.conn:abort()
    end
  end, seconds)
end

---@param self lunode.rpc.connection
function M.stop(self)
  if self.unread then
    self.unread:close()
    self.unread = false
  end
end

return M
