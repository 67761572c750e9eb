-- Only the output of a `protocol`'s connection waits for its pushes.

local tier = require "spec.support.tier"
local wired = require "spec.service.wired"

local sim_it = tier.directed(sim_it)

local ONCE, ALONE = { seeds = 1, full = 20 }, { members = 1 }
local PUSHES = 12

-- A client that does not read, and has more pushes ahead of it than its socket and its queue hold.
local function lagging(world)
  local cluster = wired.start(world, ALONE)
  local client, other = cluster.connect "n1", cluster.connect "n1"
  client:ask("watch news/a", "hold")
  client:act "pause"
  for _ = 1, PUSHES do
    other:ask "put news/a x 300000"
  end
  return client, other
end

local function receive_after_backlog(client, count)
  local lines = client:act("resume"):receive(PUSHES + count)
  assert.matches("^push news/a x", lines[PUSHES]:sub(1, 20))
  return table.move(lines, PUSHES + 1, PUSHES + count, 1, {})
end

describe("a client that lags behind its pushes", function()
  sim_it("has its calls run, and gets their replies in the order of the log", ONCE, function(world)
    local client, other = lagging(world)
    for i, line in ipairs { "get k", "hello", "watch news/b", "add news/b", "unwatch news/b", "add k" } do
      client:send(line)
      world:run(0.2)
      assert.same({ i < 6 and "nil" or "1" }, other:ask "get k")
    end
    assert.same({ "nil", "first nil", "watching", "push news/b 1", "1", "unwatched", "1" },
      receive_after_backlog(client, 7))
  end)

  sim_it("starts a watch again only after its end", ONCE, function(world)
    local client, other = lagging(world)
    client:send("get k", "unwatch news/a", "watch news/a", "add k")
    assert.same({ "nil", "unwatched", "watching", "1" }, receive_after_backlog(client, 4))
    other:ask "put news/a y"
    assert.same({ "push news/a y" }, client:receive(1))
  end)

  sim_it("has only a bounded amount of replies waiting", ONCE, function(world)
    local client, other = lagging(world)
    other:ask "put large x 500000"
    client:send(("get large\nadd k"):rep(20, "\n"))
    world:run(5)
    assert.is_true((tonumber(other:ask("get k")[1]) or 0) <= 10)
  end)
end)

-- Stream runs delay the replies that this test times.
sim_it("pipelined watches share a read index", {
  seeds = 1, world = { latency = 0.005 }, streams = false,
}, function(world)
  local cluster, _, follower = wired.start(world)
  local client, lines = cluster.connect(follower), {}
  for i = 1, 200 do
    lines[i] = ("watch news/%d/"):format(i)
  end
  local began = world.now
  assert.equal(200, #client:ask(table.unpack(lines)))
  assert.is_true(world.now - began < 2) -- a round trip for each takes 4 s
  assert.same({ "push news/200/ y", "ok" }, client:send("put news/200/ y"):receive(2))
end)

sim_it("a client whose heartbeats wait behind a full queue is not silent", ONCE, function(world)
  local client = wired.start(world, ALONE).connect "n1"
  client:ask "timeout 3"
  client:send("take job" .. ("\nadd k"):rep(5000))
  for _ = 1, 5 do
    assert.same({}, client:send("beat"):receive(1, 2))
  end
  assert.is_nil(client.is_closed)
  client:receive(1, 7)
  assert.is_true(client.is_closed)
end)

sim_it("a timer can tell that its client has left, and dropped calls are logged", ONCE, function(world)
  local cluster = wired.start(world, ALONE)
  local client, other = cluster.connect "n1", cluster.connect "n1"
  client:send("heartbeats", "take job", "add k", "add k")
  world:run(2)
  client:act "close"
  world:run(3)
  assert.matches("dropped 2 calls of the client", world:get("n1"):output())
  assert.same({ "1" }, other:ask "stopped")
end)
