-- The order of a `protocol`'s replies, pushes and waiters. spec/workloads/pushes_spec.lua has it under random faults.

local kit = require "spec.service.kit"
local lines = require "spec.support.lines"
local tier = require "spec.support.tier"
local wired = require "spec.service.wired"

local sim_it = tier.directed(sim_it)

local ORDERED, ONCE = "spec/service/ordered.lua", { seeds = 1, full = 20, leaks = false }
local start, deploy = wired.start, wired.deploy

describe("replies and pushes", function()
  sim_it("keep their order if the leader fails before it has answered", ONCE, function(world)
    local cluster = kit.start(world, ORDERED)
    local leader, follower = cluster:settle()
    local own, store = lines.connect(world, follower, 9000), cluster:member(leader).machine.store
    own:send("watch", "get"):receive(1)
    cluster:member(follower).forwarding.was_answered = function() end
    own:send("get", "tick", "get", "tick")
    cluster:till("the commit", function() return store:get "dn" end)
    world:crash(leader)
    world:run(0.1)
    cluster:member(follower).forwarding.was_answered = nil
    assert.same({ "0", "push 1", "1", "1", "push 2", "2" }, own:receive(6))
  end)

  for _, cause in ipairs { "does not read", "has a member that needs a snapshot" } do
    sim_it("keep their order for a client that " .. cause, ONCE, function(world)
      local is_slow = cause == "does not read"
      local cluster = kit.start(world, ORDERED, { is_log_short = not is_slow, entry_bytes = 60000 })
      local leader, follower, keeper = cluster:settle()
      cluster:member(keeper).driver.state.keep = 64 << 20
      local own, other = lines.connect(world, follower, 9000), lines.connect(world, leader, 9000)
      own:send("watch", "get"):receive(1)
      if is_slow then own:act "pause" else cluster:isolate(follower) end
      for _ = 1, 40 do other:ask("tick 0 " .. (is_slow and 200000 or 2000)) end
      world:run(3)
      own:send("get", "tick", "get"):act "resume"
      world:heal()
      local got = own:receive(44, 60)
      assert.is_true(cluster:member(follower).watchers.log_reads > 0)
      for i = 1, 40 do assert.equal("push " .. i, (got[i]:gsub("x+", ""))) end
      assert.same({ "40", "push 41", "41", "41" }, { table.unpack(got, 41) })
    end)
  end

  sim_it("are read from the log once for all clients of a member that has got a snapshot", ONCE, function(world)
    local cluster, leader, follower, keeper = start(world, { is_log_short = true, entry_bytes = 20000 })
    cluster:member(keeper).driver.state.keep = 64 << 20
    local clients, publisher = {}, cluster.connect(leader)
    for i = 1, 20 do
      clients[i] = cluster.connect(follower)
      clients[i]:ask(("watch news/%02d"):format(i))
    end
    cluster:isolate(follower)
    for i = 1, 20 do publisher:ask(("put news/%02d x %d"):format(i, i == 5 and 50000 or 4000)) end
    world:run(3)
    world:heal()
    for i, client in ipairs(clients) do
      assert.equal(("push news/%02d"):format(i), client:receive(1)[1]:sub(1, 12))
    end
    local reads = cluster:member(follower).watchers.log_reads
    assert(reads > 0 and reads < 5, reads .. " reads")
  end)

  sim_it("need no read of the log after a reload or a change of users, also over RPC", ONCE, function(world)
    local cluster = start(world, { members = 1 })
    local client, publisher = cluster.connect "n1", cluster.connect "n1"
    local mirror = cluster:spawn(function(wire)
      for batch in assert(wire:watch "news/") do
        if batch.changes[1] then return batch.changes[1].value end
      end
    end)
    client:ask "watch news/"
    world:run(1)
    publisher:ask "add other"
    assert.equal(0, deploy(cluster, '"first"', '"second"').exit)
    cluster:call("n1", "service.acl", "setuser", "ann")
    publisher:ask "put news/a x"
    assert.same({ "push news/a x", "x" }, { client:receive(1)[1], cluster:wait(mirror) })
    assert.equal(0, cluster:member "n1".watchers.log_reads)
  end)

  for kind, step in pairs {
    migrate_row = 'function(key, value) return key == "news/a" and value .. "!" or nil end',
    migrate = 'function(ctx) ctx.store:put("news/a", ctx.store:get "news/a" .. "!") end',
  } do
    sim_it("have the conversions of " .. kind .. " only for a watcher of state", ONCE, function(world)
      local cluster, leader, follower = start(world)
      local subscriber, mirror = cluster.connect(follower), cluster.connect(follower)
      cluster.connect(leader):ask "put news/a old"
      subscriber:ask "watch news/"
      mirror:ask "mirror news/"
      local fields = ("%%0 version = 2, %s = { [2] = %s },"):format(kind, step)
      assert.equal(0, deploy(cluster, 'name = "wire",', fields).exit)
      assert.same({ "push news/a old!" }, mirror:receive(1))
      assert.same({ "push news/a new", "ok" }, subscriber:send "put news/a new":receive(2))
    end)
  end
end)

