-- Groups that come to a store that has lived, and groups that go.

local cluster_kit = require "spec.kv.cluster.kit"
local groups_kit = require "spec.kv.groups.kit"
local key = require("spec.kv.groups.moves_kit").key
local kit = require "spec.groups.placed_kit"
local kv_kit = require "spec.kv.sim_kit"

local OK = { ok = "OK" }

local function library(result)
  return ("#!lua name=own\nredis.register_function('f', function() return %d end)"):format(result)
end

describe("a group that comes later", function()
  sim_it("has the store's functions, scripts and users", { seeds = 1, full = 20 }, function(world)
    local store = kit.start(world, { g1 = 1 })
    local sha = store:ask("g1", { "SCRIPT", "LOAD", "return 7" }, { "FUNCTION", "LOAD", library(1) },
      { "ACL", "SETUSER", "ann", "on", ">hers", "~*", "+@all" })[1]
    store:add("g2", 3)
    store:order("move", "5", "g2")
    store:wait()
    assert.same({ OK, 1, 7 },
      store:ask("g2", { "AUTH", "ann", "hers" }, { "FCALL", "f", "1", key(5) }, { "EVALSHA", sha, "1", key(5) }))
    store:agree()
  end)

  sim_it("catches up with what became of them while it was away", { seeds = 1 }, function(world)
    local store = kit.start(world, { g1 = 1, g2 = 1 })
    local sha = store:ask("g2", { "SCRIPT", "LOAD", "return 7" }, { "FUNCTION", "LOAD", library(1) },
      { "ACL", "SETUSER", "ann", "on", ">hers", "~*", "+@all" })[1]
    assert.same({ 1, 7 }, store:ask("g2", { "FCALL", "f", "0" }, { "EVALSHA", sha, "0" }))
    world:fault { kind = "isolate", nodes = { "g2-1" }, duration = 6 }
    assert.same({ OK, "own", 1 }, store:ask("g1", { "SCRIPT", "FLUSH" }, { "FUNCTION", "LOAD", "REPLACE", library(2) },
      { "ACL", "DELUSER", "ann" }))
    store:run(15)
    local replies = store:ask("g2", { "FCALL", "f", "0" }, { "EVALSHA", sha, "0" }, { "AUTH", "ann", "hers" })
    assert.equal(2, replies[1])
    assert.matches("^NOSCRIPT", replies[2].err)
    assert.matches("^WRONGPASS", replies[3].err)
  end)

  sim_it("is no way around the store's password, at any moment", { seeds = 1, full = 20 }, function(world)
    local store, seen = kit.start(world, { g1 = 1 }, { secret = ("secret"):rep(8) }), {}
    store:ask("g1", { "SET", "a", "private" }, { "ACL", "SETUSER", "default", "resetpass", ">pw" })
    store:add("g2", 1)
    world:node("stranger", function()
      local task = require "lunode.task"
      task.spawn(function()
        local client = require("lunode.redis").connect "g2-1:6380"
        while not seen.value do
          seen.value, seen.err = client:get "a"
          task.sleep(0.01)
        end
      end)
    end)
    store:run(5)
    assert.is_nil(seen.value)
    assert.matches("^NOAUTH", seen.err)
    assert.same({ OK, "private" }, store:ask("g2", { "AUTH", "pw" }, { "GET", "a" }))
  end)

  sim_it("may have the name of one that was removed", { seeds = 1 }, function(world)
    local store = kit.start(world, { g1 = 1, g2 = 1 })
    store:order("move", "0-8191", "g2")
    store:wait()
    store:order("remove-group", "g2")
    store:wait()
    world:kill "g2-1"
    store:run(35)
    assert.is_nil(store:read_map().groups.g2)
    store.names = { "g1" }
    store:add("g2", 1, "new-")
    store:order("move", "5", "g2")
    store:wait(5)
  end)
end)

describe("a group without slots", function()
  sim_it("holds nobody up when it is down", { seeds = 1 }, function(world)
    local store = kit.start(world, { g1 = 1, g2 = 1 })
    world:kill "g2-1"
    local started = world.now
    assert.same({ OK, 1, { "a" }, "a", 0, "own", OK, OK }, store:ask("g1", { "SET", "a", "1" }, { "DBSIZE" },
      { "KEYS", "*" }, { "RANDOMKEY" }, { "PUBLISH", "news", "x" }, { "FUNCTION", "LOAD", library(1) },
      { "CLIENT", "TRACKING", "ON" }, { "FLUSHALL" }))
    assert.is_true(world.now - started < 1)
  end)

  sim_it("gives its subscribers what is published elsewhere", { seeds = 1 }, function(world)
    local store, heard = kit.start(world, { g1 = 1, g2 = 1 }), {}
    world:node("subscriber", function()
      require("lunode.tcp_client").connect("g2-1", 6380, {
        on_connect = function(conn)
          conn:write "SUBSCRIBE news\r\n"
        end,
        on_read = function(_, data)
          heard[#heard + 1] = data
        end,
      })
    end)
    store:run(1)
    store:ask("g1", { "PUBLISH", "news", "first" }, { "PUBLISH", "news", "second" })
    store:run(1)
    assert.matches("first.*second", table.concat(heard))
  end)
end)

describe("a cluster that has data", function()
  local function start(world, name, size)
    local cluster = cluster_kit.cluster(world, size, { prefix = name .. "-", overlay = 1 << 20 })
    cluster:leader()
    assert.same({ OK }, kv_kit.ask_at(world, cluster.places[1], { "SET", key(5), "kept" }))
    return cluster
  end

  -- Kills its members, and starts them as those of a group.
  local function convert(store, name, cluster)
    cluster.options.groups = store:options_of(name)
    for _, id in ipairs(cluster.names) do
      store.world:kill(id)
      store.world:restart(id)
      cluster:run(1)
    end
    store:include(name, cluster)
  end

  sim_it("keeps them as the first group, also those that only its log has", { seeds = 1, full = 20 }, function(world)
    local store = kit.new(world)
    convert(store, "g1", start(world, "g1", 3))
    store:order("add-group", "g1")
    store:wait()
    assert.same({ "kept" }, store:ask("g1", { "GET", key(5) }))
    store:agree()
  end)

  sim_it("keeps its collections apart from those of a group that has registered before it", { seeds = 1 },
    function(world)
      local store, cluster = kit.new(world), start(world, "g1", 1)
      local old, new = ("o"):rep(10000), ("n"):rep(10000)
      kv_kit.ask_at(world, cluster.places[1], { "SADD", key(5, "old"), old })
      store:add("g2", 1)
      store:run(4)
      convert(store, "g1", cluster)
      store:order("add-group", "g1")
      store:order("move", "5", "g2")
      store:wait()
      local replies = store:ask("g2", { "SADD", key(5, "new"), new }, { "DEL", key(5, "new") },
        { "SISMEMBER", key(5, "old"), old })
      assert.same({ 1, 1, 1 }, replies)
    end)

  sim_it("gets no slots as a later one until they are deleted, and says so", { seeds = 1 }, function(world)
    local store = kit.start(world, { g1 = 1 })
    convert(store, "g2", start(world, "g2", 1))
    store:order("move", "0-20", "g2")
    assert.is_false(store:run(3))
    local replies = kv_kit.ask_at(world, groups_kit.redirecting(store.groups.g2.places[1]), { "GROUPS", "SELF" },
      { "KEYS", "*" }, { "FLUSHALL" })
    assert.matches("has data of its own", replies[1])
    assert.same({ key(5) }, replies[2])
    store:wait()
    store:agree()
  end)
end)
