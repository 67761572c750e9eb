-- Directed scenarios of transactions over several groups. Each forces one interleaving, whatever the seed, and raises
-- if an invariant is violated. Contains no specs.

local kv_kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local resp = require "lunode.resp"
local session = require "spec.kv.sim_session"

local M = {}

local FIRST, SECOND_SLOT = moves_kit.key(0), 10000
local SECOND = moves_kit.key(SECOND_SLOT) -- in g2, with two groups and with three

-- Returns when g1 has committed MSET FIRST SECOND. g2 has locked SECOND and does not learn the outcome for 3 seconds.
local function commit_in_one_group(world, sizes)
  local moving = moves_kit.start(world, sizes, { cross_slot = true })
  local function wait_for(name, what)
    assert(world:run_until(function()
      return next(moving.groups[name]:is_up(name .. "-1").groups.parts[what])
    end, 10))
  end
  local slow = world:fault { kind = "disk_latency", nodes = { "g1-1" }, seconds = 0.3 }
  session.open(world, moving.places[1]):send { "MSET", FIRST, "v", SECOND, "v" }
  wait_for("g2", "locked")
  world:run(0.1)
  world:fault { kind = "split", groups = { { "g1-1" }, { "g2-1" } }, duration = 3 }
  wait_for("g1", "decided")
  slow:stop()
  return moving
end

function M.read_between_commits(world)
  local moving = commit_in_one_group(world, { g1 = 1, g2 = 1 })
  assert(kv_kit.ask_at(world, moving.places[1], { "GET", FIRST })[1] == "v", "the first group has not committed")
  assert(kv_kit.ask_at(world, moving.places[2], { "GET", SECOND })[1] ~= resp.null, "a read saw half of a transaction")
end

-- FIRST is read before, and SECOND after, two writes that other writes then undo.
function M.writes_during_a_read(world)
  local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true })
  local reader = session.open(world, moving.places[1])
  reader:call({ "MSET", FIRST, "0", SECOND, "0" }, { "MGET", FIRST, SECOND })
  world:fault { kind = "latency", nodes = { "g1-1", "g2-1" }, latency = 0.2 }
  reader:send { "MGET", FIRST, SECOND }
  world:run(0.02)
  kv_kit.ask_at(world, moving.places[1], { "SET", FIRST, "1" })
  kv_kit.ask_at(world, moving.places[2], { "SET", SECOND, "1" })
  world:run(0.22)
  kv_kit.ask_at(world, moving.places[2], { "SET", SECOND, "0" })
  kv_kit.ask_at(world, moving.places[1], { "SET", FIRST, "0" })
  assert(table.concat(reader:reply()) ~= "01", "a read saw a state that never existed")
end

function M.move_between_commits(world)
  local moving = commit_in_one_group(world, { g1 = 1, g2 = 1, g3 = 1 })
  moving:move(SECOND_SLOT, SECOND_SLOT, "g2", "g3")
  moving:wait()
  moving:run(8)
  local found = kv_kit.ask_at(world, moving.places[3], { "MGET", FIRST, SECOND })[1]
  assert(found[1] == "v" and found[2] == "v", "a transaction is done in part")
end

function M.watched_keys_in_two_groups(world)
  local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true })
  local client = session.open(world, moving.places[1])
  for _, changed in ipairs { FIRST, SECOND } do
    client:call({ "WATCH", FIRST }, { "WATCH", SECOND })
    kv_kit.ask_at(world, moving.places[2], { "SET", changed, "changed" })
    local reply = client:call({ "MULTI" }, { "SET", FIRST, "v" }, { "EXEC" })
    assert(reply == resp.null, "EXEC ran although a watched key had changed")
  end
end

return M
