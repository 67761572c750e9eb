-- tls_server.lua CERT: an echo server that speaks TLS, for `bench/run tls`.
local tcp_server = require "lunode.tcp_server"

local server = assert(tcp_server.listen("127.0.0.1", 0, {
  tls = { cert = arg[1] },
  on_read = function(conn, data) if conn:write(data) == false then conn:pause() end end,
  on_writable = function(conn) conn:resume() end,
}))
print(("listening on %s:%d"):format(server:sock()))
io.stdout:flush()
