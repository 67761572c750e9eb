-- Disaster recovery of a sharded deployment: restored backups, empty replacements, and the fence for the old cluster.

local cluster_kit = require "spec.kv.cluster.kit"
local etcd = require "lunode.etcd"
local followed = require "lunode.kv.cluster.followed"
local kv_kit = require "spec.kv.sim_kit"
local maps = require "lunode.groups.map"
local placed = require "spec.groups.placed_kit"
local resp = require "lunode.resp"
local tier = require "spec.support.tier"
local transitions = require "lunode.groups.transitions"

local full_it = tier.full_only(sim_it)

local SEEDS = { seeds = 1, full = 3 }
local OK = { ok = "OK" }
local ALICE, BOB, CAROL = "749", "8955", "6206" -- the slots of these keys

local function ask(group, ...)
  return kv_kit.ask_at(group.world, group.places[1], { ... })[1]
end

local function node_of(group)
  return group:is_up(group.names[1])
end

local function await(world, what, holds)
  assert(world:run_until(holds, 40), what)
end

local function await_slot(group, slot)
  await(group.world, "the slot is never served", function()
    return node_of(group) and node_of(group).groups.ownership.served[tonumber(slot)]
  end)
end

local function await_candidate(store, name)
  await(store.world, "no candidate is listed", function()
    return store.etcd:get "/lunode/shop/map" and (store:read_map().groups[name] or {}).waiting
  end)
end

-- g1 has alice and carol, and g2 has bob.
local function start(world)
  local store = placed.start(world, { g1 = 1, g2 = 1 })
  assert.same(OK, ask(store.groups.g1, "MSET", "alice", "a", "bob", "b", "carol", "c"))
  store:order("move", BOB, "g2")
  store:wait()
  return store, store.groups.g1, store.groups.g2
end

