-- Members of a cluster whose disks are full. A simulated disk has no reserve for what frees space: what needs one is in
-- spec/kv/cluster/full_disk_process_spec.lua.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"

local AT_ONCE = 0.5 -- seconds
local SEEDS = { seeds = 1, full = 50 }

-- Writes to a member until it refuses: its store notices a full disk when it has something to flush.
-- A follower may have forwarded one write by then, whose entry it cannot store, so it does not learn the result.
local function fill(world, place)
  for i = 1, 500 do
    local reply = kit.ask_at(world, place, { "SET", "fill" .. i, ("x"):rep(1000) })[1]
    if reply.err and reply.err:find "^UNKNOWN" then
      reply = kit.ask_at(world, place, { "SET", "next", "x" })[1]
    end
    if reply.err then
      assert.matches("^MISCONF", reply.err)
      return
    end
  end
  error "it is never full"
end

local function ask_quickly(world, place, ...)
  local begun = world.now
  local reply = kit.ask_at(world, place, { ... })[1]
  assert.is_true(world.now - begun < AT_ONCE, ("%s took %g s"):format(..., world.now - begun))
  return reply
end

local function place_of(cluster, name)
  for i, other in ipairs(cluster.names) do
    if other == name then
      return cluster.places[i]
    end
  end
end

describe("a member whose own disk is full", function()
  sim_it("refuses writes at once, and the others go on", SEEDS, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local leader = cluster:leader()
    cluster:agree() -- a member serves no client until it has caught up once
    local full = leader == "n1" and "n2" or "n1"
    local fault = world:fault { kind = "disk_enospc", nodes = { full } }
    fill(world, place_of(cluster, full))
    assert.matches("^MISCONF.*of this member", ask_quickly(world, place_of(cluster, full), "SET", "k", "1").err)
    assert.same({ ok = "OK" }, ask_quickly(world, place_of(cluster, leader), "SET", "k", "2"))
    fault:stop()
    world:run(3)
    assert.same({ ok = "OK" }, ask_quickly(world, place_of(cluster, full), "SET", "k", "3"))
    cluster:agree()
  end)
end)

describe("a leader whose disk fills", function()
  sim_it("keeps the leadership if no majority has free space, since no leader could write", SEEDS, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local leader = cluster:leader()
    cluster:agree() -- a member serves no client until it has caught up once
    local follower = leader == "n1" and "n2" or "n1"
    world:fault { kind = "disk_enospc", nodes = { follower } }
    fill(world, place_of(cluster, follower))
    world:fault { kind = "disk_enospc", nodes = { leader } }
    fill(world, place_of(cluster, leader))
    world:run(5)
    assert.equal(leader, cluster:leader())
  end)

  sim_it("refuses writes when the handover fails", SEEDS, function(world)
    local cluster = cluster_kit.cluster(world, 3)
    local leader = cluster:leader()
    world:fault { kind = "disk_enospc", nodes = cluster.names }
    assert.matches("^MISCONF", kit.ask_at(world, place_of(cluster, leader), { "SET", "k", "1" })[1].err)
    assert.equal(leader, cluster:leader())
  end)
end)
