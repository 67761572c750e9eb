-- http_lunode.lua ADDRESS: the routes that `bench/run turns` measures, and a WebSocket that echoes.

local handle_order = require "bench.http.http_order"
local http = require "lunode.http"

assert(http.listen(arg[1], {
  ["GET /hello"] = function()
    return "hello\n"
  end,
  ["POST /order"] = function(request)
    return handle_order(request:json())
  end,
  ["GET /socket"] = function(request)
    return request:websocket(function(socket)
      for message, kind in socket:messages() do
        socket:send(message, kind --[[@as "text"|"binary"]])
      end
    end)
  end,
}, { max_connections = 20000, idle_timeout = 3600 }))