local function back_up(group)
  local node, rows = node_of(group), {}
  for row, value in node.db.store:scan "" do
    rows[#rows + 1] = { row, value }
  end
  return { rows = rows, index = node.cluster.applied, entries = {} }
end

-- Adds the log since a backup, as `lunode backup --continuous` does.
local function catch_up(backup, group)
  local source = followed.new(node_of(group))
  for i, entry in ipairs(source.log():read(backup.index + 1, source.last(), 1 << 30)) do
    backup.entries[i] = source.translate(entry, 0)
  end
end

local function write_backup(backup)
  local store, log = require("lunode.store").open("data", { for_node = true }), require("lunode.log").open "data/log"
  for _, row in ipairs(backup.rows) do
    store:put(row[1], row[2])
  end
  store:advance(backup.index)
  assert(store:commit(true))
  assert(log:truncate_prefix(backup.index, 0))
  for _, entry in ipairs(backup.entries) do
    assert(log:append(entry.type, entry.payload, 0))
  end
  store:close()
  log:close()
end

-- Starts another cluster with the name of a group: from a backup, or empty.
local function start_another(store, name, prefix, backup)
  return cluster_kit.cluster(store.world, 1, {
    prefix = prefix, groups = store:options_of(name),
    prepare = function(state)
      if backup and state.lives == 0 then
        write_backup(backup)
      end
    end,
  })
end

local function order(group, ...)
  local reply = ask(group, "GROUPS", "CHANGE", "0", ...)
  assert(type(reply) == "string", reply.err)
end

local function lose_everything(store)
  for _, name in ipairs(store.nodes) do
    store.world:kill(name)
  end
  store.etcd = etcd.simulate(store.world, "new-etcd", { members = 1 })
end

describe("a deployment that is restored with an empty etcd", function()
  sim_it("keeps every key that a backup has, even if slots have moved between the backups", SEEDS,
    function(world)
      local store, g1, g2 = start(world)
      store:order("move", CAROL, "g2")
      store:wait()
      local of_g2 = back_up(g2) -- has bob and carol
      store:order("move", BOB, "g1")
      store:wait()
      local of_g1 = back_up(g1) -- has alice, bob, and the newer map
      lose_everything(store)
      local r2 = start_another(store, "g2", "r2-", of_g2)
      await_candidate(store, "g2")
      assert.matches("CLUSTERDOWN", ask(r2, "GET", "bob").err)
      assert.matches("being restored", ask(r2, "GROUPS", "CHANGE", "0", "add-group", "g2").err)
      assert.same({}, store:read_map().groups.g1.nodes)
      local r1 = start_another(store, "g1", "r1-", of_g1)
      await_slot(r1, BOB)
      await_slot(r2, CAROL)
      assert.same({ "a", "b", "c" }, ask(r2, "MGET", "alice", "bob", "carol"))
      assert.same({ 2, 1 }, { node_of(r1).db.keys, node_of(r2).db.keys })
    end)

  full_it("deletes nothing if another deployment has taken its name", SEEDS, function(world)
    local store = placed.start(world, { g1 = 1 })
    assert.same(OK, ask(store.groups.g1, "SET", "alice", "a"))
    local backup = back_up(store.groups.g1)
    lose_everything(store)
    local other = start_another(store, "g1", "other-")
    await(world, "it never registers", function() return node_of(other) and node_of(other).groups.map.groups.g1 end)
    order(other, "add-group", "g1")
    await_slot(other, ALICE)
    world:kill "other-1"
    local restored = start_another(store, "g1", "r1-", backup)
    await(world, "it is never found down", function()
      return (store:read_map().groups.g1.waiting or {}).is_down
    end)
    world:run(2)
    assert.matches("CLUSTERDOWN", ask(restored, "GET", "alice").err)
    order(restored, "replace-group", "g1")
    await_slot(restored, ALICE)
    assert.equal("a", ask(restored, "GET", "alice"))
  end)
end)

describe("a second cluster with the name of a group", function()
  sim_it("serves only after replace-group has fenced the first one", SEEDS, function(world)
    local store, g1, g2 = start(world)
    local copy = start_another(store, "g2", "copy-", back_up(g2))
    await_candidate(store, "g2")
    assert.same(OK, ask(g1, "SET", "bob", "newer"))
    assert.matches("CLUSTERDOWN", ask(copy, "SET", "bob", "x").err)
    assert.same({ ["g2-1"] = "g2-1:16380" }, store:read_map().groups.g2.nodes)
    world:fault { kind = "disk_latency", nodes = { "g2-1" }, seconds = 1, duration = 3 } -- the fence takes a while
    order(g1, "replace-group", "g2")
    await_slot(copy, BOB)
    assert.is_nil(node_of(g2).groups.ownership.served[tonumber(BOB)])
    assert.equal("b", ask(g1, "GET", "bob"))
    local dbsize, flushall = ask(g2, "DBSIZE"), ask(g2, "FLUSHALL")
    assert.equal(1, node_of(g2).db.keys)
    assert.matches("^CLUSTERDOWN another cluster has replaced this one", dbsize.err)
    assert.same(dbsize, flushall)
    for _, name in ipairs(store.etcd.nodes) do
      world:kill(name)
    end
    world:crash "g2-1"
    world:restart "g2-1"
    g2:leader()
    assert.matches("CLUSTERDOWN", ask(g2, "SET", "bob", "x").err)
    assert.matches("another cluster has replaced this one", ask(g2, "GROUPS", "MAP").err)
    assert.equal(1, node_of(g2).db.keys)
  end)

  sim_it("does not take over while the first one restarts", SEEDS, function(world)
    local store, g1, g2 = start(world)
    start_another(store, "g2", "copy-", back_up(g2))
    assert.same(OK, ask(g1, "SET", "bob", "newer"))
    world:kill "g2-1"
    await(world, "it is never found down", function()
      return (store:read_map().groups.g2.waiting or {}).is_down or store:read_map().retired
    end)
    world:run(2)
    assert.is_nil(store:read_map().retired)
    world:restart "g2-1"
    await_slot(g2, BOB)
    assert.equal("newer", ask(g2, "GET", "bob"))
  end)

  sim_it("does not take over when etcd loses the map", SEEDS, function(world)
    local store = placed.start(world, { g1 = 1 })
    local g1 = store.groups.g1
    local copy = start_another(store, "g1", "copy-", back_up(g1))
    await_candidate(store, "g1")
    assert.same(OK, ask(g1, "SET", "alice", "newer"))
    world:kill "g1-1"
    store.etcd:forget()
    world:run(45) -- its watch takes half a minute to notice
    assert.matches("CLUSTERDOWN", ask(copy, "GET", "alice").err)
    world:restart "g1-1"
    await_slot(g1, ALICE)
    world:run(5)
    assert.equal("newer", ask(g1, "GET", "alice"))
  end)

  sim_it("brings the moves in the log of its continuous backup to the replacement", SEEDS,
    function(world)
      local store, g1, g2 = start(world)
      local backup = back_up(g2)
      store:order("move", CAROL, "g2")
      store:order("move", BOB, "g1")
      store:wait()
      assert.same(OK, ask(g2, "SET", "carol", "newer"))
      catch_up(backup, g2)
      world:kill "g2-1"
      local restored = start_another(store, "g2", "r2-", backup)
      await_candidate(store, "g2")
      order(g1, "replace-group", "g2")
      await_slot(restored, CAROL)
      assert.same({ "b", "newer" }, ask(g1, "MGET", "bob", "carol"))
      assert.equal(1, node_of(restored).db.keys)
      world:restart "g2-1"
      await(world, "the old group is never fenced", function()
        return node_of(g2) and node_of(g2).groups.is_fenced and node_of(g2).health.state == "fenced"
      end)
      world:run(2)
      assert.same({ ["r2-1"] = "r2-1:16380" }, store:read_map().groups.g2.nodes)
    end)

  sim_it("does not take a slot back by an entry that is committed after its fence", SEEDS, function(world)
    local store, g1, g2 = start(world)
    order(g1, "move", BOB, "g1")
    store:wait_for_state("g2", tonumber(BOB), "leaving")
    world:kill "g2-1"
    local empty = start_another(store, "g2", "empty-")
    await(world, "it is never found down", function()
      return (store:read_map().groups.g2.waiting or {}).is_down
    end)
    order(g1, "replace-group", "g2")
    await(world, "it never takes over", function() return store:read_map().groups.g2.nodes[empty.names[1]] end)
    world:partition { { "g1-1" }, { "g2-1" } } -- the outcome of the handover stays unknown
    world:restart "g2-1"
    await(world, "it is never fenced", function() return node_of(g2) and node_of(g2).groups.is_fenced end)
    local node, is_applied = node_of(g2), false
    local leaving = transitions.leaving(node.db.store, "g1")
    assert.equal(tonumber(BOB), leaving.first)
    node.writes:submit_and_tell("stay", { "g1", tostring(leaving.number) }, function() is_applied = true end)
    await(world, "the entry is never applied", function() return is_applied end)
    assert.equal("refused", node.groups.ownership:state(leaving.first))
  end)

  sim_it("starts empty by replace-group, with the users, and ends a handover that was in doubt", SEEDS,
    function(world)
      local store, g1 = start(world)
      assert.same(OK, ask(g1, "ACL", "SETUSER", "ann", "on", ">hers"))
      order(g1, "move", CAROL, "g2")
      store:wait_for_state("g1", tonumber(CAROL), "leaving")
      world:kill "g2-1"
      local empty = start_another(store, "g2", "empty-")
      await(world, "it is never found down", function()
        return (store:read_map().groups.g2.waiting or {}).is_down
      end)
      world:run(2)
      assert.matches("CLUSTERDOWN", ask(empty, "GET", "bob").err)
      order(g1, "replace-group", "g2")
      await_slot(empty, BOB)
      assert.is_table(node_of(empty).acl:find "ann")
      await(world, "the move never ends", function() return not store:read_map().moves[1] end)
      assert.same({ resp.null, "c" }, ask(empty, "MGET", "bob", "carol"))
      assert.same({ g1 = 16383, g2 = 1 }, (maps.counts(store:read_map())))
    end)
end)

full_it("a move to a dead group can be cancelled, and the group removed", SEEDS, function(world)
  local store = placed.start(world, { g1 = 1, g2 = 1 })
  local g1 = store.groups.g1
  world:kill "g2-1"
  order(g1, "add-group", "g2")
  order(g1, "cancel")
  await(world, "the move never ends", function() return not node_of(g1).groups.map.moves[1] end)
  assert.matches("cancelled", ask(g1, "GROUPCOPY", "BEGIN", "g2", "1", "2", "9000", "9000", "10").err)
  assert.matches("is empty", ask(g1, "GROUPCOPY", "BEGIN", "g2", "1", "99", "9000", "8000", "10").err)
  order(g1, "remove-group", "g2")
  assert.equal(0, ask(g1, "DBSIZE"))
end)
