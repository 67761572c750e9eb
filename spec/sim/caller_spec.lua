local sim = require "lunode.sim"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local function shout()
  require("lunode.tcp_server").listen("0.0.0.0", 7000, {
    decoder = "line", on_message = function(_, line) return line:upper() end,
  })
end

local function ask(address, text)
  local stream <close> = assert(task.connect(address, { decoder = "line" }))
  stream:send(text)
  return stream:receive()
end

describe("world:call", function()
  sim_it("returns the results of a client that uses the spec's modules", { seeds = 1 }, function(world)
    world:node("server", shout)
    assert.equal("HI", world:call(ask, "server:7000", "hi"))
    assert.same({ 1, nil, 3, n = 3 }, table.pack(world:call(function(...) return ... end, 1, nil, 3)))
  end)

  sim_it("keeps a connection for the next call", { seeds = 1 }, function(world)
    world:node("server", shout)
    local stream = assert(world:call(task.connect, "server:7000"))
    assert.is_true(world:call(stream.write, stream, "hi\n"))
    assert.equal("HI", world:call(function() return stream:read_line() end))
  end)

  it("gives the node its own copy of a module that does I/O, and shares any other", function()
    local dir, path = tmp.dir(), package.path
    tmp.write(dir .. "/napper.lua", 'local task = require "lunode.task" return { nap = function() task.sleep(5) end }')
    tmp.write(dir .. "/tally.lua", "local M = { n = 0 } function M.add() M.n = M.n + 1 end return M")
    package.path = dir .. "/?.lua;" .. path
    finally(function() package.path, package.loaded.napper, package.loaded.tally = path, nil, nil end)
    local napper, tally, world = require "napper", require "tally", sim.new()
    world:call(napper.nap)
    world:call(function() napper.nap() tally.add() end)
    world:call(function(module) module.nap() end, napper)
    assert.near(15, world.now, 0.1)
    assert.equal(1, tally.n)
  end)

  it("raises the client's error", function()
    local world = sim.new()
    assert.matches("^node caller.*broken", select(2, pcall(world.call, world, error, "broken")))
    assert.error_matches(function() sim.new { errors = "record" }:call(error, "broken") end, "has failed")
  end)

  it("fails for an assertion that loop.on_error would hide", function()
    assert.error_matches(function()
      sim.new():call(function()
        require("lunode.loop").on_error(function() end)
        task.spawn(function() assert.equal(1, 2) end)
        task.sleep(1)
      end)
    end, "Expected objects to be equal")
  end)

  it("names a client that does not return", function()
    assert.error_matches(function() sim.new():call(function() task.sleep(100) end) end,
      "the client at .*caller_spec.lua:%d+ did not return within 60 s")
  end)

  it("says why it cannot run", function()
    local world = sim.new()
    assert.error_matches(function() world:call "ask" end, "expected a function, got a string")
    assert.error_matches(function() world:call(function() world:call(print) end) end, "use world:spawn")
    world = sim.new()
    world:node "caller"
    assert.error_matches(function() world:call(print) end, "rename that node")
  end)
end)

describe("world:spawn", function()
  sim_it("runs beside the faults", { seeds = 1 }, function(world)
    world:node("server", shout)
    world:run(0.1)
    world:pause "server"
    local client = world:spawn(ask, "server:7000", "hi")
    world:run(0.5)
    world:resume "server"
    assert.equal("HI", client:join())
  end)

  it("waits for as long as `join` says, and notices the loss of its node", function()
    local world = sim.new()
    world:spawn(task.sleep, 100):join(101)
    local client = world:spawn(task.sleep, 10)
    world:at(world.now + 1, function() world:crash "caller" end)
    assert.error_matches(function() client:join() end, "has gone down")
  end)

  it("refuses a limit of `join` that is negative or infinite", function()
    local client = sim.new():spawn(function() return "done" end)
    for _, seconds in ipairs { -1, math.huge, "1" } do
      assert.error_matches(function() client:join(seconds) end, "expected a finite, non%-negative number")
    end
    assert.equal("done", client:join(1))
  end)

  it("starts the limit of `join` when the faults have ended", function()
    local world = sim.new()
    world:node("server", shout)
    world:swarm { duration = 10, kinds = { "crash" }, intensity = 5 }
    world:spawn(task.sleep, 5):join(1)
    assert.is_true(world.now < 6)
  end)

  it("is no target of a swarm", function()
    local world = sim.new()
    world:node("server", shout)
    local client = world:spawn(task.sleep, 20)
    world:swarm { duration = 10, kinds = { "crash" }, intensity = 5 }
    client:join()
    assert.same({ true, 1 }, { world:get("server").boot > 1, world:get("caller").boot })
  end)

  describe("at the end of a test", function()
    local has_returned
    after_each(function() assert.is_true(has_returned) end)

    sim_it("is joined", { seeds = 1 }, function(world)
      has_returned = false
      world:spawn(function()
        task.sleep(0.2)
        has_returned = true
      end)
      assert.is_false(has_returned)
    end)

    sim_it("runs the faults that the body has only planned", { seeds = 3 }, function(world)
      has_returned = false
      world:node("server", shout)
      world:explore { duration = 1 }
      world:spawn(function()
        for _ = 1, 20 do
          pcall(task.with_timeout, 0.1, ask, "server:7000", "hi")
          task.sleep(0.1)
        end
        has_returned = true
      end)
    end)
  end)
end)

describe("task.connect", function()
  it("takes an address as one string", function()
    local server <close> = assert(task.listen("127.0.0.1", 0, nil, function(client) client:write "hi\n" end))
    local stream <close> = assert(task.connect(("%s:%d"):format(server:sock())))
    assert.equal("hi", stream:read_line())
    assert.error_matches(function() task.connect "localhost" end, 'or "HOST:PORT"; got only "localhost"')
  end)
end)
