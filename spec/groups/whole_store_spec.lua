-- A store of many groups as a whole: etcd, the controller, an operator who gives orders at random, and clients, while
-- any of its parts fails.

local kit = require "spec.groups.placed_kit"
local worlds = require "spec.kv.groups.moves_worlds"

local FULL = os.getenv "LUNODE_FULL" == "1"
local SIZES = { g1 = 3, g2 = 3, g3 = FULL and 3 or 1 }
local SECONDS = FULL and 25 or 12 -- of faults
local COLD = 30 -- keys that nobody changes
local WITHOUT_OWNER = 15 -- seconds that a slot may be, once the faults are over

local function operate(places, names, seen)
  local ask, loop, task = worlds.asker(places), require "lunode.loop", require "lunode.task"
  task.spawn(function()
    while not seen.ends do
      local name, first = names[loop.random(1, #names)], loop.random(0, 12000)
      local move = { "move", ("%d-%d"):format(first, first + 4000), name, "rate", loop.random(0, 2) * 4000 }
      local orders = { move, move, { "add-group", name }, { "remove-group", name }, { "rebalance" }, { "cancel" } }
      local place = places[loop.random(1, #places)]
      local client <close> = require("lunode.redis").connect(place.host .. ":" .. place.port, { timeout = 3 })
      client:call("GROUPS", "CHANGE", 0, table.unpack(orders[loop.random(1, #orders)]))
      task.sleep(loop.random(100, 2000) / 1000)
    end
  end)
  task.spawn(function()
    while not seen.ends do
      local names_of_keys = ask("KEYS", "cold*")
      assert(not names_of_keys or #names_of_keys == COLD, "KEYS misses keys, or has some twice")
      task.sleep(0.3)
    end
  end)
end

-- Faults by chance seldom meet the milliseconds that matter. So these aim at the leader of a group whose slots are
-- about to change hands, or at the controller.
local function strike(store, chance)
  local group = store.groups[chance:pick(store.names)]
  local controller = (store.etcd:get "/lunode/shop/map/controller" or ""):match "/(.*)"
  for _, name in ipairs(group.names) do
    local node = group:is_up(name)
    local slots = node and node.groups:leads() and node.groups.ownership
    if slots and (slots:find "leaving" or slots:find "arriving" or name == controller and chance:chance(0.1)) then
      local kind = chance:pick { "kill", "crash", "pause", "isolate", "disk_stall", "disk_enospc" }
      return store.world:fault { kind = kind, nodes = { name }, duration = chance:between(0.5, 4) }
    end
  end
end

local function fail_all_over(store)
  local world, chance = store.world, store.world:stream "spec"
  local ends = world.now + SECONDS
  world:fault { kind = "disk_latency", nodes = store.nodes, seconds = chance:pick { 0.005, 0.1 }, duration = SECONDS }
  world:swarm {
    duration = SECONDS, intensity = 2, kinds = worlds.ALL,
    nodes = table.move(store.nodes, 1, #store.nodes, 4, { table.unpack(store.etcd.nodes) }),
  }
  while world.now < ends do
    store:run(strike(store, chance) and chance:between(1, 4) or chance:between(0.01, 0.3))
  end
end

local function wait_for_owners(store)
  local ends = store.world.now + WITHOUT_OWNER
  local owners = store.owners
  for at = 0, 16383 do
    while not (owners[at] or store.owners[at]) do
      assert(store.world.now < ends, ("slot %d stays without an owner"):format(at))
      store:run(0.1)
    end
  end
end

sim_it("a store loses nothing, and comes to a true map, whatever is ordered and whatever fails",
  { seeds = 1, full = 60 }, function(world)
    local store, seen, words = kit.start(world, SIZES, { log_keep = 5000 }), { ends = false }, { "MSET" }
    for i = 1, COLD do
      words[2 * i], words[2 * i + 1] = "cold" .. i, ("v"):rep(400)
    end
    assert.same({ { ok = "OK" } }, store:ask("g1", words))
    store:order "rebalance"
    local check = worlds.clients(store)
    world:node("operator", operate, { store.places, store.names, seen })
    fail_all_over(store) -- which raises where a slot has two owners
    seen.ends = true
    store:heal()
    wait_for_owners(store)
    check()
    store:wait(60)
    store:agree()
    for _, name in ipairs(store.names) do
      assert.equal(COLD, #store:ask(name, { "KEYS", "cold*" })[1])
    end
  end)
