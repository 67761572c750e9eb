-- web_lunode.lua ADDRESS DIR UPSTREAM: the routes that `bench/run features` measures.

local http = require "lunode.http"

local upstream = http.client("http://" .. arg[3], { max_connections = 64 })

local routes = {
  ["GET /hello"] = function()
    return "hello\n"
  end,
  ["GET /*path"] = http.files(arg[2]),
  ["GET /proxy"] = function()
    local response = assert(upstream:get "/small")
    return response.body, response.status, { ["Content-Type"] = response.headers["content-type"] }
  end,
  ["GET /socket"] = function(request)
    return request:websocket(function(socket)
      for message, kind in socket:messages() do
        socket:send(message, kind --[[@as "text"|"binary"]])
      end
    end)
  end,
}
assert(http.listen(arg[1], routes))
