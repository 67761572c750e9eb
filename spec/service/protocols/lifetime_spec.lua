-- How a connection of a service's `protocol` ends, and what its functions know of it.

local tier = require "spec.support.tier"
local wired = require "spec.service.wired"

local sim_it = tier.directed(sim_it)

local ONCE, ALONE = { seeds = 1, full = 20 }, { members = 1 }
local start, deploy = wired.start, wired.deploy

local function is_closed_within(client, seconds)
  assert.same({}, client:receive(1, seconds))
  return client.is_closed == true
end

describe("client:timeout", function()
  sim_it("outlasts a reload, and ends a call on a member that is cut off", ONCE, function(world)
    local cluster, _, follower = start(world)
    local client = cluster.connect(follower)
    client:ask("timeout 6", "hold")
    assert.equal(0, deploy(cluster, '"first"', '"second"').exit)
    cluster:isolate(follower)
    assert.is_false(is_closed_within(client:send "add k", 5))
    assert.is_true(is_closed_within(client, 2))
  end)

  sim_it("keeps a waiting client for as long as it sends heartbeats", ONCE, function(world)
    local cluster = start(world, ALONE)
    local client = cluster.connect "n1"
    client:send("timeout 3", "hold", "take job"):receive(2)
    for _ = 1, 4 do
      assert.is_false(is_closed_within(client:send "beat", 2))
    end
    assert.is_true(is_closed_within(client, 2))
    cluster.connect "n1":await("count held/", "0")
  end)

  sim_it("ends a client whose requests have filled the queue behind a wait", ONCE, function(world)
    local client = start(world, ALONE).connect "n1"
    client:ask "timeout 3"
    assert.is_true(is_closed_within(client:send("take job" .. ("\nadd k"):rep(5000)), 4))
  end)

  sim_it("ends a client that sends heartbeats, but does not read", ONCE, function(world)
    local cluster = start(world, ALONE)
    local client, publisher = cluster.connect "n1", cluster.connect "n1"
    client:ask("timeout 3", "watch news/", "hold")
    client:act "pause"
    for _ = 1, 12 do
      publisher:ask "put news/a x 900000"
      client:send "beat"
      world:run(1)
    end
    assert.same({ "0" }, publisher:ask "count held/")
  end)
end)

describe("client:close", function()
  sim_it("in a timer ends a waiting client, also after reloads", ONCE, function(world)
    local cluster, leader, follower = start(world)
    local client = cluster.connect(follower)
    client:send("expel 8", "hold", "take job"):receive(2)
    assert.equal(0, deploy(cluster, '"first"', '"second"').exit)
    assert.equal(0, deploy(cluster, '"second"', '"third"').exit)
    assert.is_nil(client.is_closed)
    assert.is_true(is_closed_within(client, 9))
    cluster.connect(leader):await("count held/", "0")
  end)

  sim_it("in a timer ends a wait that begins afterwards", ONCE, function(world)
    local cluster, _, follower = start(world)
    local client = cluster.connect(follower)
    client:send("expel 0", "take job"):receive(1)
    assert.is_true(is_closed_within(client, 2))
  end)

  sim_it("in a timer ends a frozen client whose reply is behind unsent pushes", ONCE, function(world)
    local cluster = start(world, ALONE)
    local client, publisher = cluster.connect "n1", cluster.connect "n1"
    client:send("expel 5", "watch news/", "hold", "take job"):receive(3)
    client:act "pause"
    for _ = 1, 12 do publisher:ask "put news/a x 900000" end
    publisher:ask "put job x"
    publisher:await("count held/", "0")
  end)

  sim_it("in a request ends a waiting client, which takes nothing afterwards", ONCE, function(world)
    local cluster, leader, follower = start(world)
    for _, name in ipairs { leader, follower } do
      local client = cluster.connect(name)
      client:ask "hold"
      client:send "take job"
      cluster:till("the wait", function() return cluster:member(leader).waiters.count == 1 end)
      assert.is_true(is_closed_within(client:send "quit", 2))
      cluster.connect(leader):await("count held/", "0")
    end
    assert.equal("x", cluster.connect(leader):ask("put job x", "get job")[2])
  end)

  sim_it("in a request follows the reply of one that arrives with it, and then waits", ONCE, function(world)
    local client = start(world, ALONE).connect "n1"
    assert.same({ "nil", "bye" }, client:send("take job 1", "quit"):receive(3))
  end)
end)

