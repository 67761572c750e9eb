-- Services whose operations have keys, spread over groups.

local kit = require "spec.service.kit"
local mailbox = require "spec.support.mailbox"
local service = require "lunode.service"
local slot = require "lunode.slot"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local SCRIPT = "spec/service/tally.lua"

-- The slots of the keys that the last spec counts with.
local KEYS = {}
for _, key in ipairs { "own1", "own2", "shared0", "shared1", "shared2", "shared3", "shared4" } do
  KEYS[#KEYS + 1] = tostring(slot.of(key))
end
KEYS = table.concat(KEYS, ",")

-- Runs a task on a node of its own, with a client; returns a function that says whether it has ended.
local function client(world, name, addresses, fn)
  local state = { done = false }
  world:node(name, function()
    local services = require "lunode.service"
    local task = require "lunode.task"
    task.spawn(function()
      local c <close> = services.connect(addresses, { timeout = 60 })
      fn(c, task)
      state.done = true
    end)
  end)
  return function()
    return state.done
  end
end

describe("a service that is spread", function()
  sim_it("shows an operation the rows of its own key, and goes through all keys without one", { seeds = 1 },
    function(world)
      local addresses, seen = service.simulate(world, SCRIPT, 1), {}
      assert(world:run_until(client(world, "c", addresses, function(c)
        c:add("a", 1)
        c:add("b", 2)
        c:add(7, 4)
        c:transfer("{bank}x", "{bank}y", 5)
        seen = {
          c:read "a", c:read "7", c:list "{bank}z", c:total(), c:double(), c:total(),
          select(2, c:transfer("a", "b", 1)).code, select(2, c:add({}, 1)).code, #c:id "a",
        }
      end)))
      assert.same({ 1, 4, { { "{bank}x", -5 }, { "{bank}y", 5 } }, { 7 }, { 4 }, { 14 }, "EINVAL", "EINVAL", 32 }, seen)
    end)

  sim_it("is served by the group that has the key, whoever is asked", { seeds = 1 }, function(world)
    local addresses, _, groups = service.simulate(world, SCRIPT, { g1 = 1, g2 = 1 })
    groups:order("add-group", "g1")
    groups:order("move", "0-8191", "g2")
    assert(world:run_until(function() return groups:are_settled() end, 60))
    local total = 0
    for i, address in ipairs(addresses) do
      assert(world:run_until(client(world, "c" .. i, { address }, function(c)
        for key = 1, 20 do
          assert(c:add(key, 1) == i)
        end
        local sums = c:total()
        total = sums[1] + sums[2]
      end)))
      assert.equal(20 * i, total)
    end
  end)

  sim_it("serves a key through every member while its slot is being copied", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[sharded = true, keys = { set = 1, size = 1 },
      write = { set = function(ctx, key, row, size) ctx.store:put(key .. row, ("x"):rep(size)) return size end },
      read = { size = function(ctx, key, row) return #ctx.store:get(key .. row) end },
    ]], { members = { g1 = 1, g2 = 3 } })
    cluster.groups:order("add-group", "g1")
    for row = 1, 4 do
      assert(cluster:run(function(c) return c:set("k", row, 100000) end))
    end
    cluster.groups:order("move", tostring(slot.of "k"), "g2", "rate", "1000")
    local function is_arriving(name)
      return cluster:member(name).groups.ownership:state(slot.of "k") == "arriving"
    end
    for i, name in ipairs { "g2-1", "g2-2", "g2-3" } do
      cluster:till("the copy", function() return is_arriving(name) end)
      assert.equal(i, cluster:call(name, "set", "k", 5, i))
      assert.equal(i, cluster:run(function(c) return c:size("k", 5) end, { name .. ":7000" }))
      assert.same({ i }, cluster:redis(name, { "size", "k", "5" }))
      assert.equal(200, select(2, cluster:http(name, "/size", { "k", 5 })))
      assert(is_arriving(name))
    end
  end)

  sim_it("says what is missing where no group has keys yet, and that an answer of another group is lost", { seeds = 1 },
    function(world)
      local addresses, _, groups = service.simulate(world, SCRIPT, { g1 = 1, g2 = 1 })
      local errs = {}
      local function ask()
        local peer <close> = require("lunode.rpc").peer(addresses[1])
        local _, err = peer:call("add", { 1, 1 }, { timeout = 20 })
        errs[#errs + 1] = err
      end
      local function add(name)
        local done = client(world, name, addresses, ask)
        assert(world:run_until(done, 60))
      end
      add "early"
      assert.matches("no group has any slots yet: `lunode cluster add-group g1`", errs[1].message, 1, true)
      groups:order("add-group", "g1")
      groups:order("move", tostring(slot.of "1"), "g2")
      assert(world:run_until(function() return groups:are_settled() end, 60))
      world:kill "g2-1"
      add "late"
      assert.not_equal("EMOVED", errs[2].code)
    end)

  sim_it("has its users at a group that comes later, and does not wait for that one until then", { seeds = 1 },
    function(world)
      local addresses, _, groups = service.simulate(world, SCRIPT, { g1 = 1, g2 = 1 })
      local seen = {}
      world:run(5)
      world:kill "g2-1"
      groups:order("add-group", "g1")
      assert(world:run_until(client(world, "admin", { addresses[1] }, function(c)
        c:add("a", 1)
        seen = { c:total(), (c:call("service.acl", { "SETUSER", "default", "-add" })) }
      end), 2))
      assert.same({ { 1 }, "OK" }, seen)
      world:run(20)
      world:restart "g2-1"
      assert(world:run_until(client(world, "user", { addresses[2] }, function(c)
        seen = { select(2, c:add("a", 1)).code, (c:read "a") }
      end), 20))
      assert.same({ "EPERM", 1 }, seen)
    end)

  sim_it("does a call whose group was starting again", { seeds = 1, full = 20 }, function(world)
    local addresses, _, groups = service.simulate(world, SCRIPT, { g1 = 1, g2 = 1 })
    groups:order("add-group", "g1")
    groups:order("move", tostring(slot.of "k"), "g2")
    assert(world:run_until(function() return groups:are_settled() end, 60))
    local ended = client(world, "c", { addresses[1] }, function(c, task)
      for n = 1, 10 do
        assert(assert(c:add("k", 1)) == n)
        task.sleep(0.2)
      end
    end)
    world:run(0.8)
    world:fault { kind = "crash", nodes = { "g2-1" }, duration = 0.1 }
    assert(world:run_until(ended, 60))
  end)

  sim_it("remembers requests, ids and when rows end where a key has moved to", { seeds = 1 }, function(world)
    local addresses, _, groups = service.simulate(world, SCRIPT, { g1 = 1, g2 = 1 })
    groups:order("add-group", "g1")
    local seen, later = {}, {}
    local function look(into, address)
      return function(c)
        local peer <close> = require("lunode.rpc").peer(address)
        local hello = peer:call "service.hello"
        into.since = seen.since or hello[3]
        into.answer = peer:call("service.call", { "add", { "k", 5 }, ("i"):rep(16), into.since, false })
        into.sum, into.id, into.rows = c:read "k", c:id "k", c:list "k"
      end
    end
    assert(world:run_until(client(world, "before", addresses, function(c)
      c:keep("k", "short", 1, 20)
      c:keep("k", "long", 1, 1000)
      look(seen, addresses[1])(c)
    end)))
    groups:order("move", tostring(slot.of "k"), "g2")
    assert(world:run_until(function() return groups:are_settled() end, 60))
    world:run(20)
    assert(world:run_until(client(world, "after", addresses, look(later, addresses[2]))))
    assert.same({ 5, 5 }, { seen.answer[2], seen.sum })
    assert.same({ 5, 5 }, { later.answer[2], later.sum })
    assert.same({ { "long", 1 }, { "short", 1 }, { "sum", 5 } }, seen.rows)
    assert.same({ { "long", 1 }, { "sum", 5 } }, later.rows)
    assert.is_true(later.id > seen.id)
  end)

  sim_it("counts each call once while slots move, and leaders are killed and cut off", { seeds = 1, full = 50 },
    function(world)
      local addresses, _, groups = service.simulate(world, SCRIPT, { g1 = 3, g2 = 1 })
      groups:order("add-group", "g1")
      local ended, calls, sums = {}, 0, nil
      for i = 1, 2 do
        ended[i] = client(world, "c" .. i, { addresses[i], addresses[i + 2] }, function(c, task)
          for n = 1, 40 do
            assert(c:add("own" .. i, 1) == n)
            assert(c:add("shared" .. n % 5, 1))
            calls = calls + 2
            task.sleep(0.2)
          end
        end)
      end
      local members = {}
      for _, address in ipairs(addresses) do
        members[#members + 1] = address:match "^[^:]+"
      end
      world:swarm { duration = 8, kinds = { "split", "reset", "kill", "crash" }, nodes = members }
      for turn = 1, 3 do
        groups:order("move", KEYS, turn % 2 == 1 and "g2" or "g1")
        assert(world:run_until(function() return groups:are_settled() end, 120))
      end
      for i = 1, 2 do
        assert(world:run_until(ended[i], 300))
      end
      assert(world:run_until(client(world, "end", addresses, function(c)
        sums = c:total()
      end)))
      assert.equal(160, calls)
      assert.equal(calls, sums[1] + sums[2])
    end)
end)

sim_it("a shard's leader that stops listening hands over without an error", { seeds = 1 }, function(world)
  local cluster = kit.start(world, SCRIPT, { members = { g1 = 2 } })
  cluster.groups:order("add-group", "g1")
  cluster:wait_for_moves()
  local leader = cluster:roles()
  world:fault { kind = "latency", nodes = cluster.names, latency = 0.05 } -- so that the handover spans several ticks
  cluster:inside(leader, function(member)
    member:stop()
  end)
  cluster:till("the leader to stop", function()
    return cluster.members[leader].closed
  end)
end)

sim_it("a service answers forwarded calls, waits and watches when another group's leader freezes",
  { seeds = 1, full = 20 }, function(world)
    local cluster = kit.start(world, mailbox.sharded_script(), { members = { g1 = 3, g2 = 1 } })
    local other = { cluster.addresses[4] }
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    cluster:run(function(c)
      assert(not select(2, c:put("k", "started", true)))
    end, other)
    local taker = cluster:send("g2-1", "take", "k", "job/", 100)
    local watcher = cluster:spawn(function(c)
      local watch = assert(c:watch("box/", { key = "k" }))
      repeat
        local change = assert(watch:next()).changes[1]
      until change
      return true
    end, other)
    world:run(1)
    world:pause((cluster:roles { "g1-1", "g1-2", "g1-3" }))
    cluster:wait(cluster:send("g2-1", "add", "k", "count"), 10) -- a result or an error
    for _, row in ipairs { "job/1", "box/1" } do
      cluster:spawn(function(c)
        assert(not select(2, c:put("k", row, "v")))
      end, other)
    end
    assert.equal("v", (cluster:wait(taker, 15)))
    assert.is_true(cluster:wait(watcher, 15))
  end)

describe("lunode check of a group", function()
  sim_it("keeps the rows of a key that has partly arrived from the service's own check", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      sharded = true, keys = { fill = 1 },
      write = { fill = function(ctx, _, row) ctx.store:put(row, ("x"):rep(60000)) end },
      check = function(ctx)
        for key in ctx:keys() do
          if not ctx.store:get "z" then return { key .. " is incomplete" } end
        end
      end]], { members = { g1 = 1, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    for row in ("abcdefghijklmnopqrstuvwxyz"):gmatch "." do
      cluster:call("g1-1", "fill", "k", row)
    end
    cluster:move("k", "g2")
    local store = cluster:member("g2-1").machine.store
    cluster:till("the first rows", function()
      return store:get(require("lunode.service.state.keyed").prefix "k" .. "a")
    end)
    assert.same({}, require("lunode.datadir.kinds.service").check(store, tostring, function() end).damages)
  end)
end)

describe("a member that receives slots", function()
  sim_it("closes while an entry of the move is in its log", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      sharded = true, keys = { fill = 1 }, write = { fill = function(ctx) ctx.store:put("row", 1) end }]],
      { members = { g1 = 1, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    cluster:call("g1-1", "fill", "k")
    local target, is_closed = cluster:member "g2-1", false
    local log = target.groups.log
    function target.groups.log(groups, name, ...)
      if name == "rows" then
        world:fault { kind = "disk_stall", nodes = { "g2-1" }, duration = 1 }
        world:at(world.now + 0.001, function()
          cluster:inside("g2-1", function(member)
            is_closed = member.writer.direct > 0
            member:close()
          end)
        end)
      end
      return log(groups, name, ...)
    end
    cluster:move("k", "g2")
    world:run(5)
    assert.is_true(is_closed)
  end)
end)
