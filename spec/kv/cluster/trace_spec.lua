-- RAFT TRACE: what each member of a cluster sees of a command, from the client that sends it to its reply.

local kit = require "spec.kv.cluster.kit"

-- What a member answers.
local function ask(world, member, ...)
  local words, reply = { ... }, nil
  world:node("client" .. world.now .. member, function()
    local redis, task = require "lunode.redis", require "lunode.task"
    task.spawn(function()
      local client <close> = assert(redis.connect(member .. ":6380"))
      reply = { client:call(table.unpack(words)) }
    end)
  end)
  assert(world:run_until(function() return reply end, 10))
  return table.unpack(reply)
end

-- The names of a member's events of the first command that it has seen.
local function events_of(world, member)
  local seen, names = ask(world, member, "RAFT", "TRACE").seen[1], {}
  for i, event in ipairs(seen and seen.events or {}) do
    names[i] = event[2]:gsub("from 127[%d.]+:%d+", "from ADDRESS"):gsub("entry %d+ of term %d+", "entry")
  end
  return names
end

sim_it("a write is followed through all members, and a read to the leader and back", { seeds = 1 }, function(world)
  local cluster = kit.cluster(world, 3)
  local leader = cluster:leader()
  local taker = leader == "n1" and "n2" or "n1"
  local other = ("n1n2n3"):gsub(leader, ""):gsub(taker, "")
  for _, name in ipairs(cluster.names) do assert.equal("OK", ask(world, name, "RAFT", "TRACE", "key", 30)) end
  ask(world, taker, "SET", "key1", "another")
  ask(world, taker, "SET", "key", "value")
  world:run(0.5)
  local on_taker = events_of(world, taker)
  assert.same({ "received from ADDRESS: SET key value", "forwarded to " .. leader }, { on_taker[1], on_taker[2] })
  table.sort(on_taker)
  assert.same({ "answered", "applied", "committed", "durable" }, { table.unpack(on_taker, 1, 4) })
  assert.same({ "received from " .. taker, "in the log, entry", "durable", "committed", "applied" },
    events_of(world, leader))
  assert.same({ "durable", "committed", "applied" }, events_of(world, other))

  ask(world, other, "RAFT", "TRACE", "key", 30)
  ask(world, other, "GET", "key")
  assert.same({
    "received from ADDRESS: GET key", "requested a read index from " .. leader, "caught up with the read index",
    "answered",
  }, events_of(world, other))
end)

sim_it("nothing stands in a command's way once a trace has ended", { seeds = 1 }, function(world)
  local cluster = kit.cluster(world, 1)
  cluster:leader()
  local node = cluster:is_up "n1"
  local run = node.writes.applier.run
  ask(world, "n1", "RAFT", "TRACE", "key", 2)
  world:run(3)
  ask(world, "n1", "SET", "key", "value")
  assert.same({}, events_of(world, "n1"))
  assert.equal(run, node.writes.applier.run)
  for _, object in ipairs { node.writes, node.writes.proposals, node.cluster, node.cluster.core } do
    for _, name in ipairs { "submit", "pump", "was_told", "read", "step" } do
      assert.is_nil(rawget(object, name))
    end
  end
end)
