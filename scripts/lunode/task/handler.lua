-- `on_message` callbacks that can wait. The connection keeps the order and applies backpressure: see
-- bindings/io/conn_messages.c.

local loop = require "lunode.loop"
local scheduler = require "lunode.task.scheduler"

local M = {}

local function answer(fn, conn, ...)
  conn:reply(fn(conn, ...))
end

local function run(fn, conn, ...)
  local ok, err = xpcall(answer, debug.traceback, fn, conn, ...)
  local unhandled = not ok and conn:reply_error(err)
  if unhandled and not scheduler.is_interrupt(unhandled) then
    loop.report(tostring(unhandled))
  end
end

---Returns an `on_message` callback that runs `fn(conn, …)` in a task, so that it can wait. Its result is the reply, and
---its errors go to `on_error`. The connection's next message is delivered when `fn` has returned. If the connection
---closes meanwhile, `fn` continues and its result is dropped.
---@param fn fun(conn: lunode.conn, ...): any
---@return fun(conn: lunode.conn, ...)
function M.handler(fn)
  scheduler.check_function(fn, "task.handler")
  return function(conn, ...)
    conn:await_reply()
    scheduler.start(run, fn, conn, ...)
  end
end

return M
