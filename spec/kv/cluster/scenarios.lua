-- Directed scenarios of a replicated key-value node. Each forces one interleaving, whatever the seed, and raises if an
-- invariant is violated. Contains no specs.

local cluster_kit = require "spec.kv.cluster.kit"
local kv_kit = require "spec.kv.sim_kit"
local session = require "spec.kv.sim_session"

local M = {}

local function place(name)
  return { host = name, port = 6380, patience = 10 }
end

local function ask(world, name, ...)
  return kv_kit.ask_at(world, place(name), { ... })[1]
end

-- Three members, all of which have applied SET k 0.
local function start(world)
  local cluster, followers = cluster_kit.cluster(world, 3), {}
  local leader = cluster:leader()
  for _, name in ipairs(cluster.names) do
    followers[#followers + 1] = name ~= leader and name or nil
  end
  ask(world, leader, "SET", "k", "0")
  cluster:agree()
  return cluster, leader, followers
end

-- Returns when the followers have received the entry of a command that is sent to `name`, but have not synced it.
local function send_slowly(cluster, name, followers, command)
  local world = cluster.world
  local last = cluster:is_up(name).cluster.core.log.last
  world:fault { kind = "disk_latency", nodes = cluster.names, seconds = 0.1 }
  local client = session.open(world, place(name))
  client:send(command)
  assert(world:run_until(function()
    return cluster:is_up(followers[1]).cluster.core.log.last > last
      and cluster:is_up(followers[2]).cluster.core.log.last > last
  end, 5))
  return client
end

function M.read_on_partitioned_follower(world)
  local _, leader, followers = start(world)
  world:fault { kind = "split", groups = { { followers[1] }, { leader, followers[2] } }, duration = 3 }
  assert(ask(world, leader, "SET", "k", "1").ok, "the write failed")
  assert(ask(world, followers[1], "GET", "k") ~= "0", "a read returned a stale value")
end

-- The next leader has another entry at the index of that write.
function M.write_on_partitioned_leader(world)
  local cluster, leader, followers = start(world)
  world:fault { kind = "split", groups = { { leader }, followers }, duration = 10 }
  session.open(world, place(leader)):send { "SET", "k", "1" }
  cluster:run(15)
  cluster:agree()
  assert(ask(world, leader, "GET", "k"), "the key is lost")
end

function M.reset_while_forwarding(world)
  local cluster, leader, followers = start(world)
  send_slowly(cluster, followers[1], followers, { "INCR", "k" })
  world:fault { kind = "reset", nodes = { followers[1], leader } }
  cluster:run(5)
  assert(ask(world, leader, "GET", "k") == "1", "a command was not executed exactly once")
end

-- The followers acknowledge an entry, but never learn from that leader that it is committed.
function M.read_on_new_leader(world)
  local cluster, leader, followers = start(world)
  local client = send_slowly(cluster, leader, followers, { "SET", "k", "1" })
  for _, follower in ipairs(followers) do
    world:partition { one_way = { leader, follower } }
  end
  assert(client:reply().ok, "the write failed")
  local elected = assert(world:run_until(function()
    for _, name in ipairs(followers) do
      if cluster:is_up(name).cluster.core.role == "leader" then
        return name
      end
    end
  end, 30))
  assert(ask(world, elected, "GET", "k") ~= "0", "a read returned a stale value")
end

return M