describe("`push`", function()
  local function raise_version(cluster, leader, version)
    local script = ('name = "wire", version = %d, settings%%1("v%d %%%%s %%%%s")'):format(version, version)
    assert.equal(0, deploy(cluster, 'name = "wire",.- settings(.*)%("%w+ %%s %%s"%)', script, leader).exit)
  end

  for _, cause in ipairs { "does not read", "has a member that lags", "has a member that needs a snapshot" } do
    sim_it("gets the rows of its own version for a client that " .. cause, ONCE, function(world)
      local is_slow, is_log_short = cause == "does not read", cause:find "snapshot" ~= nil
      local cluster, leader, follower, keeper = start(world, { is_log_short = is_log_short, entry_bytes = 60000 })
      cluster:member(keeper).driver.state.keep = 64 << 20
      cluster:member(follower).patience = 100
      local client, publisher = cluster.connect(follower), cluster.connect(leader)
      local put = "put news/a x " .. (is_slow and 200000 or 2000)
      client:ask "watch news/"
      if is_slow then client:act "pause" else cluster:isolate(follower) end
      for _ = 1, 30 do publisher:ask(put) end
      raise_version(cluster, leader, 2)
      for _ = 1, 10 do publisher:ask(put) end
      world:run(3)
      world:heal()
      local got = client:act "resume":receive(40, 60)
      for i = 1, 40 do assert.equal(i <= 30 and "push" or "v2", got[i]:match "%w+") end
    end)
  end

  sim_it("does not get the rows of a version that its member has skipped", ONCE, function(world)
    local cluster, leader, follower, keeper = start(world, { is_log_short = true, entry_bytes = 60000 })
    cluster:member(keeper).driver.state.keep = 64 << 20
    cluster:member(follower).patience = 100
    local client, publisher = cluster.connect(follower), cluster.connect(leader)
    client:ask "watch news/"
    cluster:isolate(follower)
    for version = 2, 3 do
      publisher:ask "put news/a x"
      raise_version(cluster, leader, version)
    end
    for _ = 1, 40 do publisher:ask "put other x 2000" end
    world:run(3)
    world:heal()
    assert.same({ { "push news/a x", "ECURSOR" }, true }, { client:receive(3), client.is_closed })
  end)
end)

describe("a connection whose pushes cannot be delivered", function()
  sim_it("closes if no member has the entries any more", ONCE, function(world)
    local cluster, leader, follower = start(world, { is_log_short = true, entry_bytes = 60000 })
    local client, publisher = cluster.connect(follower), cluster.connect(leader)
    client:ask "watch news/"
    cluster:isolate(follower)
    for _ = 1, 40 do publisher:ask "put news/a x 2000" end
    world:run(3)
    world:heal()
    assert.same({ { "ECURSOR" }, true }, { client:receive(2), client.is_closed })
  end)

  sim_it("stays through outages that are shorter than a lease", ONCE, function(world)
    local cluster, _, follower = start(world)
    local client = cluster.connect(follower)
    client:ask "watch news/"
    for _ = 1, 2 do
      world:partition { { "n1" }, { "n2" }, { "n3" } }
      world:run(7)
      world:heal()
      assert.same({ "push news/a x", "ok" }, client:send "put news/a x":receive(2))
      world:run(1)
    end
  end)

  for cause, inflict in pairs {
    ["is removed"] = function(cluster, leader, follower)
      cluster:inside(leader, function(member) assert(member.driver:change { kind = "remove", id = follower }) end)
    end,
    ["is cut off"] = function(cluster, _, follower)
      cluster:isolate(follower)
      cluster.world:run(10)
    end,
    ["has a full disk"] = function(cluster, leader, follower)
      cluster.world:fault { kind = "disk_enospc", nodes = { follower }, duration = 100 }
      local publisher = cluster.connect(leader)
      for _ = 1, 3 do publisher:ask "put other x 100000" end
    end,
    ["has withdrawn the permission"] = function(cluster, leader)
      cluster:call(leader, "service.acl", "setuser", "default", "-service.watch")
    end,
  } do
    sim_it("closes if its member " .. cause, ONCE, function(world)
      local cluster, leader, follower = start(world)
      local idle, waiting = cluster.connect(follower), cluster.connect(follower)
      idle:ask "watch news/"
      waiting:send("watch news/", "take never"):receive(2, 1)
      inflict(cluster, leader, follower)
      assert.matches("^E", idle:receive(2)[1])
      assert.same({ {}, true, true }, { waiting:receive(1), waiting.is_closed, idle.is_closed })
    end)
  end
end)

