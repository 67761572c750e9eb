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

---In a task: waits until the deadline for the connections to send their output.
---@param conns lunode.conn[]  are closing
---@param deadline number
---@return lunode.conn[] late
function M.wait(conns, deadline)
  local late = {}
  for _, conn in ipairs(conns) do
    while M.is_sending(conn) and loop.now() < deadline do
      task.sleep(POLL)
    end
    late[#late + 1] = M.is_sending(conn) and conn or nil
  end
  return late
end

---As `wait`, at a shutdown, which cuts off the rest.
---@param conns lunode.conn[]  are closing
---@param deadline number
function M.await(conns, deadline)
  M.cut_off(M.wait(conns, deadline))
end

---In a task: closes the connections once they are not full. Until then, the script may write more at `on_writable`.
---@param conns lunode.conn[]
---@param deadline number  closes the rest, which may be endless feeds
function M.close_downloads(conns, deadline)
  for _, conn in ipairs(conns) do
    while conn:is_full() and loop.now() < deadline do
      task.sleep(POLL)
    end
  end
  for _, conn in ipairs(conns) do
    conn:close()
  end
end

return M
