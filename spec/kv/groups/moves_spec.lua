-- Slots that move from group to group while clients write: nothing is lost, nothing is served twice.

local groups_kit = require "spec.kv.groups.kit"
local bugs = require "spec.kv.groups.moves_bugs"
local kit = require "spec.kv.groups.moves_kit"
local kv_kit = require "spec.kv.sim_kit"
local mutation = require "spec.support.mutation"
local tier = require "spec.support.tier"
local worlds = require "spec.kv.groups.moves_worlds"

local sim_it = tier.directed(sim_it)

local function large(name, key)
  local words = { name, key }
  for i = 1, 300 do
    words[#words + 1] = "member" .. i
  end
  return words
end

describe("slots that move to another group", function()
  sim_it("arrive with all that is in them", { seeds = 1 }, function(world)
    local moving = kit.start(world, { g1 = 3, g2 = 3 })
    local key = function(name)
      return kit.key(5, name)
    end
    local first, second = moving.groups.g1.places[1], moving.groups.g2.places[1]
    kv_kit.ask_at(world, first, { "SET", key "text", "v" }, { "SET", key "short", "v", "PX", "3000" },
      { "SET", key "long", "v", "EXAT", "4102444800" }, { "SET", kit.key(100), "stays" }, large("SADD", key "set"),
      large("RPUSH", key "list"), { "HSET", key "hash", "f", "v" }, { "ZADD", key "zset", "1", "m" },
      { "XADD", key "stream", "1-1", "f", "v" }, { "XGROUP", "CREATE", key "stream", "workers", "0" })
    moving:move(0, 20, "g1", "g2")
    moving:wait()
    assert.same({ "v", "v", 4102444800, 300, "member300", "v", "1", 1, 9 }, kv_kit.ask_at(world, second,
      { "GET", key "text" }, { "GET", key "short" }, { "EXPIRETIME", key "long" }, { "SCARD", key "set" },
      { "LINDEX", key "list", "-1" }, { "HGET", key "hash", "f" }, { "ZSCORE", key "zset", "m" },
      { "XLEN", key "stream" }, { "DBSIZE" }))
    local leader = groups_kit.redirecting { host = moving.groups.g1:leader(), patience = 5 }
    local replies = kv_kit.ask_at(world, leader, { "GET", key "text" }, { "GET", kit.key(100) }, { "DBSIZE" })
    assert.matches("^MOVED 5 g2", replies[1].err)
    assert.same({ "stays", 1 }, { replies[2], replies[3] })
    moving:run(4)
    assert.same({ 8 }, kv_kit.ask_at(world, second, { "DBSIZE" })) -- what expires does so there
    moving:agree()
  end)

  sim_it("take along who waits for their keys, and tell it to those who know Redis Cluster", { seeds = 1 },
    function(world)
      local moving, told, key = kit.start(world, { g1 = 3, g2 = 1, g3 = 1 }), {}, kit.key(5)
      local list, stream = key .. "list", key .. "stream"
      local waiting = { { moving.groups.g1:leader() .. ":16380", "BLPOP", list, 0 } }
      for i, node in ipairs { "g1-1:6380", "g1-2:6380", "g2-1:6380", "g3-1:6380" } do
        waiting[1 + i] = { node, "XREAD", "BLOCK", 0, "STREAMS", stream, "$" }
        waiting[5 + i] = { node, "BLMPOP", 60, 2, list, key .. "other", "LEFT" }
        waiting[9 + i] = { node, "BZPOPMIN", key .. "none", 9 }
      end
      kv_kit.ask_at(world, moving.groups.g1.places[1], { "XADD", stream, "1-1", "f", "before" })
      world:node("clients", function()
        local loop, redis, task = require "lunode.loop", require "lunode.redis", require "lunode.task"
        for i, words in ipairs(waiting) do
          task.spawn(function()
            local client = redis.connect(words[1], { timeout = 60 })
            local reply, err = client:call(table.unpack(words, 2))
            told[i] = { reply = reply or err, at = loop.now() }
          end)
        end
      end)
      moving:run(1)
      local started = world.now
      moving:move(0, 20, "g1", "g2")
      moving:wait()
      moving:run(1)
      assert.matches("^MOVED 5 g2", told[1].reply)
      assert.is_nil(told[2])
      kv_kit.ask_at(world, moving.groups.g3.places[1], { "XADD", stream, "2-1", "f", "behind" },
        { "RPUSH", list, "a", "b", "c", "d" })
      moving:run(1)
      local elements = {}
      for i = 2, 5 do
        assert.same({ [stream] = { { "2-1", { "f", "behind" } } } }, told[i].reply)
        elements[i - 1] = told[i + 4].reply[2][1]
      end
      table.sort(elements)
      assert.same({ "a", "b", "c", "d" }, elements)
      moving:run(10)
      for i = 10, 13 do -- nine seconds, wherever they were spent
        assert.is_true(told[i].at > started + 7 and told[i].at < started + 9, told[i].at - started)
      end
    end)

  sim_it("hand out each element of a queue once, while they move to and fro", { seeds = 1, full = 100 },
    function(world)
      local moving = kit.start(world, { g1 = 1, g2 = 1, g3 = 1 })
      local list, got, errors, pushed, stops = kit.key(5, "list"), {}, {}, 0, false
      world:node("clients", function()
        local redis, task = require "lunode.redis", require "lunode.task"
        for _, node in ipairs(moving.nodes) do
          for _ = 1, 2 do
            task.spawn(function()
              local client = redis.connect(node .. ":6380", { timeout = 60 })
              while true do
                local reply, err = client:blpop(list, 1)
                errors[#errors + 1] = err
                got[#got + 1] = reply and reply[2]
              end
            end)
          end
          task.spawn(function()
            local client = redis.connect(node .. ":6380", { timeout = 60 })
            while not stops do
              pushed = pushed + 1
              local _, err = client:rpush(list, pushed)
              errors[#errors + 1] = err
              task.sleep(0.02)
            end
          end)
        end
      end)
      for i = 0, 5 do
        local names = { "g1", "g2", "g3" }
        moving:move(0, 20, names[i % 3 + 1], names[(i + 1) % 3 + 1])
        moving:wait()
      end
      stops = true
      moving:run(1)
      assert.same({}, errors)
      assert.equal(pushed, #got)
      table.sort(got, function(a, b)
        return math.tointeger(a) < math.tointeger(b)
      end)
      for i, element in ipairs(got) do
        assert.equal(tostring(i), element)
      end
    end)

  sim_it("take along who waits at a member that hears of it by a snapshot", { seeds = 1 }, function(world)
    local moving, told = kit.start(world, { g1 = 3, g2 = 1 }, { log_keep = 1000, segment = 4096 }), {}
    local leader, list = moving.groups.g1:leader(), kit.key(5, "list")
    local late = leader == "g1-1" and "g1-2" or "g1-1"
    world:node("client", function()
      require("lunode.task").spawn(function()
        told.element = require("lunode.redis").connect(late .. ":6380", { timeout = 60 }):blpop(list, 0)
      end)
    end)
    moving:run(1)
    world:fault { kind = "pause", nodes = { late }, duration = 5 }
    moving:move(0, 20, "g1", "g2")
    for _ = 1, 10 do
      kv_kit.ask_at(world, { host = leader, port = 6380, patience = 5 }, { "SET", kit.key(100), ("v"):rep(4000) })
      moving:run(0.5)
    end
    moving:run(2)
    assert.equal(1, moving.groups.g1.states[late].replaced)
    kv_kit.ask_at(world, moving.groups.g2.places[1], { "RPUSH", list, "job" })
    moving:run(1)
    assert.same({ list, "job" }, told.element)
  end)

  sim_it("leave nobody who listens to their shard channels without word", { seeds = 1 }, function(world)
    local moving, heard, channel = kit.start(world, { g1 = 1, g2 = 1, g3 = 1 }), {}, kit.key(5)
    local listeners = { "g1-1:6380", "g2-1:6380", "g3-1:6380", "g1-1:16380" }
    world:node("clients", function()
      local resp, tcp_client = require "lunode.resp", require "lunode.tcp_client"
      for i, address in ipairs(listeners) do
        local host, port = address:match "(.*):(.*)"
        heard[i] = ""
        tcp_client.connect(host, math.tointeger(port), {
          on_connect = function(conn)
            conn:write(resp.command("SSUBSCRIBE", channel))
          end,
          on_read = function(_, data)
            heard[i] = heard[i] .. data
          end,
        })
      end
    end)
    local function publish(message)
      kv_kit.ask_at(world, moving.groups.g3.places[1], { "SPUBLISH", channel, message })
      moving:run(0.5)
    end
    moving:run(1)
    publish "first"
    for _, way in ipairs { { "g1", "g2" }, { "g2", "g3" }, { "g3", "g1" } } do
      moving:move(0, 20, table.unpack(way))
      moving:wait()
      moving:run(1.5)
      publish("now at " .. way[2])
    end
    for i in ipairs(listeners) do
      local text = heard[i]:gsub("[*$:]%d+\r\n", ""):gsub(channel:gsub("%p", "%%%0") .. "\r\n", ""):gsub("\r\n", " ")
      assert.equal(i < 4 and "ssubscribe smessage first smessage now at g2 smessage now at g3 smessage now at g1 "
        or "ssubscribe smessage first sunsubscribe ", text)
    end
  end)

  sim_it("are told to clients that have their keys in a cache", { seeds = 1 }, function(world)
    local moving, told = kit.start(world, { g1 = 1, g2 = 1 }), { text = "" }
    world:node("client", function()
      local resp = require "lunode.resp"
      require("lunode.tcp_client").connect("g1-1", 6380, {
        on_connect = function(connection)
          connection:write(resp.command("HELLO", "3") .. resp.command("CLIENT", "TRACKING", "ON")
            .. resp.command("MGET", kit.key(5, "a"), kit.key(5, "b")) .. resp.command("GET", kit.key(100)))
        end,
        on_read = function(_, bytes)
          told.text = told.text .. bytes
        end,
      })
    end)
    moving:run(1)
    told.text = ""
    moving:move(0, 20, "g1", "g2")
    moving:wait()
    moving:run(1)
    for key, is_told in pairs { [kit.key(5, "a")] = true, [kit.key(5, "b")] = true, [kit.key(100)] = false } do
      assert.equal(is_told, told.text:find(key, 1, true) ~= nil)
    end
  end)

  sim_it("take elements along that RENAME once left in another slot", { seeds = 1 }, function(world)
    local function rename_as_before()
      local kv, resp = require "lunode.kv.command", require "lunode.resp"
      kv.command("RENAME_APART", { arity = 3, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx, key, new)
        local db, row, value = ctx.db, ctx.db:find(key)
        db.groups = nil -- as on a node that is in no group
        db:move(row, value, (db:find(new)))
        db.groups = ctx.node.groups
        db:put_own("\xFFat home", nil)
        return resp.OK
      end })
    end
    local moving = kit.start(world, { g1 = 3, g2 = 1 }, { prepare = rename_as_before })
    local first, second = moving.groups.g1.places[1], moving.groups.g2.places[1]
    kv_kit.ask_at(world, first, large("SADD", kit.key(100, "set")),
      { "RENAME_APART", kit.key(100, "set"), kit.key(5, "set") })
    moving:move(5, 5, "g1", "g2")
    moving:wait()
    local replies = kv_kit.ask_at(world, second, { "SMEMBERS", kit.key(5, "set") })
    assert.equal(300, #replies[1])
    moving:agree()
  end)

  sim_it("leave no word behind of when their keys expire", { seeds = 1 }, function(world)
    local moving, commands = kit.start(world, { g1 = 1, g2 = 1 }), {}
    for i = 1, 1200 do
      commands[i] = { "SET", kit.key(5, i), "v", "EX", tostring(100000 + i) }
    end
    commands[#commands + 1] = { "SET", kit.key(100), "stays", "EX", "100000" }
    kv_kit.ask_at(world, moving.groups.g1.places[1], table.unpack(commands))
    moving:move(5, 5, "g1", "g2")
    moving:wait()
    moving:run(2)
    local function count(name)
      return #moving.groups[name]:is_up(name .. "-1").db.store:collect("\xF0", "\xF1") // 2
    end
    assert.same({ 1, 1200 }, { count "g1", count "g2" })
    moving:agree()
  end)

  sim_it("take values along that take many pieces, and go at the speed that the map says", { seeds = 1 },
    function(world)
      local moving = kit.start(world, { g1 = 1, g2 = 1 })
      local value = ("0123456789"):rep(2000)
      kv_kit.ask_at(world, moving.groups.g1.places[1], { "SET", kit.key(5), value })
      moving.map.rate = 5000 -- bytes a second
      local started = world.now
      moving:move(5, 5, "g1", "g2")
      moving:wait()
      assert.is_true(world.now - started > 3)
      assert.same({ value }, kv_kit.ask_at(world, moving.groups.g2.places[1], { "GET", kit.key(5) }))
    end)

  sim_it("take what clients write meanwhile along", { seeds = 1, full = 50 }, function(world)
    local _, told = worlds.linearizable(world, { g1 = 1, g2 = 1 })
    assert.equal(0, told.ann.unknown + told.bob.unknown + told.cleo.unknown)
  end)

  sim_it("have one owner where their old group does not hear what became of them", { seeds = 1, full = 100 },
    function(world)
      worlds.unheard(world, { g1 = 1, g2 = 1 })
    end)

  sim_it("have one owner where the new group's leader is cut off while it takes them", { seeds = 1, full = 50 },
    function(world)
      local moving = kit.start(world, { g1 = 1, g2 = 3 })
      local leader, followers = moving.groups.g2:leader(), {}
      for _, name in ipairs(moving.groups.g2.names) do
        followers[#followers + 1] = name ~= leader and name or nil
      end
      moving:move(0, 20, "g1", "g2")
      moving:wait_for_state("g1", 0, "leaving")
      world:fault { kind = "disk_stall", nodes = followers, duration = 9 }
      moving:run(3) -- by now the old group asks what became of them, and the entry that takes them is not committed
      world:fault { kind = "split", groups = { { leader }, followers }, duration = 10 }
      moving:run(15) -- which raises where a slot has two owners
      moving:wait()
    end)

  sim_it("have one owner where a new leader begins before it has applied what the old one began",
    { seeds = 1, full = 50 }, function(world)
      local moving = kit.start(world, { g1 = 1, g2 = 3 })
      local leader = moving.groups.g2:leader()
      world:fault { kind = "disk_latency", nodes = moving.groups.g2.names, seconds = 0.1 }
      moving:move(0, 500, "g1", "g2")
      moving:wait_for_state("g2", 0, "here")
      world:run(0.02) -- the followers have the entry that begins the next part, a larger one
      world:fault { kind = "kill", nodes = { leader }, duration = 5 }
      moving:wait()
    end)

  sim_it("keep to the map's speed where each part of them is small", { seeds = 1 }, function(world)
    local moving, commands = kit.start(world, { g1 = 1, g2 = 1 }), {}
    for i = 1, 8 do
      commands[i] = { "SET", kit.key(1000 * i), ("v"):rep(600) }
    end
    kv_kit.ask_at(world, moving.groups.g1.places[1], table.unpack(commands))
    moving.map.rate = 600
    local started = world.now
    moving:move(0, 8191, "g1", "g2")
    moving:wait()
    assert.is_true(world.now - started > 6)
  end)

  sim_it("take along which commands were done ONCE", { seeds = 1 }, function(world)
    local moving, key = kit.start(world, { g1 = 1, g2 = 1, g3 = 1 }), kit.key(5)
    local function once(name, id)
      return kv_kit.ask_at(world, moving.groups[name].places[1], { "ONCE", id, "INCR", key })[1]
    end
    kv_kit.ask_at(world, moving.groups.g1.places[1], { "SET", kit.key(6), ("v"):rep(10000) })
    assert.equal(1, once("g3", "before"))
    moving.map.rate = 5000
    moving:move(0, 20, "g1", "g2")
    moving:run(1)
    assert.equal(2, once("g1", "meanwhile"))
    moving:wait()
    for _, name in ipairs(moving.names) do
      assert.same({ 1, 2 }, { once(name, "before"), once(name, "meanwhile") })
    end
    world:fault { kind = "clock_jump", nodes = moving.nodes, seconds = 1000 }
    moving:run(11)
    assert.equal(3, once("g2", "before")) -- it is forgotten there in time, too
  end)

  sim_it("stay in one piece where everything fails", { seeds = 1, full = 300 }, function(world)
    worlds.linearizable(world, { g1 = 3, g2 = 3 }, worlds.ALL)
  end)

  sim_it("move among three groups", { seeds = 1, full = 200 }, function(world)
    local others = os.getenv "LUNODE_FULL" == "1" and 3 or 1
    worlds.linearizable(world, { g1 = 3, g2 = others, g3 = others }, worlds.ALL)
  end)
end)

mutation.describe("the slot migration simulations detect the injected bug:", bugs)

describe("a member that gets SIGTERM during a move", function()
  -- The entry, its group, and the seconds until it is synced. The last case outlasts the grace period.
  local CASES = {
    { "arrive", "g2", 0.5 }, { "rows", "g2", 0.5 }, { "leave", "g1", 0.5 }, { "take", "g2", 0.5 },
    { "gone", "g1", 0.5 }, { "told", "g2", 0.5 }, { "rows", "g2", 6 },
  }

  for _, case in ipairs(CASES) do
    local step, seconds = case[1], case[3]
    sim_it(("exits cleanly while the entry %s takes %g s"):format(step, seconds), { seeds = 1, full = 4 },
      function(world)
        local size = world.seed % 2 == 1 and 1 or 3
        local moving = kit.start(world, { g1 = size, g2 = size })
        local group, key = moving.groups[case[2]], kit.key(5)
        for _ = 1, 10 do -- more pieces than may be in flight
          kv_kit.ask_at(world, moving.groups.g1.places[1], large("RPUSH", key))
        end
        local name = group:leader()
        local node, is_signalled = group:is_up(name), false
        local log = node.groups.log
        function node.groups.log(groups, entry, ...)
          if entry == step and not is_signalled then
            is_signalled = true
            world:fault { kind = "disk_stall", nodes = group.names, duration = seconds }
            world:at(world.now + 0.01, function()
              assert.is_true(node:is_waiting())
              world:get(name):signal "TERM"
            end)
          end
          return log(groups, entry, ...)
        end
        moving:move(0, 20, "g1", "g2")
        assert.is_truthy(world:run_until(function() return world:get(name).state ~= "up" end, 30))
        assert.same({ true, true }, { node.closed, not node.failed })
        assert.is_nil(world:get(name):output():find "traceback")
        moving:heal()
        moving:wait()
        moving:run(1) -- the old group deletes its rows
        assert.same({ 3000 }, kv_kit.ask_at(world, moving.groups.g2.places[1], { "LLEN", key }))
        moving:agree()
      end)
  end
end)
