-- Relays TCP connections with a delay in each direction, as a distant network would.
--
--   lunode run bench/cluster/delay.lua SECONDS LISTEN=TARGET...     both are HOST:PORT
local loop = require "lunode.loop"
local tcp_client = require "lunode.tcp_client"
local tcp_server = require "lunode.tcp_server"

local seconds, other = assert(tonumber(arg[1])), {}

local function on_read(conn, bytes)
  local target = other[conn]
  loop.timer(seconds, function(timer)
    timer:close()
    if other[target] then
      target:write(bytes)
    end
  end)
end

local function on_close(conn)
  other[conn]:close()
  other[conn] = nil
end

for i = 2, #arg do
  local host, port, far_host, far_port = arg[i]:match "^(.+):(%d+)=(.+):(%d+)$"
  assert(tcp_server.listen(host, assert(math.tointeger(port)), {
    on_read = on_read, on_close = on_close,
    on_connect = function(conn)
      local far = assert(tcp_client.connect(far_host, assert(math.tointeger(far_port)),
        { on_read = on_read, on_close = on_close }))
      other[conn], other[far] = far, conn
    end,
  }))
end
loop.run()
