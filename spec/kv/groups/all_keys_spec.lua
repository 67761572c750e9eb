-- Commands about all keys, while slots move: each key counts once.

local groups_kit = require "spec.kv.groups.kit"
local kit = require "spec.kv.groups.moves_kit"
local kv_kit = require "spec.kv.sim_kit"

local COUNT = 60
local OK = { ok = "OK" }

-- Three groups; all slots of the first one begin to move to the second one, slowly.
local function start(world)
  local moving, commands, names = kit.start(world, { g1 = 1, g2 = 1, g3 = 1 }), {}, {}
  for i = 1, COUNT do
    names[i] = "key" .. i
    commands[i] = { "SET", names[i], ("v"):rep(600), "EX", "40" }
  end
  table.sort(names)
  kv_kit.ask_at(world, moving.places[1], table.unpack(commands))
  moving.map.rate = 10000
  moving:move(0, 5460, "g1", "g2")
  return moving, names
end

local function look(client)
  local scanned, cursor = {}, "0"
  repeat
    local reply = assert(client:scan(cursor, "COUNT", 20))
    cursor = reply[1]
    table.move(reply[2], 1, #reply[2], #scanned + 1, scanned)
  until cursor == "0"
  local listed = assert(client:keys "*")
  table.sort(scanned)
  table.sort(listed)
  return { scanned, listed, (assert(client:dbsize())) }
end

describe("while slots move", function()
  sim_it("SCAN, KEYS and DBSIZE meet each key once, at any node", { seeds = 1, full = 100 }, function(world)
    local moving, names = start(world)
    local seen = {}
    world:node("clients", function()
      local redis, task = require "lunode.redis", require "lunode.task"
      for _, node in ipairs(moving.nodes) do
        task.spawn(function()
          local client = redis.connect(node .. ":6380")
          while true do
            table.insert(seen, look(client))
            task.sleep(0.01)
          end
        end)
      end
    end)
    moving:wait()
    assert.is_true(#seen > 10)
    for _, one in ipairs(seen) do
      assert.same({ names, names, COUNT }, one)
    end
  end)

  for _, moment in ipairs { { "g2", "arriving" }, { "g1", "leaving" }, { "g2", "here" } } do
    sim_it(("FLUSHALL deletes what came before it and no more, where slots are %s"):format(moment[2]),
      { seeds = 1, full = 50 }, function(world)
        local moving = start(world)
        moving:wait_for_state(moment[1], 3500, moment[2])
        assert.same({ OK, OK }, kv_kit.ask_at(world, moving.places[3], { "FLUSHALL" }, { "SET", "later", "v" }))
        moving:wait()
        assert.same({ { "later" }, 1 }, kv_kit.ask_at(world, moving.places[1], { "KEYS", "*" }, { "DBSIZE" }))
        moving:agree()
      end)
  end

  sim_it("the new group's own KEYS and FLUSHALL leave alone what is arriving", { seeds = 1 }, function(world)
    local moving = start(world)
    moving:wait()
    local first, second = groups_kit.redirecting(moving.places[1]), groups_kit.redirecting(moving.places[2])
    moving.map.rate = 1000
    for i = 1, 10 do
      kv_kit.ask_at(world, second, { "SET", kit.key(0, i), ("v"):rep(600), "EX", "12" })
    end
    moving:move(0, 0, "g2", "g1")
    moving:run(3)
    assert.same({ {}, OK }, kv_kit.ask_at(world, first, { "KEYS", "*" }, { "FLUSHALL" }))
    moving:wait()
    assert.equal(10, #kv_kit.ask_at(world, first, { "KEYS", "*" })[1])
    moving:run(10)
    assert.same({ 0 }, kv_kit.ask_at(world, first, { "DBSIZE" })) -- they still expire
  end)

  sim_it("a node whose map is old finds the keys of a group that had none", { seeds = 1 }, function(world)
    local moving, names = start(world)
    moving:wait()
    moving:run(1)
    moving.groups.g3:is_up("g3-1").groups.set_map = function() end -- as without etcd
    moving:move(0, 5460, "g2", "g1")
    moving:wait()
    assert.same({ #names }, kv_kit.ask_at(world, moving.places[3], { "DBSIZE" }))
  end)
end)
