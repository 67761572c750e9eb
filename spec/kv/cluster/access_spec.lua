-- A member never judges a client by users that it does not know yet.

local cluster_kit = require "spec.kv.cluster.kit"
local kv_kit = require "spec.kv.sim_kit"
local placed_kit = require "spec.groups.placed_kit"

local OK = { ok = "OK" }
local PROTECT = { "ACL", "SETUSER", "default", ">pw" }

local function place(name)
  return { host = name, port = 6380, patience = 8 }
end

local function ask(world, name, ...)
  return kv_kit.ask_at(world, place(name), ...)
end

local function follower_of(cluster)
  return cluster:leader() == "n1" and "n2" or "n1"
end

-- Connects without a password again and again. Each connection sends a command at once and another one a second later.
-- Returns the replies, counted by their first word.
local function stranger(world, name)
  local seen = {}
  local function count(reply)
    local kind = type(reply) == "table" and reply.err and reply.err:match "^%u+" or "served"
    seen[kind] = (seen[kind] or 0) + 1
  end
  world:node("stranger", function()
    local loop, attempts = require "lunode.loop", 0
    loop.timer(0, function(timer)
      attempts = attempts + 1
      if attempts == 60 then
        timer:close()
      end
      local words = attempts % 2 == 0 and { "INCR", "stolen" } or { "CONFIG", "GET", "dir" }
      kv_kit.connect(function(send)
        send(words, count)
        loop.timer(1, function()
          send({ "INCR", "stolen" }, count)
        end)
      end, function() end, place(name))
    end, 0.015)
  end)
  return seen
end

local function assert_kept_out(cluster, seen)
  cluster:run(6)
  assert.is_nil(seen.served)
  assert.is_true(seen.NOAUTH > 0)
end

describe("a password that ACL SETUSER has set", function()
  sim_it("is enforced while a killed member replays its log", { seeds = 1, full = 20 }, function(world)
    local cluster = cluster_kit.cluster(world, 3, { overlay = 1 << 20 })
    local name = follower_of(cluster)
    ask(world, name, PROTECT)
    world:kill(name)
    world:restart(name)
    assert_kept_out(cluster, stranger(world, name))
  end)

  sim_it("is enforced by a member that catches up from a snapshot", { seeds = 1, full = 20 }, function(world)
    local cluster = cluster_kit.cluster(world, 3, { log_keep = 0, segment = 4096 })
    local name = follower_of(cluster)
    world:kill(name)
    ask(world, cluster:leader(), PROTECT)
    for i = 1, 20 do
      ask(world, cluster:leader(), { "AUTH", "pw" }, { "SET", "k" .. i, ("x"):rep(2000) })
    end
    cluster:run(5)
    world:restart(name)
    assert_kept_out(cluster, stranger(world, name))
    assert.is_true(cluster.states[name].replaced > 0)
  end)

  sim_it("is enforced by a member that loses its leader while it catches up", { seeds = 1, full = 20 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local name = follower_of(cluster)
    cluster:run(2)
    world:kill(name)
    for i = 1, 50 do
      ask(world, cluster:leader(), { "SET", "k" .. i, ("x"):rep(20000) })
    end
    ask(world, cluster:leader(), PROTECT)
    world:fault { kind = "bandwidth", nodes = { name }, bandwidth = 100000 }
    world:restart(name)
    world:run(4)
    assert.matches("^LOADING", ask(world, name, { "CONFIG", "GET", "dir" })[1].err)
  end)

  sim_it("is enforced by a server that joins", { seeds = 1, full = 20 }, function(world)
    local cluster = cluster_kit.cluster(world, 1)
    ask(world, cluster:leader(), PROTECT)
    cluster:add("new", nil)
    cluster:run(2)
    local replies = ask(world, "new", { "PING" }, { "CONFIG", "GET", "dir" })
    assert.same({ ok = "PONG" }, replies[1])
    assert.matches("^LOADING", replies[2].err)
    local seen = stranger(world, "new")
    cluster:run(0.3)
    cluster:change { kind = "add", id = "new", address = "new:7001" }
    assert_kept_out(cluster, seen)
  end)

  sim_it("is enforced by a new shard", { seeds = 1, full = 20 }, function(world)
    local store = placed_kit.start(world, { g1 = 1 }, { secret = ("secret"):rep(8) })
    store:ask("g1", PROTECT)
    store:add("g2", 1)
    assert_kept_out(store, stranger(world, "g2-1"))
  end)

  sim_it("ends the sessions that a member admitted while it was cut off", { seeds = 1, full = 20 }, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local name, leader = follower_of(cluster), cluster:leader()
    cluster:run(1)
    world:fault { kind = "isolate", nodes = { name }, duration = 2.5 }
    ask(world, leader, PROTECT)
    cluster:run(1)
    stranger(world, name)
    cluster:run(8)
    assert.same({ OK, 0 }, ask(world, leader, { "AUTH", "pw" }, { "EXISTS", "stolen" }))
  end)
end)

describe("a member that restarts without a quorum", function()
  local function restart_alone(world, ...)
    local cluster = cluster_kit.cluster(world, 3, { overlay = 1 << 20 })
    cluster:leader()
    ask(world, "n1", { "SET", "k", "v" }, ...)
    for _, name in ipairs(cluster.names) do
      world:kill(name)
    end
    world:restart "n1"
    world:run(0.1)
    return cluster
  end

  sim_it("can be inspected if its log has no change of users", { seeds = 1 }, function(world)
    restart_alone(world)
    local replies = ask(world, "n1", { "PING" }, { "SET", "k", "1" }, { "SET", "k", "2" }, { "SET", "k", "3" })
    assert.same({ ok = "PONG" }, replies[1])
    assert.matches("^CLUSTERDOWN", replies[4].err)
  end)

  sim_it("otherwise serves nobody until it has one, and then those who waited", { seeds = 1 }, function(world)
    restart_alone(world, PROTECT)
    assert.matches("^LOADING", ask(world, "n1", { "PING" })[1].err)
    world:restart "n2"
    assert.same({ OK, OK }, ask(world, "n1", { "AUTH", "pw" }, { "SET", "k", ("x"):rep(20000) }))
  end)
end)
