-- The memory budget without a limit. spec/guarantees/memory_spec.lua has it with one.
local sim = require "lunode.sim"

local MIB = 1 << 20
local UPGRADE = "GET /socket HTTP/1.1\r\nHost: s\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
  .. "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"

-- Each has a server for messages of 1 MiB, and the bytes that precede such a message.
local PROTOCOLS = {
  ["HTTP bodies"] = { "POST / HTTP/1.1\r\nHost: s\r\nContent-Length: 1048576\r\n\r\n", function(require, take)
    return require("lunode.http").listen("0.0.0.0:80", {
      ["POST /"] = function(request) take(request:body()) return "" end,
    }).listener
  end },
  ["WebSocket messages"] = { UPGRADE .. "\x82\xff" .. (">I8I4"):pack(MIB, 0), function(require, take)
    return require("lunode.http").listen("0.0.0.0:80", {
      ["GET /socket"] = function(request) return request:websocket(function(socket) take(socket:receive()) end) end,
    }).listener
  end },
  ["the messages of a stream"] = { "\xdb" .. (">I4"):pack(MIB), function(require, take)
    return require("lunode.task").listen("0.0.0.0", 80, { decoder = "msgpack" }, function(stream)
      take(stream:receive())
    end)
  end },
}

for name, protocol in pairs(PROTOCOLS) do
  it("makes " .. name .. " wait above the default budget, and closes only a client that trickles", function()
    local world, peak, received, closed = sim.new(), 0, 0, 0
    world:node("server", function()
      local client_memory = require "lunode.net.client_memory"
      client_memory.WAIT_ABOVE = 3 * MIB
      local budget = client_memory.new()
      function budget.on_close(count) closed = closed + count end
      budget:add(protocol[2](require, function(message) received = received + (message and #message or 0) end))
      require("lunode.loop").before_sleep(function() peak = math.max(peak, budget:enforce()) end)
    end)
    world:node("clients", function()
      local task = require "lunode.task"
      for i = 0, 12 do
        task.spawn(function()
          task.sleep(i == 0 and 0.1 or 2)
          local stream = assert(task.connect("server", 80))
          stream:write(protocol[1])
          for _ = 1, i == 0 and 15 or 16 do
            task.sleep(0.1)
            stream:write(("x"):rep(MIB // 16))
          end
          repeat
            task.sleep(i == 0 and 1 or 99)
          until not stream:write "x"
        end)
      end
    end)
    world:run(25)
    assert.same({ 12 * MIB, 1 }, { received, closed })
    assert.is_true(peak > 3 * MIB and peak < 6 * MIB, peak)
  end)
end

local function serve_beside(large_clients, seconds)
  local world, answers, held = sim.new(), 0, 0
  world:node("server", function()
    local client_memory = require "lunode.net.client_memory"
    client_memory.WAIT_ABOVE = MIB
    local budget = client_memory.new()
    budget:add(require("lunode.tcp_server").listen("0.0.0.0", 80, {
      decoder = "line", max_line = 4 * MIB, on_message = function() answers = answers + 1 end,
    }))
    require("lunode.loop").before_sleep(function() held = budget:enforce() end)
  end)
  world:node("clients", function()
    local task = require "lunode.task"
    task.spawn(function()
      local small = assert(task.connect("server", 80))
      for _ = 1, large_clients do
        task.spawn(function()
          local large <close> = assert(task.connect("server", 80))
          large:write(("x"):rep(2 * MIB))
          task.sleep(99)
        end)
      end
      task.sleep(2)
      small:write "hello\n"
      task.sleep(99)
    end)
  end)
  world:run(seconds)
  assert.same({ 1, true }, { answers, held > MIB })
end

it("serves a small client while the large ones wait", function()
  serve_beside(2, 5)
end)

it("keeps a stalled client for which no other waits", function()
  serve_beside(1, 30)
end)
