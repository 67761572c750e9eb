-- http_idle.lua PORT COUNT: opens connections to bench/http/http_lunode.lua or its peer, makes one request on each,
-- prints "idle" and keeps them open. It fails when the server closes one.

local tcp_client = require "lunode.tcp_client"

local port, unopened = assert(math.tointeger(arg[1])), assert(math.tointeger(arg[2]))
local callbacks = {}

local function open_next()
  if unopened == 0 then
    io.stdout:write("idle\n"):flush()
    return
  end
  unopened = unopened - 1
  local conn = tcp_client.connect("127.0.0.1", port, callbacks)
  conn.data = ""
  conn:write "GET /hello HTTP/1.1\r\nHost: localhost\r\n\r\n"
end

function callbacks.on_read(conn, data)
  conn.data = conn.data .. data
  if conn.data:sub(-10) == "\r\n\r\nhello\n" then
    open_next()
  end
end

function callbacks.on_close(_, err)
  io.stderr:write(("An idle connection has closed: %s\n"):format(err or "the server has ended it"))
  os.exit(1)
end

open_next()
