-- Keeps a timeout from blaming a peer for time in which this process was paused or busy. Timers run before sockets are
-- read, so the peer's answer may be waiting in the kernel. core/net/tcp_stream_timeouts.c does the same for the options
-- of a connection.

local loop = require "lunode.loop"

local M = {}

local HELD_UP = 0.1 -- seconds by which a timer may be late in a process that is running
local MAX_GRACE = 1 -- seconds

M.MOMENT = 0.001 -- seconds of a wait in which the loop reads its sockets

local marks = setmetatable({}, { __mode = "k" }) ---@type table<any, integer>

---Whether bytes have arrived that the loop is about to read.
---@param conn lunode.conn
---@return boolean
function M.has_input(conn)
  local unread, is_reading = conn:unread()
  return is_reading and unread > 0
end

---Whether a wait whose time is over should continue, because the loop has yet to read bytes that had arrived by then.
---Later bytes do not count, so a peer cannot put off a deadline.
---@param wait table  identifies it
---@param conn lunode.conn
---@return boolean
function M.is_catching_up(wait, conn)
  if not M.has_input(conn) then
    return false
  end
  local bytes_read = conn:stats().bytes_read
  marks[wait] = marks[wait] or bytes_read + conn:unread()
  return bytes_read < marks[wait]
end

---As loop.timer, for a wait that has no single connection. If it fires late, the peer gets some more time, once.
---@param seconds number
---@param fn fun(timer: lunode.timer)
---@return lunode.timer
function M.timer(seconds, fn)
  local due = loop.clock() + seconds
  return loop.unowned_timer(seconds, function(timer)
    local late = loop.clock() - due
    due = math.huge
    if late > HELD_UP then
      return timer:again(math.min(late, MAX_GRACE))
    end
    fn(timer)
  end)
end

return M
