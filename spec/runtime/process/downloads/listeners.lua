-- Each listener that a script can open, on the port 9000. It answers a request with more than a slow link carries in
-- the time that a stop takes without --shutdown-grace.

local M = {}

M.SIZE = 750000 -- bytes: six seconds at 1 Mbit/s
local PIECES = 30

local function piece()
  return ("x"):rep(M.SIZE // PIECES)
end

function M.body()
  return ("x"):rep(M.SIZE)
end

local function write_pieces(conn)
  while conn.data and conn.data > 0 do
    conn.data = conn.data - 1
    if not conn:write(piece()) then
      return
    end
  end
end

---The options of a listener that continues its reply in `on_writable`.
function M.streaming()
  return {
    decoder = "line", high = 20000, low = 10000, on_writable = write_pieces,
    on_message = function(conn)
      conn.data = PIECES
      write_pieces(conn)
    end,
  }
end

local OPEN = {}

function OPEN.on_writable()
  return require("lunode.tcp_server").listen("127.0.0.1", 9000, M.streaming())
end

function OPEN.http()
  return require("lunode.http").listen("127.0.0.1:9000", { ["GET /body"] = M.body })
end

function OPEN.websocket()
  return require("lunode.http").listen("127.0.0.1:9000", { ["GET /"] = function(request)
    return request:websocket(function(socket)
      for _ in socket:messages() do
        socket:send(M.body())
      end
    end)
  end })
end

function OPEN.rpc()
  return require("lunode.rpc").serve("127.0.0.1:9000", { body = M.body })
end

function OPEN.tcp_server()
  return require("lunode.tcp_server").listen("127.0.0.1", 9000, { decoder = "line", on_message = M.body })
end

-- The handler has queued everything, and waits for the next request.
function OPEN.idle_task()
  return require("lunode.task").listen("127.0.0.1", 9000, {}, function(stream)
    while stream:read_line() do
      stream:write(M.body())
    end
  end)
end

-- The handler waits for room.
function OPEN.writing_task()
  return require("lunode.task").listen("127.0.0.1", 9000, { high = 20000, low = 10000 }, function(stream)
    while stream:read_line() do
      for _ = 1, PIECES do
        stream:write(piece())
      end
    end
  end)
end

---Opens the listener that the environment names, if it is one of these.
function M.open()
  local open = OPEN[os.getenv "LISTENER"]
  if open then
    assert(open())
  end
end

return M
