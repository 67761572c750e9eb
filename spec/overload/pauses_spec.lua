-- A process that was paused finds its peers' bytes in its sockets, and blames none of them for its own silence.

local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local PAUSE = 8 -- seconds, which is longer than every timeout here

-- Runs `server` on n1 and `client` in a task on the node "client". One of them is paused from the second 1 on.
local function run(paused, server, client)
  local world, result = sim.new { trace = 0 }, nil
  world:node("n1", server)
  world:node("client", function()
    require("lunode.task").spawn(function() result = { client(require) } end)
  end)
  world:run(1)
  world:get(paused):pause()
  world:run(PAUSE)
  world:get(paused):resume()
  world:run(2)
  return table.unpack(result or { "no result" })
end

-- A client that sends one text before the pause, and one in its middle. It returns a pattern's capture in the replies.
local function sender(before, during, pattern)
  return function(require)
    local task = require "lunode.task"
    local stream, text = assert(task.connect("n1", 80)), ""
    stream:write(before)
    task.sleep(1.5)
    stream:write(during)
    repeat
      local data = stream:read()
      text = text .. (data or "")
    until not data or text:find(pattern)
    return text:match(pattern) or text
  end
end

describe("a server that was paused keeps a client of", function()
  for _, option in ipairs { "read_timeout", "idle_timeout" } do
    it(option, function()
      assert.equal("second", run("n1", function()
        require("lunode.tcp_server").listen("0.0.0.0", 80, {
          [option] = 2, decoder = "line", on_message = function(_, line) return line end,
        })
      end, sender("first\n", "second\n", "second")))
    end)
  end

  it("a read in task.with_timeout", function()
    assert.equal("late", run("n1", function()
      local task = require "lunode.task"
      task.listen("0.0.0.0", 80, {}, function(stream)
        stream:write(task.with_timeout(2, stream.read_line, stream) or "timeout")
      end)
    end, sender("la", "te\n", "%a+")))
  end)

  local POST = "POST /b HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\n\r\n"
  for option, before in pairs { idle_timeout = "", head_timeout = POST:sub(1, 9), body_timeout = POST .. "la" } do
    it("HTTP's " .. option, function()
      local during = (POST .. "late"):sub(#before + 1)
      assert.equal("got late", run("n1", function()
        require("lunode.http").listen("0.0.0.0:80", {
          ["POST /b"] = function(request) return "got " .. request:body() end,
        }, { [option] = 2 })
      end, sender(before, during, "got late")))
    end)
  end

  it("a WebSocket's ping_interval", function()
    assert.equal("late", run("n1", function()
      require("lunode.http").listen("0.0.0.0:80", { ["GET /"] = function(request)
        return request:websocket(function(socket) socket:send(socket:receive() or "") end, { ping_interval = 0.9 })
      end })
    end, function(require)
      local socket = assert(require("lunode.http").websocket "ws://n1:80/")
      local conn = require("lunode.http.websocket").conn(socket)
      conn:pause() -- so that it answers the first ping only during the pause
      require("lunode.task").sleep(1.5)
      conn:resume()
      socket:send "late"
      return socket:receive()
    end))
  end)
end)

describe("a client that was paused gets the reply that has arrived:", function()
  local function server()
    local task = require "lunode.task"
    task.listen("0.0.0.0", 80, {}, function(stream)
      task.sleep(1.5)
      stream:write(stream:read():find "^GET" and "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate" or "late\n")
      stream:read()
    end)
  end

  it("HTTP", function()
    assert.equal("late", run("client", server, function(require)
      return assert(require("lunode.http").get("http://n1:80/", { timeout = 2 })).body
    end))
  end)

  it("LuaSocket", function()
    assert.equal("late", run("client", server, function(require)
      local socket <close> = require("lunode.socket").tcp()
      socket:settimeout(2)
      assert(socket:connect("n1", 80))
      socket:send "hello\n"
      return socket:receive()
    end))
  end)

  it("Redis", function()
    assert.equal("late", run("client", function()
      local task = require "lunode.task"
      require("lunode.tcp_server").listen("0.0.0.0", 80, { decoder = "resp", on_message = task.handler(function(_, name)
        task.sleep(name:upper() == "GET" and 1.5 or 0)
        return "late"
      end) })
    end, function(require)
      return assert(require("lunode.redis").connect("n1:80", { timeout = 2 })):call("GET", "k")
    end))
  end)
end)

describe("an RPC client that was paused gets from a stream", function()
  local function server()
    require("lunode.rpc").serve("0.0.0.0:80", { slow = function(call)
      require("lunode.task").sleep(1.5)
      call:send "chunk"
      return "result"
    end })
  end

  for method, expected in pairs { receive = "chunk", result = "result" } do
    it("the " .. expected .. " that has arrived", function()
      assert.equal(expected, run("client", server, function(require)
        local stream = assert(require("lunode.rpc").peer("n1:80"):open("slow", {}, { timeout = 2 }))
        if method == "result" then
          require("lunode.task").spawn(stream.receive, stream)
        end
        return stream[method](stream)
      end))
    end)
  end
end)

describe("a Raft member that was paused", function()
  local SCRIPT = [[return require("lunode.node").define { name = "app", start = function(self)
    local raft = self:replicate { forward = true, state = {}, apply = function() return true end }
    require("lunode.loop").signal("USR1", function()
      raft:read(function(ok, err) self.state.read = ok or err end)
      raft:propose({}, function(ok, err) self.state.proposed = ok or err end)
    end)
  end }]]

  it("still waits for a leader for the calls that it had begun", function()
    local world = sim.new { trace = 0 }
    local cluster = world:cluster(tmp.write(tmp.dir() .. "/app.lua", SCRIPT), 3)
    local fault = world.net:partition { isolate = "n1" }
    world:run(4)
    world:get("n1"):signal "USR1"
    world:run(0.5)
    world:get("n1"):pause()
    fault:stop()
    world:run(PAUSE)
    world:get("n1"):resume()
    world:run(5)
    assert.same({ true, true }, { cluster:get("n1").state.read, cluster:get("n1").state.proposed })
  end)
end)
