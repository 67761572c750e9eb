-- Timeouts that mean "no progress", on a link so slow that the kernel's send queue outlasts them. The simulator
-- delivers 64 KiB at a time, and wakes a writer after every second delivery; each timeout lies between the two.

local sim = require "lunode.sim"

-- Returns what the two nodes have printed. With `is_cut`, the link fails after 10 seconds.
local function run(server, client, bandwidth, argument, is_cut)
  local world = sim.new { seed = 1, bandwidth = bandwidth }
  local first = world:node("server", server, { argument })
  world:run(1)
  local second = world:node("client", client)
  world:run(10)
  if is_cut then
    world:partition { isolate = "server" }
  end
  world:run(is_cut and 30 or 100)
  return { first:output(), second:output() }
end

describe("a peer on a slow link", function()
  local function tcp_server(timeout)
    local options = {
      on_connect = function(conn)
        conn:set { high = 2, low = 1 }
        conn:write(("x"):rep(600000))
        return timeout == "close" and conn:close()
      end,
      on_writable = function(conn) conn:close() end,
      on_close = function(_, err) print(err) end,
    }
    if timeout ~= "close" then
      options[timeout] = 10
    end
    assert(require("lunode.tcp_server").listen("0.0.0.0", 80, options))
  end

  local function tcp_client()
    local size = 0
    require("lunode.tcp_client").connect("server", 80, {
      on_read = function(_, data) size = size + #data end,
      on_close = function() print(size) end,
    })
  end

  for _, timeout in ipairs { "write_timeout", "idle_timeout", "close" } do
    it("outlasts TCP's " .. timeout .. ", unless nothing moves", function()
      assert.same({ "nil\n", "600000\n" }, run(tcp_server, tcp_client, 8000, timeout))
      assert.matches("^%a+ timeout", run(tcp_server, tcp_client, 8000, timeout, true)[1])
    end)
  end

  local function websocket_server()
    local task = require "lunode.task"
    assert(require("lunode.http").listen("0.0.0.0:80", { ["GET /"] = function(request)
      return request:websocket(function(socket)
        for _ = 1, 600 do
          assert(socket:send(("x"):rep(1000)))
        end
        task.sleep(11)
        socket:close()
        task.sleep(25)
        print(socket.close_code)
      end, { ping_interval = 5 })
    end }))
  end

  local function websocket_client()
    require("lunode.task").spawn(function()
      local socket, count = assert(require("lunode.http").websocket "ws://server"), 0
      for _ in socket:messages() do
        count = count + 1
      end
      print(count, socket.close_code)
    end)
  end

  it("gets all messages of a WebSocket, although pings and the close frame wait behind them", function()
    assert.same({ "1000\n", "600\t1000\n" }, run(websocket_server, websocket_client, 16000))
  end)

  it("makes a WebSocket report 1006 if it misses messages from before the close", function()
    assert.equal("1006\n", run(websocket_server, websocket_client, 16000, nil, true)[1])
  end)

  it("gets a large RPC request, although heartbeats wait behind it", function()
    assert.same({ "", "200000\n" }, run(function()
      assert(require("lunode.rpc").serve("0.0.0.0:80", { size = function(_, text) return #text end }))
    end, function()
      require("lunode.task").spawn(function()
        local peer = require("lunode.rpc").peer "server:80"
        local size, err = peer:call("size", { ("x"):rep(200000) }, { timeout = 60 })
        print(size or err.message)
      end)
    end, 20000))
  end)

  it("is no idle client of a key-value node while it receives a reply", function()
    assert.equal("+PONG\ntrue\n", run(function()
      assert(require("lunode.kv").start { dir = "/data", host = "0.0.0.0", port = 6379 }):set_timeout(5)
    end, function()
      local task = require "lunode.task"
      task.spawn(function()
        local stream = assert(task.connect("server", 6379))
        stream:write "SETRANGE k 399999 x\r\nGET k\r\n"
        repeat until assert(stream:read()):find "x"
        stream:write "PING\r\n"
        print((stream:read_until "\r\n"))
        print(stream:read() == nil)
      end)
    end, 20000)[2])
  end)
end)
