-- Directed scenarios of slot migration. Each forces one interleaving, whatever the seed, and raises if an invariant is
-- violated. Contains no specs.

local groups_kit = require "spec.kv.groups.kit"
local kit = require "spec.kv.groups.moves_kit"
local kv_kit = require "spec.kv.sim_kit"
local resp = require "lunode.resp"
local session = require "spec.kv.sim_session"

local M = {}

local KEY = kit.key(5)

local function ask(moving, group, ...)
  return kv_kit.ask_at(moving.world, moving.groups[group].places[1], { ... })[1]
end

local function start(world, sizes)
  local moving = kit.start(world, sizes or { g1 = 1, g2 = 1 })
  ask(moving, "g1", "SET", KEY, "0")
  return moving
end

-- Returns when KEY has been copied. The rows after it take two more seconds.
local function begin_slow_move(moving)
  for i = 1, 20 do
    ask(moving, "g1", "SET", kit.key(6, i), ("x"):rep(500))
  end
  moving.map.rate = 5000
  moving:move(0, 20, "g1", "g2")
  assert(not moving:run(0.5), "the migration ended too early for this scenario")
end

local function finish(moving, value)
  moving:wait()
  assert(ask(moving, "g2", "GET", KEY) == value, "an acknowledged write was lost")
  moving:agree()
end

function M.write_after_copy(world)
  local moving = start(world)
  begin_slow_move(moving)
  ask(moving, "g1", "SET", KEY, "1")
  finish(moving, "1")
end

function M.replicated_source(world)
  local moving = start(world, { g1 = 3, g2 = 1 })
  moving:move(0, 20, "g1", "g2")
  finish(moving, "0")
end

-- The target's copy has the first expiry time, which passes during the migration. PERSIST does not resend the members.
function M.expiry_removed_after_copy(world)
  local moving, set, command = start(world), KEY .. "set", { "SADD", KEY .. "set" }
  for i = 1, 200 do
    command[#command + 1] = "member" .. i
  end
  ask(moving, "g1", table.unpack(command))
  ask(moving, "g1", "PEXPIRE", set, "2000")
  begin_slow_move(moving)
  moving:run(1)
  assert(ask(moving, "g1", "PERSIST", set) == 1, "the set expired too early for this scenario")
  moving:wait()
  assert(#ask(moving, "g2", "SMEMBERS", set) == 200, "a key lost members before its expiry time")
  moving:agree()
end

function M.partition_during_copy(world)
  local moving = start(world)
  begin_slow_move(moving)
  world:fault { kind = "split", groups = { moving.groups.g1.names, moving.groups.g2.names }, duration = 15 }
  moving:run(15)
  finish(moving, "0")
end

-- The target's leader still reaches the source, but can commit nothing, and then loses its leadership.
function M.target_loses_quorum(world)
  local moving = start(world, { g1 = 1, g2 = 3 })
  local leader, followers = moving.groups.g2:leader(), {}
  for _, name in ipairs(moving.groups.g2.names) do
    followers[#followers + 1] = name ~= leader and name or nil
  end
  moving:move(0, 20, "g1", "g2")
  moving:wait_for_state("g1", 0, "leaving")
  world:fault { kind = "split", groups = { { leader }, followers }, duration = 5 }
  moving:run(10)
  assert(ask(moving, "g1", "GET", KEY) == "0", "an acknowledged write was lost")
  finish(moving, "0")
end

-- The target dies during the handover and the move is withdrawn, so only the source can resolve it.
function M.handover_abandoned(world)
  local moving = start(world)
  moving:move(0, 20, "g1", "g2")
  moving:wait_for_state("g1", 0, "leaving")
  world:fault { kind = "kill", nodes = moving.groups.g2.names, duration = 1 }
  moving.map.moves, moving.map.version = {}, moving.map.version + 1
  moving:run(15)
  assert(moving.orphans == 0, "slots have no owner")
  assert(ask(moving, "g1", "GET", KEY) == "0", "an acknowledged write was lost")
end

-- The source's disk is slow, so some EXECs are accepted before the handover and applied after it.
function M.transactions_during_handover(world)
  local moving, sessions, committed = start(world), {}, 0
  world:fault { kind = "disk_latency", nodes = moving.groups.g1.names, seconds = 0.05 }
  moving:move(0, 20, "g1", "g2")
  repeat
    local client = session.open(world, groups_kit.redirecting(moving.groups.g1.places[1]))
    client:send({ "MULTI" }, { "INCR", KEY }, { "EXEC" })
    sessions[#sessions + 1] = client
    assert(#sessions < 500, "the move does not end")
  until moving:run(0.02)
  for _, client in ipairs(sessions) do
    committed = committed + (math.type(client:reply()[1]) and 1 or 0)
  end
  finish(moving, tostring(committed))
end

function M.watched_key_changes_elsewhere(world)
  local moving = start(world)
  local client = session.open(world, groups_kit.redirecting(moving.groups.g1.places[1]))
  client:call { "WATCH", KEY }
  moving:move(0, 20, "g1", "g2")
  moving:wait()
  ask(moving, "g2", "SET", KEY, "1")
  moving:move(0, 20, "g2", "g1")
  moving:wait()
  moving:run(1)
  local reply = client:call({ "MULTI" }, { "SET", KEY, "2" }, { "EXEC" })
  assert(reply == resp.null, "EXEC ran although a watched key had changed")
end

return M
