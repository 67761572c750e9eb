-- examples/replicated_log.lua, simulated.
local tmp = require "lunode.test.tmp"

local EXAMPLE = "examples/replicated_log.lua"

-- Appends entries one after the other. Returns the acknowledged ones by index, and `is_done` at the end.
local function append(world, count, padding)
  local log = {}
  world:spawn(function()
    local peer = require("lunode.rpc").peer("n1:7000", { timeout = 2 })
    for i = 1, count do
      local entry = i .. ("x"):rep(padding)
      local index = peer:call("append", { entry })
      if index then log[index] = entry end
      require("lunode.task").sleep(0.03)
    end
    log.is_done = true
  end)
  return log
end

local function assert_replicated(world, cluster, log)
  assert(world:run_until(function()
    local a, b, c = cluster:get "n1", cluster:get "n2", cluster:get "n3"
    return log.is_done and a and b and c and a.state.last == b.state.last and a.state.last == c.state.last
  end, 300))
  log.is_done = nil
  assert.truthy(next(log))
  for _, id in ipairs(cluster.ids) do
    for index, entry in pairs(log) do
      assert.is_true(entry == cluster:get(id).store:get((">I8"):pack(index)), id .. " lacks entry " .. index)
    end
  end
end

local RUNS = { seeds = 2, full = 100 }

describe(EXAMPLE, function()
  it("has at most 150 lines", function()
    assert.is_true(select(2, tmp.read(EXAMPLE):gsub("\n", "")) <= 150)
  end)

  sim_it("has every acknowledged entry on every member, whatever fails", RUNS, function(world)
    local cluster = world:cluster(EXAMPLE, 3)
    local log = append(world, 300, 0)
    world:explore { duration = 5, nodes = cluster.ids }
    assert_replicated(world, cluster, log)
  end)

  sim_it("sends a member with a slow disk only a window of entries", { seeds = 1 }, function(world)
    local cluster = world:cluster(EXAMPLE, 3)
    world:run(0.5)
    world:fault { kind = "disk_latency", nodes = { "n3" }, seconds = 1.5, duration = 5 }
    local log, leader, ahead = append(world, 20, 1000000), cluster:get "n1".state, 0
    assert(world:run_until(function()
      ahead = math.max(ahead, (leader.next.n3 or 0) - 1 - (leader.stored.n3 or 0))
      return log.is_done
    end, 60))
    assert.is_true(ahead <= 5, ahead)
    assert_replicated(world, cluster, log)
  end)

  sim_it("streams to a returning member no faster than it reads, through a reload", { seeds = 1 }, function(world)
    local cluster = world:cluster(EXAMPLE, 3)
    world:run(0.5)
    world:kill "n3"
    local log = append(world, 100, 200000)
    assert(world:run_until(function() return log.is_done end, 60))
    world:restart "n3"
    local leader, lead = cluster:get "n1".state, 0
    assert(world:run_until(function() return cluster:get "n3" and cluster:get "n3".state.last > 10 end, 60))
    assert(cluster:reload())
    assert(world:run_until(function()
      local last = cluster:get "n3".state.last
      lead = math.max(lead, leader.next.n3 - last)
      return last == 100
    end, 60))
    assert.is_true(lead < 50, lead)
    assert_replicated(world, cluster, log)
  end)
end)
