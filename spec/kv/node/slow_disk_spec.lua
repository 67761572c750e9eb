-- A key-value node whose disk takes seconds for a sync: what waits for it, and what does not.

local kit = require "spec.kv.sim_kit"

local SEEDS = { seeds = 1, full = 50 }
local SLOW = 6 -- seconds

local function slow_server(world, sync)
  kit.server(world, sync, 1 << 20)
  kit.ask(world, { "SET", "before", "1" })
  world:run(2) -- that is on disk
  world:fault { kind = "disk_latency", nodes = { "server" }, seconds = SLOW }
end

-- A patient client sends a command; in what this returns, `reply` and `at`, when it came, will be set.
local function send_aside(world, ...)
  local words, told = { ... }, {}
  world:node("aside" .. #world.nodes, function()
    kit.connect(function(send)
      send(words, function(reply)
        told.at, told.reply = world.now, reply
      end)
    end, function() end, { host = kit.ADDRESS, port = kit.PORT, patience = 60 })
  end)
  world:run(0.1)
  return told
end

describe("clients that write back to back on a disk whose syncs take 10 ms", function()
  local function writes_per_second(world, count)
    local writes = 0
    kit.server(world, "always", 1 << 20)
    world:run(0.1)
    world:fault { kind = "disk_latency", nodes = { "server" }, seconds = 0.01 }
    for i = 1, count do
      world:node("writer" .. i, function()
        kit.connect(function(send)
          local function write()
            writes = writes + 1
            send({ "INCR", "key" .. i }, write)
          end
          write()
        end, function() end)
      end)
      world:run(0.004) -- so that they begin during different syncs
    end
    writes = 0
    world:run(1)
    return writes
  end

  sim_it("share one sync, instead of taking turns in two groups", SEEDS, function(world)
    assert.is_true(writes_per_second(world, 4) > 4 * 60)
  end)
end)

describe("a disk that takes seconds for a sync", function()
  sim_it("with always: nobody is told of a write before it is on disk, those who read it included", SEEDS,
    function(world)
      slow_server(world, "always")
      local begun = world.now
      local writes, reads = send_aside(world, "SET", "key", "value"), send_aside(world, "GET", "key")
      world:run(SLOW + 1)
      assert.same({ ok = "OK" }, writes.reply)
      assert.equal("value", reads.reply)
      assert.is_true(writes.at - begun > SLOW and reads.at - begun > SLOW)
    end)

  sim_it("with always: what is read when all is on disk waits for nothing", SEEDS, function(world)
    slow_server(world, "always")
    assert.equal("1", send_aside(world, "GET", "before").reply)
  end)

  sim_it("with everysec: writes wait once a sync has taken two seconds, and reads do not", SEEDS, function(world)
    slow_server(world, "everysec")
    assert.same({ ok = "OK" }, send_aside(world, "SET", "key", "1").reply)
    world:run(3.5) -- the sync began after a second at most, and has taken two
    local begun = world.now
    local second = send_aside(world, "SET", "key", "2")
    assert.equal("1", send_aside(world, "GET", "key").reply)
    assert.is_nil(second.at)
    world:run(SLOW)
    assert.same({ ok = "OK" }, second.reply)
    assert.is_true(second.at - begun > 1)
    assert.equal("2", send_aside(world, "GET", "key").reply)
  end)

  -- The transaction waits for the write before it, so it joins the log only while that write's entry is applied.
  sim_it("with everysec: a write that follows a waiting transaction runs once", SEEDS, function(world)
    slow_server(world, "everysec")
    kit.ask(world, { "SET", "key", "1" })
    world:run(3.5)
    local replies = {}
    local function client(name, fn)
      world:node(name, function()
        kit.connect(fn, function() end, { host = kit.ADDRESS, port = kit.PORT, patience = 60 })
      end)
      world:run(0.1)
    end
    client("counter", function(send)
      send({ "INCR", "count" }, function()
        send({ "INCR", "count" }, function(reply) replies.count = reply end)
      end)
    end)
    client("transaction", function(send)
      for _, words in ipairs { { "WATCH", "key" }, { "MULTI" }, { "INCR", "key" } } do
        send(words, function() end)
      end
      send({ "EXEC" }, function(reply) replies.transaction = reply end)
    end)
    world:run(2 * SLOW)
    assert.same({ count = 2, transaction = { 2 } }, replies)
    assert.same({ "2", "2" }, send_aside(world, "MGET", "count", "key").reply)
  end)
end)
