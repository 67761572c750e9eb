-- Groups whose map is in etcd, in simulated worlds: who comes gets a place, and nobody but moves waits for etcd.

local cluster_kit = require "spec.kv.cluster.kit"
local etcd = require "lunode.etcd"
local kv_kit = require "spec.kv.sim_kit"
local placed = require "spec.groups.placed_kit"
local maps = require "lunode.groups.map"
local shards = require "lunode.kv.cluster.shards"

-- What a node says to GROUPS CHANGE.
local function change(world, groups, name, ...)
  return kv_kit.ask_at(world, groups[name].places[1], { "GROUPS", "CHANGE", "0", ... })[1]
end

-- Groups of one member each, "g1-1", …; a list of their names begins them in this order. The first one gets all slots.
local function start(world, server, names)
  local groups = {}
  for _, name in ipairs(names) do
    groups[name] = cluster_kit.cluster(world, 1, {
      prefix = name .. "-", groups = { name = name, topology = { endpoints = server.endpoints, name = "shop" } },
    })
    world:run(1)
    while name == names[1] and type(change(world, groups, name, "add-group", name)) ~= "string" do
      world:run(1)
    end
  end
  return groups
end

local function node_of(groups, name)
  return groups[name]:is_up(name .. "-1")
end

-- Waits until each node has a map for which this holds.
local function agree(world, groups, what, holds)
  local names = {}
  for name in pairs(groups) do
    names[#names + 1] = name
  end
  assert(world:run_until(function()
    for _, name in ipairs(names) do
      local node = node_of(groups, name)
      if not node or not holds(node.groups.map) then
        return false
      end
    end
    return true
  end, 60), what)
end

local function has_two(map)
  return map.groups.g1 and map.groups.g2 and #map.moves == 0
end

describe("groups whose map is in etcd", function()
  sim_it("get a place as they come, and slots when they are given some", { seeds = 1 }, function(world)
    local groups = start(world, etcd.simulate(world, "etcd"), { "g1", "g2" })
    agree(world, groups, "no map of two", has_two)
    local map = node_of(groups, "g2").groups.map
    assert.same({ g1 = 16384, g2 = 0 }, (maps.counts(map)))
    assert.same({ 0, 1 }, { map.groups.g1.number, map.groups.g2.number })
    assert.equal("g1-1:16380", map.groups.g1.nodes["g1-1"])
    assert.same({ { ok = "OK" } }, kv_kit.ask_at(world, groups.g1.places[1], { "SET", "a", "1" }))
    assert.same({ "1" }, kv_kit.ask_at(world, groups.g2.places[1], { "GET", "a" }))
  end)

  sim_it("get a controller although the reply to its election is lost", { seeds = 1 }, function(world)
    local is_lost = false
    world:on_load(function(_, name, module)
      local new = name == "lunode.groups.controller" and module.new
      if new then
        function module.new(topology)
          local txn = topology.client.txn
          function topology.client.txn(client, request)
            local err, result = txn(client, request)
            if not is_lost and request.success[1].put:find "controller$" then
              is_lost = true
              return { code = "ECONNRESET", message = "Connection reset by peer" }
            end
            return err, result
          end
          return new(topology)
        end
      end
    end)
    placed.start(world, { g1 = 1 })
    assert.is_true(is_lost)
  end)

  sim_it("end a move that was ordered while etcd's reply to the controller was late", { seeds = 1 }, function(world)
    local is_held = false
    world:on_load(function(node, name, module)
      if node.name == "g1-1" and name == "lunode.groups.controller" then
        local new = module.new
        function module.new(topology)
          local txn = topology.client.txn
          function topology.client.txn(...)
            local err, result = txn(...)
            while is_held do
              require("lunode.task").sleep(0.1)
            end
            return err, result
          end
          return new(topology)
        end
      end
    end)
    local store = placed.start(world, { g1 = 1 })
    is_held = true
    store:add("g2", 1)
    assert(world:run_until(function()
      return store:read_map().groups.g2
    end))
    world:run(1)
    assert.is_string(change(world, store.groups, "g2", "move", "0-9", "g2"))
    world:run(0.5)
    is_held = false
    store:wait()
  end)

  sim_it("hear from their own leader who leads the others", { seeds = 1 }, function(world)
    local server = etcd.simulate(world, "etcd")
    local groups = start(world, server, { "g1" })
    local three = cluster_kit.cluster(world, 3, {
      prefix = "g2-", groups = { name = "g2", topology = { endpoints = server.endpoints, name = "shop" } },
    })
    assert(world:run_until(function()
      for i = 1, 3 do
        local node = three:is_up("g2-" .. i)
        local report = node and node.groups.reports.g1
        if not report or report.leader ~= "g1-1" then
          return false
        end
      end
      return node_of(groups, "g1").groups.reports.g2
    end, 20))
  end)

  sim_it("send clients to living members only, with or without etcd", { seeds = 1 }, function(world)
    local store = placed.start(world, { g1 = 3, g2 = 1 })
    local g1, asked = store.groups.g1, node_of(store.groups, "g2")
    local function await_listed(count)
      assert(world:run_until(function()
        local listed = shards.master_first(shards.list(asked)[1], true)
        for _, member in ipairs(listed) do
          if not g1:is_up(member.id) then
            return false
          end
        end
        return #listed == count and g1:is_up(listed[1].id).groups:leads()
      end, 20), "a dead member is listed, or a living one is not")
    end
    await_listed(3)
    local follower = g1:leader() == "g1-1" and "g1-2" or "g1-1"
    world:kill(follower)
    await_listed(2)
    world:restart(follower)
    await_listed(3)
    for _, name in ipairs(store.etcd.nodes) do
      world:kill(name)
    end
    world:kill(g1:leader())
    await_listed(2)
  end)

  sim_it("serve on without etcd, also after a restart, and give it the map back", { seeds = 1 }, function(world)
    local server = etcd.simulate(world, "etcd", { members = 1 })
    local groups = start(world, server, { "g1", "g2" })
    agree(world, groups, "no map of two", has_two)
    local version = node_of(groups, "g1").groups.map.version
    world:run(1) -- it is in their logs
    world:kill "etcd"
    world:crash "g1-1"
    world:run(30)
    world:restart "g1-1"
    groups.g1:leader()
    assert.same({ { ok = "OK" } }, kv_kit.ask_at(world, groups.g1.places[1], { "SET", "a", "1" }))
    assert.matches("etcd cannot be reached", change(world, groups, "g1", "rebalance").err)
    assert.equal(version, node_of(groups, "g1").groups.map.version)
    world:restart "etcd"
    world:node("operator", function(endpoints) -- has brought an old backup of etcd back
      local task = require "lunode.task"
      task.run(function()
        local client <close> = require("lunode.etcd").connect { endpoints = endpoints }
        client:put("/lunode/shop/map", require("lunode.groups.map").encode(require("lunode.groups.map").new "shop"))
      end)
    end, { server.endpoints })
    world:run(3)
    assert.equal(version, node_of(groups, "g1").groups.map.version)
    local text = change(world, groups, "g2", "rebalance")
    assert.equal(version + 1, maps.decode(text).version)
  end)

  sim_it("say where slots are, when somebody has gone on with an old map", { seeds = 1 }, function(world)
    local server = etcd.simulate(world, "etcd")
    local groups = start(world, server, { "g1", "g2" })
    agree(world, groups, "no map of two", has_two)
    local old = node_of(groups, "g1").groups.map
    assert.is_string(change(world, groups, "g1", "move", "100-199", "g2"))
    local function has_moved(map)
      return maps.counts(map).g2 == 100 and #map.moves == 0
    end
    agree(world, groups, "no slots moved", has_moved)
    local version = node_of(groups, "g1").groups.map.version + 5
    world:node("operator", function(endpoints, text)
      local task = require "lunode.task"
      task.run(function()
        local client <close> = require("lunode.etcd").connect { endpoints = endpoints }
        client:put("/lunode/shop/map", text)
      end)
    end, { server.endpoints, maps.encode(maps.with(old, { version = version })) })
    agree(world, groups, "the old map is believed", function(map)
      return map.version > version and has_moved(map)
    end)
  end)

  sim_it("change their map by one of them, and by another one once that is gone", { seeds = 1 }, function(world)
    local groups = start(world, etcd.simulate(world, "etcd"), { "g1", "g2" })
    agree(world, groups, "no map of two", has_two)
    assert.is_string(change(world, groups, "g2", "rebalance", "rate", "1000"))
    agree(world, groups, "no move", function(map) return #map.moves == 1 and map.rate == 1000 end)
    world:kill "g1-1" -- it was there first, and so controls
    local move = node_of(groups, "g2").groups.map.moves[1]
    assert.is_string(change(world, groups, "g2", "cancel", tostring(move.id)))
    groups.g1 = nil
    agree(world, groups, "nobody has ended the move", function(map) return #map.moves == 0 end)
  end)

  sim_it("write their report again after a deposed leader has overwritten it", { seeds = 1 }, function(world)
    local store, key = placed.start(world, { g1 = 1 }), "/lunode/shop/reports/g1"
    store:run(2)
    local report = assert(store.etcd:get(key))
    world:node("deposed", function(endpoints)
      require("lunode.task").run(function()
        local client <close> = require("lunode.etcd").connect { endpoints = endpoints }
        client:put(key, "{}")
        client:delete(key) -- as when its lease ends
      end)
    end, { store.etcd.endpoints })
    store:run(3)
    assert.equal(report, store.etcd:get(key))
  end)

  sim_it("have a controller that changes nothing once another one has its key", { seeds = 1 }, function(world)
    local store = placed.start(world, { g1 = 1 })
    world:node("another", function(endpoints)
      local task = require "lunode.task"
      task.run(function()
        local client <close> = require("lunode.etcd").connect { endpoints = endpoints }
        client:put("/lunode/shop/map/controller", "g9/n9")
        task.sleep(5)
        client:delete "/lunode/shop/map/controller"
      end)
    end, { store.etcd.endpoints })
    store:run(1)
    store:add("g2", 1)
    store:run(3)
    assert.is_string(store.etcd:get "/lunode/shop/nodes/g2/g2-1")
    assert.is_nil(store:read_map().groups.g2)
    store:run(5)
    assert.is_table(store:read_map().groups.g2)
  end)

  for _, case in ipairs { { "at once" }, { "also where the leader dies that was copying", is_killed = true } } do
    sim_it("end a move that is cancelled, " .. case[1], { seeds = 1 }, function(world)
      local store = placed.start(world, { g1 = 1, g2 = 3 })
      store:ask("g1", { "SET", "a", ("v"):rep(100000) })
      store:order("move", "15495", "g2", "rate", "1000")
      store:wait_for_state("g2", 15495, "arriving")
      store:order "cancel"
      if case.is_killed then
        world:run(0.1)
        world:kill(store.groups.g2:leader())
      end
      store:wait(15)
      assert.equal("g1", store.owners[15495])
    end)
  end

  sim_it("come to one map, whatever fails meanwhile", { seeds = 1 }, function(world)
    local groups = start(world, etcd.simulate(world, "etcd"), { "g1", "g2", "g3" })
    local highest = 0
    for _ = 1, 5 do
      world:swarm { duration = 5 }
      world:run(5)
      for name in pairs(groups) do
        local node = node_of(groups, name)
        highest = math.max(highest, node and node.groups.map.version or 0)
      end
    end
    agree(world, groups, "they differ", function(map)
      return map.groups.g1 and map.groups.g2 and map.groups.g3 and map.version >= highest and #map.moves == 0
    end)
    local counts = maps.counts(node_of(groups, "g1").groups.map)
    assert.equal(16384, math.max(counts.g1, counts.g2, counts.g3)) -- one was first, whatever it believed of the others
  end)
end)
