-- Groups that share the slots by a map that does not change: each serves its keys, and says where others are.

local kit = require "spec.kv.groups.kit"
local kv_kit = require "spec.kv.sim_kit"
local slot = require "lunode.slot"

local function moved(key, group)
  return { err = ("MOVED %d %s-1:16380"):format(slot.of(key), group) }
end

local CROSS_SLOT = { err = "CROSSSLOT Keys in request don't hash to the same slot" }

describe("a custom command in one of many groups", function()
  local function start(world)
    local groups = kit.groups(world, { g1 = 1, g2 = 1 }, { prepare = function()
      local kv, resp, runs = require "lunode.kv", require "lunode.resp", 0
      kv.command("RAISE", { arity = 3, flags = { "write" }, keys = { 1, 1, 1 }, run = function(_, _, text)
        runs = runs + 1
        error(resp.error(("%s, run %d"):format(text, runs)), 0)
      end })
      for name, flag in pairs { PEEK = "readonly", POKE = "write" } do
        kv.command(name, { arity = 4, flags = { flag }, keys = { 1, 1, 1 }, run = function(ctx, _, method, key)
          return (ctx.db[method](ctx.db, key))
        end })
      end
    end })
    kit.wait(world, groups)
    return groups, kit.key(1, 2), kit.key(2, 2)
  end

  sim_it("is not retried for an error of its own that has the code of a refusal", { seeds = 1 }, function(world)
    local groups, key = start(world)
    for i, text in ipairs { "TRYAGAIN later", "MOVED to another shelf", "MOVED 3 items", "CLUSTERDOWN for today" } do
      for j, group in ipairs { groups.g1, groups.g2 } do
        assert.same({ { err = ("%s, run %d"):format(text, 2 * (i - 1) + j) } },
          kv_kit.ask_at(world, group.places[1], { "RAISE", key, text }))
      end
    end
  end)

  sim_it("does not take a key of another group for a missing one", { seeds = 1 }, function(world)
    local groups, own, other = start(world)
    kv_kit.ask_at(world, groups.g1.places[1], { "SET", own, "v" }, { "SET", other, "w" })
    local refusal = moved(other, "g2")
    for _, name in ipairs { "PEEK", "POKE" } do
      assert.same({ "v", refusal, refusal }, kv_kit.ask_at(world, kit.redirecting(groups.g1.places[1]),
        { name, own, "get", own }, { name, own, "get", other }, { name, own, "exists", other }))
    end
  end)
end)

