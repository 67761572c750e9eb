-- A service's own `protocol`: order, waits, sessions and pushes. spec/guarantees has them on real processes.

local data = require "spec.support.data"
local lines = require "spec.support.lines"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"
local wired = require "spec.service.wired"

local sim_it = tier.directed(sim_it)

local ONCE = { seeds = 1, full = 20 }
local start, deploy = wired.start, wired.deploy

describe("the requests of a protocol", function()
  sim_it("take effect in order on each member, and fail one by one", ONCE, function(world)
    local cluster = start(world)
    for _, name in ipairs(cluster.names) do
      local client = cluster.connect(name)
      local add, get = "add " .. name, "get " .. name
      assert.same({ "nil", "1", "named", "1", "EFAIL", "2", "ENOMETHOD", "ENOMETHOD", "first ann", "nil", "2" },
        client:ask(get, add, "name ann", get, "fail " .. name, add, "none", "leave x", "hello", "take none 0", get))
      assert.equal(client:ask "session"[1], client:ask "whoami"[1])
      assert.same({ "3", "bye" }, client:send(add, "quit", add):receive(3))
    end
    assert.equal(3, cluster:call("n1", "get", "n1"))
    for _, name in ipairs { "put", "service.session", "service.lease" } do
      assert.equal(name == "put" and "ENOMETHOD" or "EPERM", select(2, cluster:call("n2", name, "n1", 1)).code)
    end
  end)

  it("share an entry, and an idle server writes none", function()
    local world = require("lunode.sim").new { seed = 1 }
    local cluster, leader, follower = start(world)
    local function entries(fn)
      local before = cluster:member(leader).driver.applied
      fn()
      return cluster:member(leader).driver.applied - before
    end
    local client, waiter, pipeline = cluster.connect(follower), cluster.connect(follower), {}
    assert.equal(0, entries(function() world:run(3) end))
    client:ask "add k"
    waiter:send "take never"
    world:run(1)
    for i = 1, 100 do pipeline[i] = i % 2 == 0 and "add k" or "get k" end
    assert.equal(1, entries(function() assert.equal("51", client:ask(table.unpack(pipeline))[100]) end))
    assert.equal(0, entries(function() client:ask "get k" world:run(12) end))
    assert.same({ "ok", "x" }, { client:ask "put never x"[1], waiter:receive(1)[1] })
    assert.same({ clients = 2, requests = 104, lost = 0 }, cluster:member(follower).sessions.count)
    client:act "close"
    world:run(2)
    assert.equal(0, entries(function() world:run(3) end))
  end)

  sim_it("wait for a leader, also if they are their member's first", { seeds = 1 }, function(world)
    local cluster, _, follower = start(world)
    local client = cluster.connect(follower)
    cluster:isolate(follower)
    assert.same({}, client:send "add k":receive(1, 40))
    world:heal()
    assert.same({ "1" }, client:receive(1))
  end)

  sim_it("have no effect if their client leaves before there is a leader", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    local client = cluster.connect(follower)
    cluster:isolate(follower)
    client:send "add k":receive(1, 5)
    client:act "reset"
    world:heal()
    assert.same({ "1" }, cluster.connect(follower):ask "add k")
    assert.same({ "0" }, cluster.connect(leader):ask "count left/")
  end)

  sim_it("name the source of a reply that the decoder cannot encode", { seeds = 1 }, function(world)
    local cluster, reported = start(world, { members = 1 }), nil
    cluster:inside("n1", function() require("lunode.loop").on_error(function(err) reported = err end) end)
    for _, case in ipairs { { "unformatted", 'client:call("add", args, format)' }, { "number", "`protocol`" } } do
      assert.same({}, cluster.connect "n1":ask(case[1]))
      assert.matches(case[2] .. ": it returned a number; this decoder writes strings", reported, 1, true)
    end
  end)

  sim_it("do not overtake one that waits, which ends when its client leaves", ONCE, function(world)
    local cluster, leader, follower = start(world)
    local producer = cluster.connect(leader)
    for _, name in ipairs { leader, follower } do
      for _, how in ipairs { "close", "shutdown", "reset" } do
        local gone = cluster.connect(name):send("take job", "add overtaken")
        world:run(1)
        gone:act(how)
        world:run(1)
        assert.is_true(gone.is_closed)
      end
      local worker = cluster.connect(name):send("add " .. name, "take job", "hello", "take job 2", "add " .. name)
      assert.same({ "1" }, worker:receive(2, 5))
      assert.same({ "1", "nil", "ok" }, producer:ask("get " .. name, "get overtaken", "put job x"))
      assert.same({ "x", "first nil", "nil", "2" }, worker:receive(4))
    end
    assert.equal(0, cluster:member(leader).waiters.count)
  end)

  sim_it("are not repeated if the leader fails before it has answered", ONCE, function(world)
    local cluster, leader, follower = start(world)
    local client, store = cluster.connect(follower), cluster:member(leader).machine.store
    client:ask "hold"
    client:send("add k", "add k")
    cluster:till("the commit", function() return store:get "dk" end)
    world:crash(leader)
    assert.same({ "1", "2", "2" }, client:send "get k":receive(3))
  end)

  sim_it("are ignored if a copy arrives late", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    local calls, sent = cluster:member "n1".calls, {}
    local add = calls.add
    function calls.add(_, call)
      sent[#sent + 1] = call.name == "service.session" and call.args or nil
      return add(calls, call)
    end
    local client, witness = cluster.connect "n1", cluster.connect "n1"
    local function replay()
      cluster:inside("n1", function(member)
        for i = 1, 2 do
          member:invoke("service.session", sent[i], { caller = { has_session = true } })
        end
      end)
      world:run(1)
      return witness:ask "get k"[1]
    end
    assert.same({ "1", "2", "2" }, { client:ask "add k"[1], client:ask "add k"[1], replay() })
    client:act "close"
    witness:await("count left/", "1")
    assert.equal("2", replay())
    world:restart "n1"
    cluster:roles()
    witness = cluster.connect "n1"
    assert.equal("2", replay())
  end)

  sim_it("can wait for longer than other calls", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    local forever, limited = cluster.connect "n1":send "take job", cluster.connect "n1":send "take none 310"
    assert.same({ {}, { "nil" } }, { limited:receive(1, 305), limited:receive(1) })
    assert.same({ "ok", "x" }, { cluster.connect "n1":ask "put job x"[1], forever:receive(1)[1] })
  end)

  sim_it("are answered after a half-close, before bad input and before an error", ONCE, function(world)
    world.errors = "record"
    local cluster, _, follower = start(world)
    assert.same({ "1", "2" }, cluster.connect(follower):send("add k", "add k"):act "shutdown":receive(3))
    assert.same({ "3", "EPROTO" }, cluster.connect(follower):send("add k", ("x"):rep(2000), "add k"):receive(3))
    assert.same({ "4" }, cluster.connect(follower):send("add k", "raise", "add k"):receive(3))
    assert.same({ "EHANDLER", "4" }, cluster.connect(follower):ask("cheat", "get k"))
  end)

  sim_it("have the permissions of their user", ONCE, function(world)
    local cluster, leader, follower = start(world)
    cluster:call(leader, "service.acl", "setuser", "ann", "on", ">secret", "+get", "+take", "~*")
    cluster:call(leader, "service.acl", "setuser", "root", "on", ">root", "+@all", "~*")
    local root = cluster.connect(follower)
    cluster:call(leader, "service.acl", "setuser", "default", "resetpass", ">other")
    cluster:settle()
    local client = cluster.connect(follower)
    assert.same({ "ENOAUTH", "nil", "ENOAUTH", "true", "nil", "EPERM", "true", "ok", "true", "v" },
      client:ask("get k", "login ann wrong", "get k", "login ann secret", "get k", "put k v", "login root root",
        "put k v", "login ann secret", "take k"))
    assert.same({ "EPERM" }, client:send("watch news/", "get k"):receive(2))
    assert.same({ "ENOAUTH" }, root:ask "get k")
  end)
end)

describe("a session", function()
  sim_it("keeps its data, its wait and its watch through a reload and a change of leader", ONCE, function(world)
    local cluster, leader, follower, other = start(world)
    local client = cluster.connect(follower)
    local session = client:ask("name ann", "watch news/", "hold")[3]
    client:send "take job"
    assert.equal(0, deploy(cluster, '"first"', '"second"').exit)
    assert.equal(1, deploy(cluster, 'decoder = "line"', 'decoder = { length = 3 }').exit)
    world:kill(leader)
    local producer = cluster.connect(other)
    assert.same({ "ok" }, producer:ask "put news/a 1")
    assert.same({ "push news/a 1" }, client:receive(1))
    world:run(20)
    assert.same({ "ok", "true" }, producer:ask("put job x", "get held/" .. session))
    assert.same({ "x", "second ann" }, client:send "hello":receive(2))
  end)

  sim_it("ends if a reload changes its port, and prevents the removal of the protocol", ONCE, function(world)
    local cluster = start(world)
    local client = cluster.connect "n2"
    local session = client:ask "hold"[1]
    assert.equal(0, deploy(cluster, "port = 9000", "port = 9001").exit)
    assert.same({}, client:receive(1))
    client = lines.connect(world, "n2", 9001)
    client:await("get left/" .. session, "1")
    session = client:ask "hold"[1]
    local refused = deploy(cluster, "protocol = %b{},", "")
    assert.same({ 1, { "true" } }, { refused.exit, client:ask("get held/" .. session) })
    assert.matches("`protocol` was removed, but clients have sessions", refused.message, 1, true)
    client:act "close"
    world:run(2)
    assert.equal(0, cluster:deploy "n1".exit)
    assert.equal(1, cluster:call("n1", "get", "left/" .. session))
  end)

  sim_it("without `leave` ends when a reload removes the protocol", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    local client = cluster.connect "n1"
    client:ask "hold"
    assert.equal(0, deploy(cluster, 'leave = "leave",', "").exit)
    assert.equal(0, deploy(cluster, "protocol = %b{},", "").exit)
    assert.same({ {}, true }, { client:receive(1), client.is_closed })
    world:run(2)
    assert.is_nil(cluster:member "n1".machine.store:scan("z", "{")())
  end)

  sim_it("is lost by a member that is removed, which disconnects its client", ONCE, function(world)
    local cluster, leader, follower = start(world)
    local client = cluster.connect(follower)
    local session = client:ask "hold"[1]
    cluster:inside(leader, function(member) assert(member.driver:change { kind = "remove", id = follower }) end)
    cluster.connect(leader):await("get left/" .. session, "1")
    assert.is_true(client.is_closed)
  end)

  sim_it("is lost by a member that is cut off, whose late calls are refused", ONCE, function(world)
    local cluster, leader, follower = start(world)
    local late, idle, reader = cluster.connect(follower), cluster.connect(follower), cluster.connect(follower)
    local sessions, witness = { late:ask "hold"[1], idle:ask "hold"[1] }, cluster.connect(leader)
    cluster:isolate(follower)
    late:send "add late"
    witness:await("count held/", "0")
    world:heal()
    assert.same({ {}, {}, true, true }, { late:receive(1), idle:receive(1), late.is_closed, idle.is_closed })
    assert.same({ "nil", "1", "1" }, reader:ask("get late", "get left/" .. sessions[1], "get left/" .. sessions[2]))
  end)

  sim_it("is lost by a member that is cut off, also if its client is idle", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    local client = cluster.connect(follower)
    client:ask "hold"
    cluster:isolate(follower)
    cluster.connect(leader):await("count held/", "0")
    world:heal()
    assert.same({ {}, true }, { client:receive(1), client.is_closed })
  end)

  sim_it("ends with all others of a member that restarts", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    world:node("crowd", function()
      for _ = 1, 1005 do
        require("lunode.tcp_client").connect("n1", 9000, { connect_timeout = 30 }):write "hold\n"
      end
    end)
    cluster.connect "n1":await("count held/", "1005")
    world:restart "n1"
    world:run(4)
    assert.same({ 0, 1006 }, { cluster:call("n1", "count", "held/"), (cluster:call("n1", "count", "left/")) })
  end)
end)

describe("pushes", function()
  sim_it("are the later changes in order, after the reply to the subscription", ONCE, function(world)
    local cluster, leader, follower = start(world)
    local publisher, client = cluster.connect(leader), cluster.connect(follower)
    publisher:ask "put news/a old"
    assert.same({ "watching", "watching" }, client:ask("watch news/a", "watch news/a"))
    publisher:ask("put news/a 1", "put news/b 2", "fail news/a1", "put news/a 1", "take news/a")
    assert.same({ "push news/a 1", "push news/a 1", "push news/a nil" }, client:receive(4, 2))
    assert.same({ "unwatched", "ok" }, client:send("unwatch news/a", "put news/a 3"):receive(3, 2))
    assert.same({ "EINVAL" }, client:send "watch other/":receive(2))
    assert.equal(0, cluster:member(follower).watchers.count)
  end)

  sim_it("that fail do not answer for a call in flight", { seeds = 1 }, function(world)
    local cluster, _, follower = start(world)
    local client = cluster.connect(follower)
    client:ask("add k", "watch news/")
    client:send "add k"
    assert(world:run_until(function() return cluster:member(follower).sessions.count.requests == 3 end, 1))
    world:get(follower):signal "TERM"
    assert.same({ "2" }, client:receive(1))
  end)

  sim_it("wait in the log for a client that does not read", { seeds = 1 }, function(world)
    local cluster = start(world, { members = 1 })
    local publisher, client = cluster.connect "n1", cluster.connect "n1"
    client:ask "watch news/"
    client:act "pause"
    for i = 1, 60 do
      publisher:ask(("put news/%02d x 200000"):format(i))
    end
    assert.is_true(cluster:member "n1".sessions.port.object:memory() < 2 << 20)
    local pushed = client:act "resume":receive(60, 100)
    for i = 1, 60 do
      assert.equal(("push news/%02d"):format(i), pushed[i]:sub(1, 12))
    end
  end)
end)

it("service.define refuses a wrong protocol", function()
  for message, change in pairs {
    ["protocol.port must be the name of a setting"] = { port = 9000 },
    ["protocol.request must be a function"] = { request = "get" },
    ["protocol.decoder must be"] = { decoder = "lines" },
    ["protocol.leave must be the name of an operation in `private`"] = { leave = "none" },
    ["protocol.max_message must be"] = { max_message = 0 },
    ["did you mean failure"] = { falure = print },
    ["a sharded service cannot have a protocol"] = {},
  } do
    local protocol = { port = "port", decoder = "line", request = print }
    for name, value in pairs(change) do protocol[name] = value end
    assert.error_matches(function()
      service.define { name = "s", settings = { port = 9000 }, protocol = protocol, sharded = not next(change) }
    end, message, 1, true)
  end
end)

for archive in data.sh("ls spec/formats/sessions/*/*.tar.gz"):gmatch "[^\n]+" do
  it(archive .. " can be shown, and its sessions end when the member starts", function()
    local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
    data.sh("tar -xzf %s -C %s", archive, dir)
    assert.equal(0, (lunode.run { "check", dir .. "/data" }))
    local node = lunode.start { "run", dir .. "/wire.lua", "--data", dir .. "/data", "--listen", address, "--port=0" }
    local client <close> = service.connect({ address }, { timeout = 60 })
    wait.till(function() return client:count "left/" == 3 end)
    assert.equal(0, client:count "held/")
    node:kill "TERM"
    assert.equal(0, node:wait(30))
    assert.matches("lease 3 of %S+ %(expired%), with 0 sessions", (select(2, lunode.run { "dump", dir .. "/data" })))
  end)
end
