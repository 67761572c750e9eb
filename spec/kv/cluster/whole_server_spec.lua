-- What a client that is not cluster-aware expects of one server, on every node of a cluster and of several shards:
-- subscribers, RANDOMKEY, and permissions that end while a request waits.

local cluster_kit = require "spec.kv.cluster.kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local session = require "spec.kv.sim_session"

local LOW, HIGH = moves_kit.key(5), moves_kit.key(10000) -- in g1 and g2

local TOPOLOGIES = {
  { "a cluster", function(world)
    local cluster = cluster_kit.cluster(world, 3)
    cluster:leader()
    return cluster.places
  end },
  { "two shards", function(world)
    return moves_kit.start(world, { g1 = 2, g2 = 1 }, { cross_slot = true }).places
  end },
}

-- Returns a function that connects to one of the three nodes, and their names.
local function start(world, topology)
  local places = topology[2](world)
  world:run(2)
  return function(index)
    return session.open(world, { host = places[index].host, port = places[index].port, patience = 20 })
  end, places
end

for _, topology in ipairs(TOPOLOGIES) do
  describe("each node of " .. topology[1], function()
    sim_it("reports the subscribers of all nodes that answer", { seeds = 1 }, function(world)
      local open, places = start(world, topology)
      for i = 1, 3 do
        open(i):call({ "SUBSCRIBE", "all" }, { "SUBSCRIBE", "own" .. i }, { "PSUBSCRIBE", "__key*" })
        open(i):call { "PSUBSCRIBE", "p" .. i }
        open(i):call { "SSUBSCRIBE", LOW }
      end
      for i = 1, 3 do
        local client = open(i)
        client:call({ "PUBSUB", "NUMSUB", "all", "own2", "none", "all" }, { "PUBSUB", "CHANNELS", "own*" },
          { "PUBSUB", "NUMPAT" }, { "PUBSUB", "SHARDNUMSUB", LOW }, { "PUBSUB", "SHARDCHANNELS" }, { "ECHO", "last" })
        assert.same({ { "all", 3, "own2", 1, "none", 0, "all", 3 }, { "own1", "own2", "own3" }, 4, { LOW, 3 }, { LOW },
          "last" }, client.replies)
        assert.same({ "all", 1 }, client:call({ "READONLY" }, { "PUBSUB", "NUMSUB", "all" }))
      end
      local client = open(1)
      assert.same({ { "all", 1 } }, client:call({ "MULTI" }, { "PUBSUB", "NUMSUB", "all" }, { "EXEC" }))
      world:pause(places[3].host)
      assert.same({ "all", 2 }, client:call { "PUBSUB", "NUMSUB", "all" })
      local began = world.now
      assert.same({ "all", 2 }, client:call { "PUBSUB", "NUMSUB", "all" })
      assert.is_true(world.now < began + 0.5)
    end)

    sim_it("ends a blocking command whose user loses a permission, and no other", { seeds = 1 }, function(world)
      local open = start(world, topology)
      local admin = open(1)
      for _, case in ipairs {
        { "resetkeys", { "BLPOP", HIGH, "0" } }, { "-blpop", { "BLPOP", LOW, HIGH, "0" } },
        { "resetkeys", { "XREAD", "BLOCK", "0", "STREAMS", HIGH .. "s", "$" } },
        { "-@list", { "BLMOVE", HIGH, HIGH .. "b", "LEFT", "LEFT", "0" } },
      } do
        local clients = {}
        admin:call({ "DEL", HIGH }, { "ACL", "SETUSER", "worker", "reset", "on", ">word", "+@all", "~*" })
        world:run(0.2)
        for i = 1, 3 do
          clients[i] = open(i)
          clients[i]:call { "AUTH", "worker", "word" }
          clients[i]:send(case[2])
        end
        world:run(0.2)
        admin:call { "ACL", "SETUSER", "worker", "-get" }
        world:run(0.2)
        assert.same({ 1, 1, 1 }, { #clients[1].replies, #clients[2].replies, #clients[3].replies })
        admin:call { "ACL", "SETUSER", "worker", case[1] }
        world:run(0.2)
        admin:call({ "RPUSH", HIGH, "payroll" }, { "XADD", HIGH .. "s", "*", "what", "payroll" })
        for _, client in ipairs(clients) do
          assert.matches("^NOPERM", client:reply().err)
          assert.equal("still here", client:call { "ECHO", "still here" })
        end
        assert.equal(1, admin:call { "LLEN", HIGH })
      end
    end)

    sim_it("closes subscribers, monitors and tracking that lose a permission", { seeds = 1 }, function(world)
      local open = start(world, topology)
      local admins = { open(1), open(2), open(3) }
      local function count_after(...)
        admins[1]:call { "ACL", "SETUSER", "u", ... }
        world:run(0.2)
        local counts = {}
        for i, admin in ipairs(admins) do
          counts[i] = select(2, admin:call { "CLIENT", "LIST" }:gsub(" user=u ", ""))
        end
        return counts
      end
      for _, case in ipairs {
        { "resetchannels", { "SSUBSCRIBE", HIGH } }, { "-psubscribe", { "PSUBSCRIBE", "news*" } },
        { "-monitor", { "MONITOR" } }, { "-client|tracking", { "CLIENT", "TRACKING", "on", "BCAST" } },
      } do
        count_after("reset", "on", ">word", "+@all", "~*", "&*")
        for i = 1, 3 do
          open(i):send({ "AUTH", "u", "word" }, case[2])
        end
        assert.same({ 1, 1, 1 }, count_after "-get")
        assert.same({ 0, 0, 0 }, count_after(case[1]))
      end
    end)
  end)
end

describe("the members of a cluster", function()
  sim_it("report each subscriber of ioredis in cluster mode once between them", { seeds = 1 }, function(world)
    local open = start(world, TOPOLOGIES[1])
    for i = 1, 3 do
      open(i):call({ "CLIENT", "SETNAME", "ioredis-cluster(subscriber)" }, { "SUBSCRIBE", "all" })
    end
    for i = 1, 3 do
      assert.same({ "all", 1 }, open(i):call { "PUBSUB", "NUMSUB", "all" })
    end
  end)
end)

describe("a node of two shards", function()
  sim_it("refuses to start a stream whose user has changed while the command waited", { seeds = 1 }, function(world)
    local open, places = start(world, TOPOLOGIES[2])
    local admin, clients = open(1), {}
    local pipelines = {
      { { "SSUBSCRIBE", HIGH } }, { { "SUBSCRIBE", "__keyevent@0__:set" } }, { { "CLIENT", "TRACKING", "on" } },
      { { "GET", HIGH }, { "MONITOR" } },
    }
    admin:call { "ACL", "SETUSER", "u", "on", ">word", "+@all", "~*", "&*" }
    for i in ipairs(pipelines) do
      clients[i] = open(1)
      clients[i]:call { "AUTH", "u", "word" }
    end
    world:pause(places[3].host)
    for i, client in ipairs(clients) do
      client:send(table.unpack(pipelines[i]))
    end
    admin:send { "ACL", "SETUSER", "u", "resetchannels", "-monitor", "-client|tracking" }
    world:run(0.1)
    world:resume(places[3].host)
    for _, client in ipairs(clients) do
      assert.matches("^NOPERM", client:reply().err)
    end
  end)

  sim_it("stops waiting in the other shard for a client that has left", { seeds = 1 }, function(world)
    local open = start(world, TOPOLOGIES[2])
    local client, owner = open(1), open(3)
    client:send { "XREAD", "BLOCK", "0", "STREAMS", HIGH, "$" }
    world:run(0.2)
    assert.matches("blocked_clients:1", owner:call { "INFO", "clients" })
    open(1):call { "CLIENT", "KILL", "ID", open(1):call { "CLIENT", "LIST" }:match "id=(%d+)[^\n]* cmd=xread" }
    world:run(1)
    assert.matches("blocked_clients:0", owner:call { "INFO", "clients" })
  end)

  sim_it("weighs the shards by their keys for RANDOMKEY", { seeds = 1 }, function(world)
    local client, lone = start(world, TOPOLOGIES[2])(1), 0
    client:call { "SET", LOW, "1" }
    for i = 1, 50 do
      client:call { "SET", HIGH .. i, "1" }
    end
    for _ = 1, 100 do
      lone = lone + (assert(client:call { "RANDOMKEY" }) == LOW and 1 or 0)
    end
    assert.is_true(lone < 15, lone)
  end)
end)
