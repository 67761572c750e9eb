-- What a node passes on for clients that know no cluster, while slots move or are locked.

local kit = require "spec.kv.groups.moves_kit"
local kv_kit = require "spec.kv.sim_kit"
local session = require "spec.kv.sim_session"

-- Counts every few milliseconds, and waits for no reply: the n-th one has to be n.
local function count(place, key, seen)
  local loop, sent = require "lunode.loop", 0
  kv_kit.connect(function(send)
    loop.timer(0, function()
      sent = sent + 1
      local own = sent
      send({ "INCR", key }, function(reply)
        assert(reply == own, ("command %d has the reply %s"):format(own, type(reply) == "table" and reply.err or reply))
        seen[place.host] = own
      end)
    end, 0.005)
  end, function() end, place)
end

local function start_counting(moving)
  local world, seen = moving.world, {}
  world:fault { kind = "latency", nodes = moving.nodes, latency = 0.01 }
  for _, place in ipairs(moving.places) do
    world:node("at-" .. place.host, count, { place, kit.key(5, place.host), seen })
  end
  return function()
    for _, place in ipairs(moving.places) do
      assert.is_true(seen[place.host] > 100)
    end
  end
end

describe("a node that passes commands on", function()
  for _, cross_slot in ipairs { false, true } do
    sim_it(("finds the keys of one command on both sides of a move (cross_slot = %s)"):format(cross_slot),
      { seeds = 1 }, function(world)
        local moving = kit.start(world, { g1 = 1, g2 = 1, g3 = 1 }, { cross_slot = cross_slot })
        local moved, waiting = kit.key(5), kit.key(100)
        kv_kit.ask_at(world, moving.places[1], { "SET", kit.key(100, "large"), ("v"):rep(50000) })
        moving.map.rate = 1000
        moving:move(0, 100, "g1", "g2")
        moving:run(1)
        for _, place in ipairs(moving.places) do
          assert.same({ { ok = "OK" }, { "a", "b" }, 2 }, kv_kit.ask_at(world, place,
            { "MSET", moved, "a", waiting, "b" }, { "MGET", moved, waiting }, { "DEL", moved, waiting }))
        end
      end)

    sim_it(("lets no transaction change the connection that its clients share (cross_slot = %s)"):format(cross_slot),
      { seeds = 1 }, function(world)
        local place, key = kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = cross_slot }).places[2], kit.key(5)
        local function run(words)
          return kv_kit.ask_at(world, place, { "MULTI" }, { "INCR", key }, words, { "EXEC" }, { "CLIENT", "GETNAME" })
        end
        assert.same({ 1, { ok = "PONG" } }, run({ "PING" })[4])
        run { "SUBSCRIBE", "news" }
        assert.same({ 1 }, kv_kit.ask_at(world, place, { "EXISTS", key }))
        local replies = run { "CLIENT", "SETNAME", "ann" }
        if cross_slot then
          assert.equal("ann", replies[5])
        else
          assert.matches("^ERR CLIENT SETNAME applies to the connection", replies[4].err)
        end
      end)
  end

  for groups, sizes in ipairs { { g1 = 1 }, { g1 = 1, g2 = 1 } } do
    sim_it(("sorts by keys of other slots only if one group has all slots (%d)"):format(groups), { seeds = 1 },
      function(world)
        local client = session.open(world, kit.start(world, sizes).places[1])
        client:call({ "RPUSH", "ids", "1", "2" }, { "MSET", "w1", "9", "w2", "8", "{ids}w1", "7", "{ids}w2", "6" })
        assert.same({ "6", "7" }, client:call { "SORT", "ids", "BY", "{ids}w*", "GET", "{ids}w*" })
        for _, words in ipairs {
          { "SORT", "ids", "BY", "w*" }, { "SORT_RO", "ids", "DESC", "GET", "w*" },
          { "EVAL", "return redis.call('sort', KEYS[1], 'by', 'w*')", "1", "ids" },
        } do
          local reply = client:call(words)
          assert.matches(groups == 1 and "^[28] [19]$" or "^CROSSSLOT .*{tag}", reply.err or table.concat(reply, " "))
        end
      end)
  end

  sim_it("follows a new leader with a restricted user's script", { seeds = 1 }, function(world)
    local moving = kit.start(world, { g1 = 1, g2 = 3 })
    kv_kit.ask_at(world, moving.places[1], { "ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-@dangerous" })
    local client, admin = session.open(world, moving.places[1]), session.open(world, moving.places[2])
    local expected = { client:call { "AUTH", "app", "pw" } }
    admin:send { "RAFT", "TRANSFER", moving.groups.g2:leader() == "g2-1" and "g2-2" or "g2-1" }
    for i = 1, 20 do
      client:send { "EVAL", "return redis.call('incr', KEYS[1])", "1", kit.key(10000) }
      expected[i + 1] = i
    end
    client:reply()
    assert.is_nil(admin:reply().err)
    assert.same(expected, client.replies)
  end)

  sim_it("does not repeat a refused read after a later write has succeeded", { seeds = 1 }, function(world)
    local moving, key = kit.start(world, { g1 = 1, g2 = 1 }), kit.key(5)
    local client, health = session.open(world, moving.places[2]), moving.groups.g1:is_up("g1-1").health
    client:call { "GET", key }
    world:fault { kind = "disk_latency", nodes = { "g1-1" }, seconds = 0.2, duration = 1 }
    client:send { "SET", key, "earlier" }
    client:send { "GET", key }
    client:send { "SET", key, "later" }
    world:run(0.05) -- the writes are in the log
    health.refusal = "this member is removed"
    assert(world:run_until(function() return client.replies[2] end, 5))
    health.refusal = nil
    client:reply()
    assert.same({ { ok = "OK" }, { ok = "OK" } }, { client.replies[2], client.replies[4] })
    assert.matches("^CLUSTERDOWN .*not executed", client.replies[3].err or client.replies[3])
  end)

  sim_it("does not forward to itself after it has lost the leadership", { seeds = 1 }, function(world)
    local moving = kit.start(world, { g1 = 2 }, { cross_slot = true })
    local leader = moving.groups.g1:leader()
    local client = session.open(world, moving.places[leader == "g1-1" and 1 or 2])
    client:call { "PING" }
    world:partition { { "g1-1" }, { "g1-2" } }
    moving:run(1)
    assert.matches("^CLUSTERDOWN .*not executed", client:call({ "INCR", kit.key(5) }).err)
    assert.equal(0, select(2, world:trace():gsub("give every member a unique id", "")))
  end)

  sim_it("does not send an invalidation of all keys back to the group that it came from", { seeds = 1 }, function(world)
    local moving, heard = kit.start(world, { g1 = 1, g2 = 1 }), { "", "" }
    for i, place in ipairs(moving.places) do
      world:node("cache" .. i, function()
        local resp = require "lunode.resp"
        require("lunode.tcp_client").connect(place.host, 6380, {
          on_connect = function(connection)
            connection:write(resp.command("HELLO", "3") .. resp.command("CLIENT", "TRACKING", "ON"))
          end,
          on_read = function(_, bytes)
            heard[i] = heard[i] .. bytes
          end,
        })
      end)
    end
    moving:run(0.5)
    heard[1], heard[2] = "", ""
    kv_kit.ask_at(world, moving.places[1], { "FLUSHALL" })
    moving:run(0.5)
    for _, bytes in ipairs(heard) do
      assert.equal(2, select(2, bytes:gsub("invalidate\r\n_", ""))) -- one for each group
    end
  end)

  sim_it("keeps a client's in order while their slot moves", { seeds = 1, full = 30 }, function(world)
    local moving = kit.start(world, { g1 = 1, g2 = 3, g3 = 1 })
    local check = start_counting(moving)
    for i = 0, 3 do
      moving:move(0, 20, moving.names[i % 3 + 1], moving.names[(i + 1) % 3 + 1])
      moving:wait()
    end
    moving:run(0.5)
    check()
  end)

  sim_it("keeps a client's in order while transactions lock their slot", { seeds = 1, full = 30 }, function(world)
    local moving = kit.start(world, { g1 = 1, g2 = 3, g3 = 1 }, { cross_slot = true })
    moving:move(0, 20, "g1", "g2") -- the first group by name decides, and locks nothing
    moving:wait()
    local check = start_counting(moving)
    for i = 1, 12 do
      kv_kit.ask_at(world, moving.places[i % 5 + 1], { "MSET", kit.key(100), "a", kit.key(5), "b" })
      moving:run(0.05)
    end
    check()
  end)
end)
