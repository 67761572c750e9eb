-- Blocking pops whose keys are in several groups.

local kit = require "spec.kv.groups.moves_kit"
local resp = require "lunode.resp"
local session = require "spec.kv.sim_session"

local HIGH, LOW = kit.key(10000), kit.key(5) -- in g2 and g1

local function start(world, sizes)
  local moving = kit.start(world, sizes or { g1 = 1, g2 = 1 }, { cross_slot = true })
  local function open(index)
    local place = moving.places[index]
    return session.open(world, { host = place.host, port = place.port, patience = 20 })
  end
  return moving, open(1), open(2), open
end

local function block(world, client, words)
  client:send(words)
  world:run(0.1)
  assert.equal(#client.commands - 1, #client.replies)
end

describe("a blocking pop over several groups", function()
  sim_it("takes from the first key that has elements, and has Redis's errors", { seeds = 1 }, function(world)
    local _, client = start(world)
    client:call({ "RPUSH", LOW, "a", "b", "c" }, { "RPUSH", HIGH, "h" })
    assert.same({ HIGH, "h" }, client:call { "BLPOP", HIGH, LOW, "0" })
    assert.same({ LOW, "c" }, client:call { "BRPOP", HIGH, LOW, "0.001" })
    assert.same({ LOW, { "a", "b" } }, client:call { "BLMPOP", "0", "2", HIGH, LOW, "LEFT", "COUNT", "5" })
    assert.equal(resp.null, client:call { "BLPOP", HIGH, LOW, "0.05" })
    client:call { "ZADD", LOW, "1", "a", "2", "b", "3", "c" }
    assert.matches("^WRONGTYPE", client:call({ "BLPOP", HIGH, LOW, "0" }).err)
    assert.same({ LOW, "a", "1" }, client:call { "BZPOPMIN", HIGH, LOW, "0" })
    assert.same({ LOW, { { "c", "3" } } }, client:call { "BZMPOP", "0", "2", HIGH, LOW, "MAX" })
    assert.matches("timeout is negative", client:call({ "BLPOP", HIGH, LOW, "-1" }).err)
    assert.matches("syntax error", client:call({ "BLMPOP", "0", "2", HIGH, LOW, "UP" }).err)
  end)

  sim_it("serves clients at once and in order, and then runs their next command", { seeds = 1 }, function(world)
    local _, first, pusher, open = start(world)
    local second = open(1)
    for _, key in ipairs { HIGH, LOW } do
      block(world, first, { "BLPOP", HIGH, LOW, "0" })
      block(world, second, { "BLPOP", HIGH, LOW, "0" })
      second:send { "EXISTS", key }
      local began = world.now
      pusher:call { "RPUSH", key, "1", "2" }
      assert.same({ { key, "1" }, 0 }, { first:reply(), second:reply() })
      assert.same({ key, "2" }, second.replies[#second.replies - 1])
      assert.is_true(world.now < began + 0.1)
    end
  end)

  sim_it("costs one logged pop and a few probes for each job, however many clients wait", { seeds = 1 }, function(world)
    local moving, _, pusher, open = start(world)
    local counts, workers = { exec = 0, probe = 0 }, {}
    for i = 1, 4 do
      workers[i] = open(1)
      block(world, workers[i], { "BRPOP", HIGH, LOW, "0" })
    end
    for _, name in ipairs { "g1", "g2" } do
      local log = moving.groups[name]:is_up(name .. "-1").writes
      local submit = log.submit
      function log:submit(request)
        counts[request.entry.name] = (counts[request.entry.name] or 0) + 1
        submit(self, request)
      end
    end
    for i = 1, 4 do
      local key = i % 2 == 0 and HIGH or LOW
      pusher:call { "LPUSH", key, "job" }
      assert.same({ key, "job" }, workers[i]:reply())
      workers[i]:send { "BRPOP", HIGH, LOW, "0" }
    end
    assert.equal(4, counts.exec)
    assert.is_true(counts.probe <= 8) -- one poll may fall into this time
  end)

  sim_it("finds an element before its timeout although the notification is lost", { seeds = 1 }, function(world)
    local moving, first, pusher, open = start(world)
    local second = open(1)
    second:call { "PING" }
    block(world, first, { "BLPOP", HIGH, LOW, "0" })
    moving.groups.g1:is_up("g1-1").router.crossing.pops.wake = function() end
    pusher:call { "RPUSH", HIGH, "a", "b" }
    assert.equal(HIGH, second:call({ "BLPOP", HIGH, LOW, "0.001" })[1])
    assert.equal(HIGH, first:reply()[1])
  end)

  sim_it("is served although an earlier client waits for another type", { seeds = 1 }, function(world)
    local _, first, pusher, open = start(world)
    local second = open(1)
    block(world, first, { "BZPOPMIN", HIGH, LOW, "0" })
    block(world, second, { "BLPOP", HIGH, LOW, "0.5" })
    pusher:call { "RPUSH", HIGH, "a" }
    assert.same({ HIGH, "a" }, second:reply())
    pusher:call { "ZADD", HIGH, "1", "b" }
    assert.same({ HIGH, "b", "1" }, first:reply())
  end)

  sim_it("keeps waiting through a move and a failover, until CLIENT UNBLOCK", { seeds = 1 }, function(world)
    local moving, client, _, open = start(world, { g1 = 1, g2 = 3 })
    local other = open(1)
    block(world, client, { "BLPOP", HIGH, LOW, "0" })
    moving:move(5, 5, "g1", "g2")
    moving:wait()
    world:crash(moving.groups.g2:leader())
    moving:run(5)
    other:call { "RPUSH", LOW, "a" }
    assert.same({ LOW, "a" }, client:reply())
    local id = tostring(client:call { "CLIENT", "ID" })
    block(world, client, { "BLPOP", HIGH, LOW, "0" })
    assert.equal(1, other:call { "CLIENT", "UNBLOCK", id })
    assert.equal(resp.null, client:reply())
  end)

  sim_it("puts back what it has popped for a client that has left", { seeds = 1 }, function(world)
    local _, _, other, open = start(world)
    local killer = open(1)
    for _, case in ipairs {
      { { "RPUSH", HIGH, "a", "b", "c" }, { "BLMPOP", "0", "2", HIGH, LOW, "RIGHT", "COUNT", "2" },
        { "LRANGE", HIGH, "0", "-1" } },
      { { "ZADD", HIGH, "1.5", "a" }, { "BZPOPMAX", HIGH, LOW, "0" }, { "ZRANGE", HIGH, "0", "-1", "WITHSCORES" } },
    } do
      local client, before = open(1), other:call({ "DEL", HIGH }, case[1], case[3])
      local id = tostring(client:call { "CLIENT", "ID" })
      world:fault { kind = "disk_latency", nodes = { "g2-1" }, seconds = 0.1, duration = 0.1 }
      client:send(case[2])
      assert.equal(1, killer:call { "CLIENT", "KILL", "ID", id })
      world:run(0.5)
      assert.same(before, other:call(case[3]))
    end
    assert.matches("cmdstat_bzpopmax:calls=1", other:call { "INFO", "commandstats" })
  end)
end)
