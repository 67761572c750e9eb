-- Transactions over several groups, in simulated ones: as a single node would do them, whatever fails.

local bugs = require "spec.kv.groups.transactions.bugs"
local kit = require "spec.kv.groups.kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local kv_kit = require "spec.kv.sim_kit"
local msgpack = require "lunode.msgpack"
local mutation = require "spec.support.mutation"
local resp = require "lunode.resp"
local slot = require "lunode.slot"
local worlds = require "spec.kv.groups.transactions.worlds"

local OK, QUEUED = { ok = "OK" }, { ok = "QUEUED" }

-- Nodes have a command that puts an entry of their own into the log.
local function add_entries()
  local blocking = require "lunode.kv.path.blocking"
  require("lunode.kv").command("ENTRY", { arity = -2, variadic = true, run = function(ctx, args)
    local reply, finish = blocking.wait_for_end(ctx.session)
    ctx.node.writes:submit_and_tell(args[1], table.move(args, 2, #args, 1, {}), finish)
    return reply
  end })
end

describe("a transaction over several groups", function()
  sim_it("has the replies of one on a single node", { seeds = 1 }, function(world)
    local groups = kit.groups(world, { g1 = 3, g2 = 1, g3 = 1 }, { cross_slot = true })
    kit.wait(world, groups)
    local a, b, c, other = kit.key(1, 3), kit.key(2, 3), kit.key(3, 3), kit.key(1, 3, 1)
    for _, name in ipairs { "g1", "g2", "g3" } do
      local place = groups[name].places[1]
      local function ask(...)
        return kv_kit.ask_at(world, place, ...)
      end
      ask { "FLUSHALL" }
      assert.same({ OK, QUEUED, QUEUED, QUEUED, QUEUED, QUEUED, QUEUED,
        { OK, 1, 1, { err = "WRONGTYPE Operation against a key holding the wrong kind of value" }, { ok = "PONG" },
          { "1", "1", resp.null, "1" } } },
        ask({ "MULTI" }, { "SET", a, "1" }, { "INCR", b }, { "RPUSH", c, "x" }, { "INCR", c }, { "PING" },
          { "MGET", a, b, other, b }, { "EXEC" }))
      assert.same({ OK, { "2", "3", "4" }, 0, 1, { "2", "3", "4", resp.null } }, ask({ "MSET", a, "2", b, "3", c, "4" },
        { "MGET", a, b, c }, { "MSETNX", other, "x", c, "y" }, { "MSETNX", other, "x", "new", "y" },
        { "MGET", a, b, c, "none" }))
      assert.same({ 4, 3 }, ask({ "EXISTS", a, b, other, "new" }, { "DEL", a, b, other, "none" }))
    end
  end)

  sim_it("is done at one moment, while slots move", { seeds = 1, full = 50 }, function(world)
    local told = worlds.run(world, { g1 = 1, g2 = 1, g3 = 1 })
    local succeeded = 0
    for _, name in ipairs { "ann", "bob", "cleo", "dan" } do
      assert.is_true(told[name].unknown == 0 and told[name].refused < 5) -- others may have been quicker all the time
      succeeded = succeeded + told[name].ok
    end
    assert.is_true(succeeded > 100) -- one client may draw many writes whose conditions do not hold
  end)

  sim_it("is done at one moment, or not at all, where everything fails", { seeds = 1, full = 300 }, function(world)
    worlds.run(world, { g1 = 3, g2 = 3 }, worlds.FAULTS.ALL)
  end)

  sim_it("is done in all groups where the one that has decided dies at once", { seeds = 1, full = 50 }, function(world)
    worlds.unheard(world, { g1 = 1, g2 = 1 })
  end)

  sim_it("is ended by the groups where its coordinator is silent, by what they have in their logs", { seeds = 1 },
    function(world)
      local groups = kit.groups(world, { g1 = 1, g2 = 1 }, { prepare = add_entries })
      kit.wait(world, groups)
      local first, second = kit.key(1, 2), kit.key(2, 2)
      local home, other = groups.g1.places[1], groups.g2.places[1]
      local function id(number)
        return (">I8I8"):pack(7, number)
      end
      local function part(key, value)
        local conditions = { (">I2"):pack(slot.of(key)), "", {}, {}, false }
        return msgpack.encode(conditions), msgpack.encode { "3", "SET", key, value }
      end
      local function entry(place, ...)
        return kv_kit.ask_at(world, place, { "ENTRY", ... })[1].ok
      end

      assert.equal("LOCKED", entry(other, "part_lock", id(2), "g1", part(second, "lost")))
      assert.same({ resp.null }, kv_kit.ask_at(world, other, { "GET", second })) -- it has waited for that
      assert.equal("REFUSED", entry(home, "part_decide", id(2), "\2g2", part(first, "lost")))
      assert.equal("REFUSED", entry(home, "part_decide", id(1), "\2g2", part(first, "lost")))

      local clever = kit.redirecting(other) -- a client that knows Redis Cluster
      assert.equal("LOCKED", entry(other, "part_lock", id(4), "g1", part(second, "lost")))
      assert.same({ OK, OK, QUEUED, QUEUED, { resp.null, 1 } }, kv_kit.ask_at(world, clever, { "WATCH", second },
        { "MULTI" }, { "GET", second }, { "APPEND", second, "x" }, { "EXEC" }))

      assert.equal("LOCKED", entry(other, "part_lock", id(5), "g1", part(second, "kept")))
      entry(home, "part_decide", id(5), "\2g2", part(first, "kept"))
      assert.same({ "kept", "kept" }, kv_kit.ask_at(world, home, { "GET", first }, { "GET", second }))
      world:run(10)
      for _, name in ipairs { "g1", "g2" } do
        local parts = groups[name]:is_up(name .. "-1").groups.parts
        assert.same({ {}, {} }, { parts.locked, parts.decided })
      end
    end)

  sim_it("does not keep slots from moving, however many there are", { seeds = 1 }, function(world)
    local moving, told = moves_kit.start(world, { g1 = 1, g2 = 1, g3 = 1 }, { cross_slot = true }), { count = 0 }
    world:fault { kind = "disk_latency", nodes = moving.nodes, seconds = 0.01 }
    world:node("clients", function()
      local redis, task = require "lunode.redis", require "lunode.task"
      for i = 1, 20 do
        task.spawn(function()
          local client = redis.connect(("g%d-1:6380"):format(i % 3 + 1), { timeout = 10 })
          while not told.ends do
            assert(client:call("MSET", kit.key(1, 3, i), i, kit.key(2, 3, i), i, kit.key(3, 3, i), i))
            told.count = told.count + 1
          end
          client:close()
        end)
      end
    end)
    moving:run(0.5)
    moving:move(5461, 10922, "g2", "g3")
    moving:wait(10)
    local count, deadline = told.count, world.now + 2
    repeat
      moving:run(0.25)
    until told.count > count + 100 or world.now >= deadline
    told.ends = true
    assert.is_true(told.count > count + 100)
    moving:run(2)
    moving:agree()
  end)
end)

mutation.describe("the transaction simulations detect the injected bug:", bugs)
