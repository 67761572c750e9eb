-- A peer that only sends notifications drops a dead connection, and keeps one whose receiver is only silent.

-- Sends ten notifications a second. Returns the peer's states so far.
local function notify(world, options, padding)
  local states = {}
  world:node("client", function()
    options.on_state = function(_, state) states[#states + 1] = state end
    local peer = require("lunode.rpc").peer("server:7000", options)
    require("lunode.loop").timer(0.1, function() peer:notify("note", { padding }) end, 0.1)
  end)
  return states
end

for _, plain in ipairs { false, true } do
  sim_it(("notifications resume after each half-open connection (plain: %s)"):format(plain), { seeds = { 1 } },
    function(world)
      local last = 0
      world:node("server", function()
        assert(require("lunode.rpc").serve("0.0.0.0:7000", { note = function() last = world.now end }))
      end)
      notify(world, { plain = plain })
      world:run(2)
      for _ = 1, 2 do
        world:fault { kind = "half_open", nodes = "server" }
        world:run(8)
        assert.is_true(last > world.now - 0.5)
      end
    end)
end

for name, pauses in pairs { ["never answers"] = false, ["has stopped reading"] = true } do
  sim_it("a receiver that " .. name .. " keeps its connection", { seeds = { 1 } }, function(world)
    world:node("server", function()
      assert(require("lunode.tcp_server").listen("0.0.0.0", 7000, {
        on_read = function(conn) return pauses and conn:pause() end,
      }))
    end)
    local states = notify(world, { plain = true, heartbeat = 0.01, heartbeat_timeout = 0.01 }, ("x"):rep(30000))
    world:run(60)
    assert.same({ "connecting", "connected" }, states)
  end)
end

sim_it("a queued notification that is too large for the receiver is logged", { seeds = { 1 } }, function(world)
  world:node("server", function()
    assert(require("lunode.rpc").serve("0.0.0.0:7000", {}, { max_message = 100000 }))
  end)
  notify(world, {}, ("x"):rep(200000))
  world:run(1)
  assert.matches("note was not sent", world:get("client"):require("lunode.logger").recent()[1].text)
end)

sim_it("a notification with a nil among its arguments arrives", { seeds = { 1 } }, function(world)
  local got
  world:node("server", function()
    assert(require("lunode.rpc").serve("0.0.0.0:7000", { note = function(_, ...) got = table.pack(...) end }))
  end)
  world:node("client", function()
    require("lunode.rpc").peer("server:7000"):notify("note", { 1, nil, 3, nil })
  end)
  world:run(1)
  assert.same({ 1, nil, 3, n = 3 }, got)
end)

sim_it("a server that only sends notifications drops a dead connection", { seeds = { 1 } }, function(world)
  local is_sent
  world:node("server", function()
    assert(require("lunode.rpc").serve("0.0.0.0:7000", { subscribe = function(ctx)
      local connection = ctx.conn
      require("lunode.loop").timer(1, function() is_sent = connection:notify("note", {}) end, 1)
    end }))
  end)
  world:node("client", function() require("lunode.rpc").peer("server:7000"):notify "subscribe" end)
  world:run(5)
  world:fault { kind = "half_open", nodes = "server" }
  world:run(100)
  assert.is_true(is_sent)
  world:run(80)
  assert.is_nil(is_sent)
end)

for _, keepalive in ipairs { 1, 32767 } do
  for _, kind in ipairs { "TCP", "Unix" } do
    it(("a server notifies until the connection closes: %s, keepalive %d"):format(kind, keepalive), function()
      local rpc, test = require "lunode.rpc", require "lunode.test"
      local connection, got
      local server <close> = assert(rpc.serve(kind == "TCP" and "127.0.0.1:0" or "unix:" .. test.dir() .. "/s",
        { join = function(ctx) connection = ctx.conn end }, { keepalive = keepalive }))
      for _, is_notified in ipairs { false, true } do
        local peer = rpc.peer(server:address(), { timeout = 60, methods = { note = function() got = true end } })
        assert.is_nil((select(2, peer:call "join")))
        if is_notified then
          assert.is_true(connection:notify("note", {}))
          test.till(function() return got end, 60)
        end
        peer:close()
        test.till(function() return connection.closed end, 60)
        assert.equal("ENOTCONN", select(2, connection:notify("note", {})).code)
      end
    end)
  end
end
