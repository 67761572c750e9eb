-- A shard takes short commands as sequences. A slot that is locked or moved after a sequence has arrived makes it retry
-- the refused commands, in order.

local groups_kit = require "spec.kv.groups.kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local mutation = require "spec.support.mutation"
local session = require "spec.kv.sim_session"

local HOME, HOT, CALM = moves_kit.key(0), moves_kit.key(10000), moves_kit.key(10001) -- in g1, g2 and g2

-- Counts the commands of sequences that a node answers, and those that it refuses.
local function spy_on(node)
  local router, counts = node.router, { answered = 0, refused = 0 }
  local settle = router.settle
  function router:settle(call, bytes, count, refusal)
    local kind = refusal and "refused" or "answered"
    counts[kind] = counts[kind] + (call.payload and count or 0)
    return settle(self, call, bytes, count, refusal)
  end
  return counts
end

local function start(world, index, is_cluster_aware)
  local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true })
  local place, node = moving.places[index], moving.groups.g2:is_up "g2-1"
  local client = session.open(world, is_cluster_aware and groups_kit.redirecting(place) or place)
  client:call({ "APPEND", HOT, "v" }, { "INCRBY", CALM, "0" }, { "GET", HOT }) -- a first call is timed, on another path
  return moving, client, node, spy_on(node)
end

-- Returns when the next entry is in g2's log, but not applied yet.
local function await_entry(world, node, is_it)
  local last = node.cluster.core.log.last
  -- g1 is a little faster, so that it has taken a slot when g2 applies the next entry. Until then, commands wait.
  world:fault { kind = "disk_latency", nodes = { "g1-1" }, seconds = 0.197, duration = 3 }
  world:fault { kind = "disk_latency", nodes = { "g2-1" }, seconds = 0.2, duration = 3 }
  assert(world:run_until(is_it or function()
    return node.cluster.core.log.last > last
  end, 10))
end

local function lock(world, moving, node)
  session.open(world, moving.places[1]):send { "MSET", HOME, "v", HOT, "v" }
  await_entry(world, node)
end

-- The handover waits in the log behind a slow disk.
local function release(world, moving, node)
  local is_proposed, log = false, node.groups.log
  function node.groups:log(name, ...)
    is_proposed = is_proposed or name == "leave"
    return log(self, name, ...)
  end
  moving:move(10000, 10000, "g2", "g1")
  await_entry(world, node, function()
    return is_proposed
  end)
end

local PIPELINE = {
  { "INCR", CALM }, { "APPEND", HOT, "a" }, { "INCR", CALM }, { "APPEND", HOT, "b" }, { "INCR", CALM },
  { "GET", CALM }, { "GET", HOT }, { "GET", CALM }, { "APPEND", HOT, "c" }, { "INCR", CALM },
  { "STRLEN", HOT }, { "EXISTS", HOT }, { "GET", CALM },
}

local function send_pipeline(client)
  client:call(table.unpack(PIPELINE))
  return { table.unpack(client.replies, 4) }
end

local function is_retried(event, index, is_cluster_aware)
  return function(world)
    local moving, client, node, counts = start(world, index, is_cluster_aware)
    event(world, moving, node)
    assert.same({ 1, 2, 2, 3, 3, "3", "vab", "3", 4, 4, 4, 1, "4" }, send_pipeline(client), "wrong replies")
    assert.equal(6, counts.refused)
    assert.equal("vabc", client:call { "GET", HOT })
    moving:wait()
    moving:agree()
  end
end

describe("a sequence on a shard", function()
  for what, event in pairs { ["a lock"] = lock, ["a handover"] = release } do
    sim_it("is retried in order after " .. what, { seeds = 1, full = 10 }, is_retried(event, 2))
    sim_it("that another group forwards is retried in order after " .. what, { seeds = 1, full = 10 },
      is_retried(event, 1))
  end

  sim_it("of a cluster-aware client waits for a lock", { seeds = 1, full = 10 }, is_retried(lock, 2, true))

  sim_it("of a cluster-aware client gets MOVED only for the slot that has left", { seeds = 1 }, function(world)
    local moving, client, node = start(world, 2, true)
    release(world, moving, node)
    local replies = send_pipeline(client)
    for i, words in ipairs(PIPELINE) do
      replies[i] = words[2] == HOT and replies[i].err:match "^MOVED 10000" and "m" or replies[i]
    end
    assert.same({ 1, "m", 2, "m", 3, "3", "m", "3", "m", 4, "m", "m", "4" }, replies)
  end)

  sim_it("is retried by a follower that lags behind the handover", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 3 })
    local g2 = moving.groups.g2
    local leader = g2:leader()
    local index = g2.names[1] == leader and 2 or 1
    local client = session.open(world, g2.places[index])
    client:call { "APPEND", HOT, "v" }
    world:fault { kind = "disk_latency", nodes = { g2.names[index] }, seconds = 1.5, duration = 1 }
    moving:move(10000, 10000, "g2", "g1")
    assert(world:run_until(function() return g2:is_up(leader).groups.ownership:state(10000) == "gone" end, 10))
    assert.equal("here", g2:is_up(g2.names[index]).groups.ownership:state(10000))
    client:call({ "APPEND", HOT, "a" }, { "APPEND", HOT, "b" })
    assert.same({ 1, 2, 3 }, client.replies)
  end)

  sim_it("changes the versions of its slots", { seeds = 1 }, function(world)
    local _, client, node, counts = start(world, 2)
    local versions, pack = node.groups.versions, string.pack
    local version = versions:current()
    client:call({ "GET", CALM }, { "APPEND", HOT, "a" }, { "APPEND", HOT, "b" })
    assert.equal(3, counts.answered)
    assert.is_true(versions:are_unchanged(pack(">I2", 10001), version))
    assert.is_false(versions:are_unchanged(pack(">I2", 10000), version))
  end)
end)

mutation.describe("a sequence's spec detects the injected bug:", {
  {
    name = "a write runs in a slot that has left",
    module = "lunode.kv.path.executor", from = "self.groups:check(entry, a, b, c)",
    to = "if handler or not entry.write then self.groups:check(entry, a, b, c) end",
    scenario = is_retried(release, 2), violation = "wrong replies", seeds = 1, is_covered = true,
  },
  {
    name = "a refusal undoes the previous command",
    module = "lunode.kv.path.executor", from = "if self.db.writing then", to = "if self.db.changed then",
    scenario = is_retried(lock, 2), violation = "wrong replies", seeds = 1, is_covered = true,
  },
  {
    name = "reads run in a slot that was locked after their arrival",
    module = "lunode.kv.cluster.sequences", from = " and groups.parts.count == 0", to = "",
    scenario = function(world)
      local moving, client, node, counts = start(world, 2)
      lock(world, moving, node)
      assert.equal("v", client:call({ "INCR", CALM }, { "GET", HOT }))
      assert(counts.refused == 1, "a locked slot was read")
    end,
    violation = "a locked slot was read", seeds = 1,
  },
})
