-- Transactions of a sharded store are strictly serializable: list-append histories with pipelining, WATCH, scripts and
-- a restricted user.

local history = require "lunode.sim.history"
local kv_kit = require "spec.kv.sim_kit"
local list_append = require "spec.support.list_append"
local moves_kit = require "spec.kv.groups.moves_kit"
local moves_worlds = require "spec.kv.groups.moves_worlds"
local mutation = require "spec.support.mutation"
local worlds = require "spec.kv.groups.transactions.worlds"

local CLIENTS, ROUNDS, KEYS = 4, 25, { table.unpack(worlds.KEYS, 1, 4) }

local function run(world, sizes, faults, seconds)
  local moving, h, running = moves_kit.start(world, sizes, { cross_slot = true }), history.new { world = world },
    { count = CLIENTS }
  local function ask(words)
    return kv_kit.ask_at(world, moving.places[1], words)[1]
  end
  assert.same({ ok = "OK" }, ask(list_append.CREATE_USER))
  for number = 1, CLIENTS do
    world:node("client" .. number, function()
      require("lunode.task").spawn(function()
        list_append.run_client(number, h, { places = moving.places, keys = KEYS, rounds = ROUNDS, pause = 0.05 })
        running.count = running.count - 1
      end)
    end)
  end
  local slow = world:fault { kind = "disk_latency", nodes = moving.nodes, seconds = 0.02 }
  if faults then
    world:swarm { duration = seconds, quiet = 1, intensity = 3, kinds = faults, nodes = moving.nodes }
  end
  moving.told = {}
  moves_worlds.keep_moving(moving, seconds)
  if faults then
    slow:stop()
    world:heal()
  end
  moving:wait(30)
  assert(world:run_until(function() return running.count == 0 end, 120), "a client never finishes")
  moving:run(faults and 5 or 0)
  local successes = list_append.check(h, KEYS, ask)
  assert.is_true(faults ~= nil or successes > 2 * ROUNDS)
end

describe("list-append transactions over several groups are strictly serializable", function()
  sim_it("while slots move", { seeds = 1, full = 100 }, function(world)
    run(world, { g1 = 1, g2 = 1, g3 = 1 }, nil, 4)
  end)

  sim_it("through crashes and partitions", { seeds = 1, full = 100 }, function(world)
    run(world, { g1 = 3, g2 = 1 }, { "split", "reset", "kill", "crash", "pause" }, 4)
  end)
end)

local function without_faults(world)
  run(world, { g1 = 1, g2 = 1 }, nil, 0)
end

local VIOLATION = "^not strictly serializable"

mutation.describe("the list-append workload detects the injected bug:", {
  {
    name = "GET overtakes a WATCH of several slots that has met a lock",
    module = "lunode.kv.groups.order", from = "return next(numbers) ~= nil and", to = "return false and",
    scenario = without_faults, violation = VIOLATION,
  },
  {
    name = "the keys of a restricted user's script in a transaction are ignored",
    module = "lunode.kv.groups.key_slots", from = "or not is_legacy and log_commands", to = "or false and log_commands",
    scenario = without_faults, violation = VIOLATION, seed = 3,
  },
})
