-- The output that connections still have to deliver when a node stops. A request has ended when its bytes are sent.

local logger = require "lunode.logger"
local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

local POLL = 0.01 -- seconds

---Whether a connection has queued output, or is closing and waits for its peer to take the rest.
---@param conn lunode.conn
---@return boolean
function M.is_sending(conn)
  local stats = conn:stats()
  return stats.queued > 0 or stats.state == "closing"
end

---Whether the script has more to write at `on_writable`, or requests wait for room for their replies. Closing the
---connection would then end it in the middle of a download.
---@param conn lunode.conn
---@return boolean
function M.has_more(conn)
  return conn:is_full()
end

---Closes connections at once. Those with queued output are reset, because an orderly end could look like the end of a
---reply.
---@param conns lunode.conn[]
function M.cut_off(conns)
  local count, bytes = 0, 0
  for _, conn in ipairs(conns) do
    local queued = conn:stats().queued
    if queued > 0 then
      conn:reset()
      count = count + 1
      bytes = bytes + queued
    else
      conn:abort()
    end
  end
  if count > 0 then
    logger.warn("the shutdown cuts off %d connection%s with %d bytes of unsent output (--shutdown-grace)", count,
      count > 1 and "s" or "", bytes)
  end
end

---In a task: waits while `test` holds for any of the connections, and cuts off those for which it does at the deadline.
---@param conns lunode.conn[]
---@param test fun(conn: lunode.conn): boolean
---@param deadline number
function M.await(conns, test, deadline)
  local late = {}
  for _, conn in ipairs(conns) do
    while test(conn) and loop.now() < deadline do
      task.sleep(POLL)
    end
    if test(conn) then
      late[#late + 1] = conn
    end
  end
  M.cut_off(late)
end

return M
