-- Cross-group reads need no log entries, and clients that contend for the same keys all make progress.

local kit = require "spec.kv.groups.kit"
local kv_kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local session = require "spec.kv.sim_session"

local KEYS = { kit.key(1, 3), kit.key(2, 3), kit.key(3, 3) }
local MGET = { "MGET", table.unpack(KEYS) }
local FULL = os.getenv "LUNODE_FULL" == "1"

local function start(world)
  local moving = moves_kit.start(world, { g1 = 1, g2 = 1, g3 = 1 }, { cross_slot = true })
  kv_kit.ask_at(world, moving.places[1], { "MSET", KEYS[1], "0", KEYS[2], "0", KEYS[3], "0" })
  moving:run(2) -- the decision is forgotten
  return moving
end

local function count_entries(moving)
  local count = 0
  for _, name in ipairs(moving.names) do
    count = count + moving.groups[name]:is_up(name .. "-1").cluster.core.log.last
  end
  return count
end

-- Runs clients on all three nodes. Each call must succeed, and each read must see the values of one write.
local function contend(moving, readers, writers, seconds)
  local world, seen = moving.world, { reads = 0, writes = 0, slowest = 0, running = readers + writers }
  world:fault { kind = "disk_latency", nodes = moving.nodes, seconds = 0.01 }
  world:fault { kind = "latency", nodes = moving.nodes, latency = 0.005 }
  world:node("clients", function()
    local loop, redis, task = require "lunode.loop", require "lunode.redis", require "lunode.task"
    local ends = loop.now() + seconds
    for i = 1, readers + writers do
      task.spawn(function()
        local client, kind = redis.connect(("g%d-1:6380"):format(i % 3 + 1), { timeout = 10 }), "reads"
        while loop.now() < ends do
          local began, value = loop.now(), i .. " " .. loop.now()
          if i <= readers then
            local values = assert(client:call(table.unpack(MGET)))
            assert(values[1] == values[2] and values[2] == values[3], "a read saw half of a write")
          else
            kind = assert(client:call("MSET", KEYS[1], value, KEYS[2], value, KEYS[3], value)) and "writes"
          end
          seen[kind], seen.slowest = seen[kind] + 1, math.max(seen.slowest, loop.now() - began)
        end
        client:close()
        seen.running = seen.running - 1
      end)
    end
  end)
  assert(world:run_until(function() return seen.running == 0 end, seconds + 10))
  return seen
end

describe("a read of several groups", function()
  sim_it("writes to no log, however many clients read", { seeds = 1 }, function(world)
    local moving = start(world)
    local client = session.open(world, moving.places[1])
    client:call({ "ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-@dangerous" }, { "AUTH", "app", "pw" })
    local script = { "EVAL_RO", "return redis.call('get', KEYS[1])", "1", KEYS[3] }
    client:call(script) -- its first use stores it in all groups
    local entries = count_entries(moving)
    assert.equal(3, client:call { "EXISTS", table.unpack(KEYS) })
    assert.same({ "0" }, client:call({ "MULTI" }, { "GET", KEYS[2] }, { "EXEC" }))
    assert.same({ 1, "0" }, client:call({ "MULTI" }, { "STRLEN", KEYS[1] }, script, { "EXEC" }))
    assert.is_true(contend(moving, 100, 0, 0.1).slowest < 0.2)
    assert.equal(entries, count_entries(moving))
  end)

  sim_it("has no limit of slots, and shares no large reply with others", { seeds = 1 }, function(world)
    local moving, words, large = start(world), { "EXISTS" }, ("v"):rep(600000)
    for i = 1, 1500 do
      words[i + 1] = "key:" .. i - 1
    end
    assert.same({ 3, { ok = "OK" } }, kv_kit.ask_at(world, moving.places[1], words, { "SET", KEYS[3], large }))
    local clients = {}
    for i = 1, 5 do
      clients[i] = session.open(world, moving.places[1])
      clients[i].commands[1] = MGET
    end
    for _, client in ipairs(clients) do
      assert.is_true(client:reply()[3] == large)
    end
  end)

  sim_it("differs from a write, whose limit of slots comes with the remedy", { seeds = 1 }, function(world)
    local moving, words = start(world), { "DEL" }
    for i = 1, 1500 do
      words[i + 1] = "key:" .. i - 1
    end
    assert.matches("too large.* in batches, .*%-%-cross%-slot no", kv_kit.ask_at(world, moving.places[1], words)[1].err)
  end)

  sim_it("works on full disks", { seeds = 1 }, function(world)
    local moving = start(world)
    local client = session.open(world, moving.places[1])
    world:fault { kind = "disk_enospc", nodes = moving.nodes }
    for _, key in ipairs(KEYS) do
      client:call { "SET", key, "0" } -- uses up the space that the log has reserved
      assert.matches("^MISCONF", client:call({ "SET", key, "1" }).err)
    end
    assert.same({ "0", "0", "0" }, client:call(MGET))
  end)
end)

sim_it("clients that use the same keys through all nodes take turns", { seeds = 1, full = 10 }, function(world)
  local seen = contend(start(world), FULL and 50 or 12, FULL and 50 or 12, FULL and 10 or 2)
  assert.is_true(seen.slowest < 1.2)
  assert.is_true(seen.writes > 40 and seen.reads > 40) -- one client alone writes 30 times in 2 s
end)
