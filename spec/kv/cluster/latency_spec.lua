-- What reads and writes take in a cluster that has nothing else to do: the round trips that they need, and no timer's
-- time.

local cluster_kit = require "spec.kv.cluster.kit"
local kit = require "spec.kv.sim_kit"
local sim = require "lunode.sim"

local OTHERS = 0.003 -- seconds: syncs, turns of the loop

-- Seconds from command to reply, on a connection that stands.
local function time_of(world, place, ...)
  local words, times = { ... }, {}
  world:node("asks" .. #world.nodes, function()
    local connection
    local function ask(send, n)
      local begun = world.now
      send(words, function(reply)
        assert(not (type(reply) == "table" and reply.err), type(reply) == "table" and reply.err)
        times[n] = world.now - begun
        if n < 20 then
          require("lunode.loop").timer(0.0137, function()
            ask(send, n + 1)
          end)
        else
          connection:close()
        end
      end)
    end
    connection = kit.connect(function(send)
      ask(send, 1)
    end, function() end, place)
  end)
  assert(world:run_until(function()
    return times[20]
  end, 60), "no reply")
  table.sort(times)
  return times[19]
end

for _, case in ipairs { { 0.002, 0.3 }, { 0.150, 1.5 } } do
  local trip, timeout = table.unpack(case)
  describe(("with %g ms between members, and a fitting election timeout"):format(trip * 1000), function()
    it("a command takes the round trips that it needs", function()
      local world = sim.new { latency = trip / 2 }
      local cluster = cluster_kit.cluster(world, 3, { election_timeout = timeout })
      local leader = cluster:leader(60)
      world:run(2)
      for i, name in ipairs(cluster.names) do
        -- To the node and back; the leader asks a majority; and to the leader and back, or what was committed.
        local trips = name == leader and 2 or 3
        for _, words in ipairs { { "SET", "k", "1" }, { "GET", "k" } } do
          local seconds = time_of(world, cluster.places[i], table.unpack(words))
          assert.is_true(seconds < trips * trip + OTHERS,
            ("%s at %s, led by %s, takes %.1f ms"):format(words[1], name, leader, seconds * 1000))
        end
      end
    end)
  end)
end

describe("a leader's proposal", function()
  -- Submits so many writes in each of consecutive event loop iterations, and returns the number of entries they make.
  local function count_entries(writes_in_iteration)
    local world = sim.new()
    local cluster = cluster_kit.cluster(world, 3)
    local leader = cluster:leader(60)
    world:run(2)
    local log, loop = cluster.states[leader].node.writes, world:get(leader):require "lunode.loop"
    local applied, waiting, iteration = log.driver.applied, 0, 0
    local function write()
      iteration = iteration + 1
      for _ = 1, writes_in_iteration[iteration] do
        waiting = waiting + 1
        log:submit_and_tell("unwatch", { "" }, function()
          waiting = waiting - 1
        end)
      end
      if writes_in_iteration[iteration + 1] then
        loop.defer(write)
      end
    end
    loop.defer(write)
    world:run(1)
    assert.same({ #writes_in_iteration, 0 }, { iteration, waiting })
    return log.driver.applied - applied
  end

  it("takes the next iteration's writes for as long as several arrive", function()
    assert.equal(1, count_entries { 2, 2, 1 })
    assert.equal(2, count_entries { 2, 0, 2 })
  end)

  it("does not wait after a single write", function()
    assert.equal(2, count_entries { 1, 1 })
  end)
end)
