-- always, eventually and sometimes, and the tools of directed tests.

local sim = require "lunode.sim"

local world, ticks

before_each(function()
  world, ticks = sim.new(), 0
  world:node("clock", function()
    require("lunode.loop").timer(1, function() ticks = ticks + 1 end, 1)
  end)
end)

local function fails(pattern, fn, ...)
  local ok, err = pcall(fn, world, ...)
  assert.is_false(ok)
  assert.matches(pattern, tostring(err))
end

describe("world:always", function()
  it("stops the run at the event that violates it, with the reason", function()
    world:always("few ticks", function() return ticks ~= 3, "there are three" end)
    fails('always "few ticks" is violated at 3%.%d+ s: there are three', world.run, 10)
    assert.equal(3, ticks)
  end)

  it("takes nil and errors as violations, but not the lack of a result", function()
    world:always("asserts", function() assert.is_true(ticks < 2) end)
    fails("asserts.* at 2%.%d+ s: .*Expected", world.run, 10)
    world = sim.new()
    world:node("a", function() end)
    world:always("nil", function() return nil end)
    fails('"nil" is violated', world.run, 1)
    fails("expected a name and a function", world.always, print)
  end)
end)

describe("a mistake in a spec", function()
  it("shows the contents of a table that a property returns or raises", function()
    world:always("x", function() return ticks == 0, { a = 1 } end)
    fails("s: {a = 1}$", world.run, 2)
    world = sim.new()
    world:node("a", function() end)
    world:always("x", function() error { code = "E" } end)
    fails('s: {code = "E"}$', world.run, 1)
  end)

  it("gets an error that names it", function()
    fails("world:explore: expected a table of options", world.explore, 5)
    fails("world:swarm: expected a table of options", world.swarm, 5)
    fails("world:fault: expected a table with a kind", world.fault, "crash")
    fails("world:at: expected a time and a function", world.at, print, 0.5)
    fails("nodes must be a list", world.fault, { kind = "crash", nodes = { clock = true } })
    fails("nodes must be a list", world.explore, { nodes = world:get "clock" })
    fails("args must be a list", world.node, "b", print, { env = {} })
    fails("no kind 'recv'.* deliver ", world.when, { kind = "recv" }, print)
    fails("malformed Lua pattern", world.when, { text = "[conn" }, print)
    for _, name in ipairs { "explore", "swarm", "fault", "partition", "heal", "crash", "restart" } do
      fails("properties_spec.lua:%d+: call it with a colon", function() world[name] {} end)
    end
  end)

  it("does not include giving one node in place of a list", function()
    for kind, state in pairs { disk_lost = "crashed", crash = "crashed", kill = "ended", pause = "paused" } do
      for _, which in ipairs { "clock", world:get "clock" } do
        world:fault { kind = kind, nodes = which }
        assert.equal(state, world:get("clock").state)
        world:heal()
      end
    end
    assert.matches("clock +boot", world:trace { nodes = "clock", kinds = "boot" })
    assert.equal("kill", world:swarm { nodes = "clock", kinds = "kill" }[1].kind)
  end)
end)

describe("world:eventually", function()
  it("waits for the end of the faults, even if the condition held before", function()
    local last = 0
    for _, fault in ipairs(world:swarm { duration = 20, kinds = { "pause" } }) do
      last = math.max(last, fault.at + fault.duration)
    end
    assert.equal("yes", world:eventually("true", function() return "yes" end))
    assert.is_true(last > 0)
    assert.equal(last, world.now)
  end)

  it("fails after its limit, with the reason", function()
    world:eventually("two ticks", function() return ticks == 2 end, 5)
    fails('eventually "many" did not hold within 5 s after the faults: only 7', world.eventually, "many", function()
      return ticks > 100, "only " .. ticks
    end, 5)
  end)
end)

describe("world:when", function()
  it("acts once, right after the matching event", function()
    local printed, calls = 0, 0
    world:node("a", function()
      require("lunode.loop").timer(1, function()
        printed = printed + 1
        print("round " .. printed)
      end, 1)
    end)
    world:when({ node = "a", kind = "print", text = "round [23]" }, function(record)
      calls = calls + 1
      assert.equal("round 2", record.text)
      assert.equal(2, printed)
    end)
    world:when({ text = "round 4" }, function() world:crash "a" end)
    world:run(10)
    assert.same({ 1, 4 }, { calls, printed })
    fails("unknown option 'nodes'", world.when, { nodes = "a" }, print)
  end)

  it("does not change the run", function()
    local function hash(is_watched)
      local other = sim.new()
      other:node("server", "examples/echo_server.lua", { "127.1.0.1:7000" })
      other:node("client", function() require("lunode.tcp_client").connect("server", 7000, {}):write "hello" end)
      if is_watched then
        other:when({ kind = "fault" }, error)
      end
      other:run(1)
      return other:trace_hash()
    end
    assert.equal(hash(false), hash(true))
  end)
end)

describe("world:hold", function()
  it("keeps TCP data and datagrams of one direction until it is stopped, and delivers them in order", function()
    local got = {}
    world:node("server", function()
      require("lunode.tcp_server").listen("0.0.0.0", 1, { on_read = function(conn, data)
        got.tcp = (got.tcp or "") .. data
        conn:write "!"
      end })
      require("lunode.udp").bind("0.0.0.0", 1, { on_message = function() got.udp = (got.udp or 0) + 1 end })
    end)
    world:node("client", function()
      local conn, n = require("lunode.tcp_client").connect("server", 1, {}), 0
      local socket = require("lunode.udp").bind("0.0.0.0", 0, {})
      require("lunode.loop").timer(1, function()
        n = n + 1
        conn:write(tostring(n))
        socket:send("x", "127.1.0.2", 1)
      end, 1)
    end)
    local held
    world:hold("server", "client")
    world:when({ kind = "send", from = "client", text = '"2"' }, function() held = world:hold("client", "server") end)
    world:run(4.5)
    assert.same({ tcp = "1", udp = 1 }, got)
    fails("already held", world.hold, "client", "server")
    held:stop()
    world:run(0.001)
    assert.same({ tcp = "1234", udp = 4 }, got)
    assert.not_matches("client +<%-", world:trace())
    world:heal()
    world:run(1)
    assert.same({ tcp = "12345", udp = 5 }, got)
    assert.matches("client +<%-", world:trace())
  end)
end)