describe("a node of one of many groups", function()
  sim_it("serves its keys, and says which group has another one, in transactions and scripts, too", { seeds = 1 },
    function(world)
      local groups = kit.groups(world, { g1 = 1, g2 = 1 })
      local first, second = kit.key(1, 2), kit.key(2, 2)
      kit.wait(world, groups)
      local place = kit.redirecting(groups.g1.places[1])
      assert.same({ { ok = "OK" }, "v", moved(second, "g2"), moved(second, "g2"), CROSS_SLOT },
        kv_kit.ask_at(world, place, { "SET", first, "v" }, { "GET", first }, { "SET", second, "v" },
          { "GET", second }, { "MGET", first, second }))
      local replies = kv_kit.ask_at(world, place, { "MULTI" }, { "SET", first, "w" }, { "SET", second, "w" },
        { "EXEC" })
      assert.same(moved(second, "g2"), replies[3])
      assert.matches("EXECABORT", replies[4].err)
      assert.same({ "v", moved(second, "g2") }, kv_kit.ask_at(world, place, { "GET", first },
        { "EVAL", "return redis.call('SET', KEYS[1], 'x')", "1", second }))
      replies = kv_kit.ask_at(world, place, { "EVAL", [[
        redis.call('SET', KEYS[1], '1') redis.call('SET', KEYS[1], '2') return redis.call('SET', ARGV[1], 'x')]],
        "1", first, second })
      assert.matches("MOVED", replies[1].err)
      assert.same({ { ok = "OK" }, 1 },
        kv_kit.ask_at(world, kit.redirecting(groups.g2.places[1]), { "SET", second, "v" }, { "DBSIZE" }))
    end)

  sim_it("does not say that no script runs if a node has not answered SCRIPT KILL", { seeds = 1 }, function(world)
    local groups = kit.groups(world, { g1 = 1, g2 = 1 })
    kit.wait(world, groups)
    local place = groups.g1.places[1]
    assert.matches("^NOTBUSY", kv_kit.ask_at(world, place, { "SCRIPT", "KILL" })[1].err)
    world:partition { { "g1-1" }, { "g2-1" } }
    for _ = 1, 2 do -- the second time, nobody waits for the silent node
      assert.matches("^UNKNOWN", kv_kit.ask_at(world, place, { "SCRIPT", "KILL" })[1].err)
    end
  end)

  sim_it("shows a retried stale read nothing of a script that still runs", { seeds = 1 }, function(world)
    local groups, reply = kit.groups(world, { g1 = 1 }), nil
    kit.wait(world, groups)
    local node, host = groups.g1:is_up "g1-1", world:get "g1-1"
    local script = "redis.call('set', KEYS[1], 'half') for _ = 1, 2e6 do local _ = {} end redis.call('del', KEYS[1])"
    world:node("writer", function()
      kv_kit.connect(function(send)
        send({ "EVAL", script, "1", "k" }, function() end)
      end, function() end, groups.g1.places[1])
    end)
    assert(world:run_until(function() return node.lasting and node.db.changed end, 5))
    host:require("lunode.loop").defer(function() -- a retry is not admitted again
      local stale = { read_mode = "stale", max_age = 60 }
      local session = host:require("lunode.kv.path.session").without_connection(node, stale)
      node.router:route { session = session, entry = host:require("lunode.kv.command").find "GET", args = { "k" },
        on_done = function(bytes) reply = bytes end }
    end)
    assert.equal("$-1\r\n", world:run_until(function() return reply end, 5) and reply)
  end)

  sim_it("gives its collections versions that no other group's have, and knows its slots after a crash", { seeds = 1 },
    function(world)
      local groups = kit.groups(world, { g1 = 1, g2 = 3 })
      local second = kit.key(2, 2)
      kit.wait(world, groups)
      local leader = groups.g2:leader()
      local large = { "SADD", second }
      for i = 1, 200 do
        large[#large + 1] = "member" .. i
      end
      assert.same({ 200 }, kv_kit.ask_at(world, groups.g2.places[1], large))
      assert.equal(1, groups.g2:is_up(leader).db.version >> 44)
      world:crash(leader)
      world:run(1)
      world:restart(leader)
      groups.g2:leader()
      groups.g2:agree()
      assert.equal("here", groups.g2:is_up(leader).groups.ownership:state(16383))
      assert.same({ 200 }, kv_kit.ask_at(world, groups.g2.places[1], { "SCARD", second }))
    end)

  sim_it("lets its followers answer who has said READONLY, for slots of their group", { seeds = 1 }, function(world)
    local groups = kit.groups(world, { g1 = 3, g2 = 1 })
    kit.wait(world, groups)
    local key, leader = kit.key(1, 2), groups.g1:leader()
    kv_kit.ask_at(world, groups.g2.places[1], { "SET", key, "v" })
    world:run(1)
    local follower = kit.redirecting(groups.g1.places[leader == "g1-1" and 2 or 1])
    local replies = kv_kit.ask_at(world, follower, { "GET", key }, { "READONLY" }, { "GET", key }, { "SET", key, "w" },
      { "GET", kit.key(2, 2) }, { "READWRITE" }, { "GET", key })
    local to_leader = { err = ("MOVED %d %s:16380"):format(slot.of(key), leader) }
    assert.same({ to_leader, { ok = "OK" }, "v", to_leader, moved(kit.key(2, 2), "g2"), { ok = "OK" }, to_leader },
      replies)
  end)

  sim_it("says so where a group has no leader to take a change that is for all, which can be made again", { seeds = 1 },
    function(world)
      local groups = kit.groups(world, { g1 = 1, g2 = 1 })
      kit.wait(world, groups)
      local first, second = groups.g1.places[1], groups.g2.places[1]
      local library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
      local changes = {
        { "ACL", "SETUSER", "app", "on", "nopass", "+@all", "~*" }, { "FUNCTION", "LOAD", "REPLACE", library },
        { "SCRIPT", "LOAD", "return 1" }, { "FLUSHALL" },
      }
      world:crash "g2-1"
      for _, words in ipairs(changes) do
        local err = kv_kit.ask_at(world, first, words)[1].err
        assert.matches("^CLUSTERDOWN Only some shards have .* is unavailable", err, words[1])
      end
      world:restart "g2-1"
      kit.wait(world, groups)
      for _, words in ipairs(changes) do
        assert.is_nil(kv_kit.ask_at(world, first, words)[1].err)
      end
      for _, place in ipairs { first, second } do
        assert.same({ 1, 1, { ok = "OK" } }, kv_kit.ask_at(world, place, { "FCALL", "one", "0" },
          { "EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0" }, { "AUTH", "app", "" }))
      end
    end)
end)