describe("read-only calls", function()
  sim_it("run on the client's member, where they wait and keep their deadline", ONCE, function(world)
    local cluster, leader, follower = start(world)
    local client = cluster.connect(follower)
    client:ask "hold"
    local began = world.now
    client:send "await never 20":receive(1, 1)
    assert.same({ 1, 0 }, { cluster:member(follower).waiters.count, cluster:member(leader).waiters.count })
    world:partition { { "n1" }, { "n2" }, { "n3" } }
    world:run(15)
    world:heal()
    assert.same({ "nil" }, client:receive(1))
    assert.near(20, world.now - began, 2)
  end)

  for _, members in ipairs { 1, 3 } do
    sim_it(("work on %d full disks, also beside writes and for new clients"):format(members), ONCE, function(world)
      local cluster, clients = start(world, { members = members }), {}
      for i = 1, members // 2 + 1 do -- the last of three members has no lease
        clients[i] = cluster.connect(cluster.names[i])
        clients[i]:ask("put kept 1", "watch news/")
      end
      world:fault { kind = "disk_enospc", nodes = cluster.names, duration = 100 }
      clients[1]:await("add other", "ENOSPC")
      world:run(1)
      local committed = cluster:member(cluster:roles()).driver.applied
      for i, name in ipairs(cluster.names) do
        local read = cluster:member(name).driver.applied == committed and "1" or "ENOLEADER" -- it lacks the last write
        for _, client in ipairs { cluster.connect(name), clients[i] } do
          assert.same({ read, "ENOSPC", read }, client:ask("get kept", "add kept", "get kept"))
        end
      end
    end)
  end
end)

describe("waiters", function()
  local function park(cluster, name, line)
    local client = cluster.connect(name):send(line)
    assert.same({}, client:receive(1, 0.5))
    return client
  end

  sim_it("get a lock oldest first, and before a holder that locks again", ONCE, function(world)
    local cluster, leader = start(world)
    local clients = { cluster.connect(leader) }
    cluster.connect(leader):ask "lock l/other"
    park(cluster, leader, "lock l/other l/") -- the oldest one wants something else
    clients[1]:ask "lock l/a"
    for i = 2, 5 do
      clients[i] = park(cluster, cluster.names[i % 3 + 1], i % 2 == 0 and "lock l/a" or "lock l/a l/")
    end
    for turn = 0, 9 do
      assert.same({ "unlocked" }, clients[turn % 5 + 1]:send("unlock l/a", "lock l/a"):receive(2, 0.5))
      assert.same({ "locked" }, clients[(turn + 1) % 5 + 1]:receive(1))
    end
  end)

  sim_it("keep their order behind many that want something else", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    local client, waiters = cluster.connect "n1", cluster:member "n1".waiters
    client:ask("lock l/a", "lock l/b")
    local function add_crowd(name, total)
      world:node(name, function()
        for _ = 1, 40 do require("lunode.tcp_client").connect("n1", 9000, {}):write "lock l/a l/\n" end
      end)
      cluster:till("the waiters", function() return waiters.count == total end)
    end
    add_crowd("first", 40)
    local older = park(cluster, "n1", "lock l/b l/")
    add_crowd("second", 81)
    park(cluster, "n1", "lock l/b l/")
    client:ask("add l/count", "unlock l/b")
    assert.same({ "locked" }, older:receive(1))
  end)

  sim_it("do not each run for each write of a pipeline, and none is forgotten", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    local client, waiters = cluster.connect "n1", cluster:member "n1".waiters
    client:ask("lock l/a", "lock l/b")
    world:node("crowd", function()
      for _ = 1, 100 do require("lunode.tcp_client").connect("n1", 9000, {}):write "lock l/a l/\n" end
    end)
    cluster:till("the waiters", function() return waiters.count == 100 end)
    local youngest = park(cluster, "n1", "lock l/b l/")
    assert.equal("unlocked", client:send(("add l/count\n"):rep(100) .. "unlock l/b"):receive(101)[101])
    assert.same({ "locked" }, youngest:receive(1))
    assert(waiters.wakeups < 1000, waiters.wakeups .. " runs")
  end)
end)