-- Stream runs and the leak run keep the connection open for longer than the script counts.
sim_it("a `format` that always calls again ends with its connection", {
  seeds = 1, full = 20, streams = false, leaks = false,
}, function(world)
  local cluster, leader, follower = start(world)
  local spin = [[function own.spin(client)
    client:call("add", { "k" }, function(count)
      assert(count < 300, "it outlives its connection")
      own.spin(client)
      return "again"
    end)
  end ]]
  assert.equal(0, deploy(cluster, "function own.beat", spin .. "function own.beat").exit)
  local client = cluster.connect(follower)
  client:send("hold", "spin"):receive(1)
  client:act "abort"
  cluster.connect(leader):await("count held/", "0")
end)

-- The script never closes its timers.
sim_it("the timers of replaced code end with the last connection that it has served", {
  seeds = 1, full = 20, leaks = false,
}, function(world)
  local cluster = start(world, ALONE)
  local client = cluster.connect "n1":send "tick"
  client:ask "hello"
  local data = select(2, next(cluster:member "n1".sessions.clients)).data
  local function ticks_within(seconds)
    data.ticks = 0
    world:run(seconds)
    return data.ticks
  end
  assert.equal(0, deploy(cluster, '"first"', '"second"').exit)
  cluster.connect "n1":act "close"
  cluster.connect "n1"
  assert.near(5, ticks_within(5), 1)
  client:act "close"
  world:run(1)
  assert.equal(0, ticks_within(5))
end)

sim_it("deleting a user closes its connections, whether they wait or not", ONCE, function(world)
  local cluster, leader, follower = start(world)
  cluster:call(leader, "service.acl", "setuser", "ann", "on", ">secret", "+@all", "~*")
  cluster:settle()
  local idle, waiting, other = cluster.connect(follower), cluster.connect(leader), cluster.connect(follower)
  idle:ask("login ann secret", "hold")
  waiting:send("login ann secret", "hold", "take job"):receive(3, 1)
  other:ask "hold"
  cluster:call(leader, "service.acl", "deluser", "ann")
  other:await("count held/", "1")
  assert.same({ true, true }, { idle.is_closed, waiting.is_closed })
end)

sim_it("a vanished host loses its session within two minutes, whenever it is sent a push", ONCE, function(world)
  local cluster = start(world, ALONE)
  local witness = cluster.connect "n1"
  for topic = 0, 3 do
    local client = cluster.connect "n1"
    client:ask("watch news/" .. topic, "hold")
    world:crash(client.node.name)
  end
  for topic, seconds in ipairs { 55, 55, 10 } do
    witness:ask(("put news/%d x"):format(topic))
    world:run(seconds)
  end
  assert.same({ "0" }, witness:ask "count held/")
end)

sim_it("the calls of a client that closes without reading all run, before its `leave`", ONCE, function(world)
  local cluster, leader, follower = start(world)
  for _, name in ipairs { leader, follower } do
    local client = cluster.connect(name)
    local session, steps = client:ask "session"[1], ("step\n"):rep(400)
    local count = cluster:member(name).sessions.count
    local all = count.requests + 802
    client:send(steps .. "watch news/", steps .. "hello")
    cluster:till("the requests", function() return count.requests == all end)
    client:act "reset"
    cluster.connect(leader):await("get left/" .. session, "1")
    assert.equal(800, cluster:call(leader, "get", "steps at the end/" .. session))
  end
end)

-- Behind so many requests, a node cannot see that a client has closed its side.
sim_it("a reset ends a wait, also if the requests behind it have paused the reading", {
  seeds = 1, full = 20, leaks = false,
}, function(world)
  local cluster = start(world, ALONE)
  local client = cluster.connect "n1"
  client:send("hold", "take job" .. ("\nadd k"):rep(5000)):receive(2, 1)
  client:act "reset"
  world:run(1)
  assert.same({ "0", "nil" }, cluster.connect "n1":ask("count held/", "get k"))
end)

sim_it("`failure` gets the request, and a client has its address", ONCE, function(world)
  local client = start(world, ALONE).connect "n1"
  assert.equal(client.node.address, client:ask "address"[1]:match "^(.*):%d+$")
  assert.same({ "EFAIL #1", "1", "ENOMETHOD #3", "EINVAL #4" },
    client:ask("fail k #1", "add k 1 #2", "none #3", "watch other #4"))
end)
