-- The health of a node without Raft, and the record that runtime/process reads, in the simulator.
local sim = require "lunode.sim"

-- Runs a node that checks its replica as a kind does.
local function start()
  local world, node = sim.new(), {}
  world:node("n1", function()
    local runtime = require("lunode.runtime").new()
    local replica = assert(runtime:open_replica({
      dir = "data", sync = "always", apply = function() end, on_failure = error,
    }))
    replica:recover()
    node.runtime = runtime
    require("lunode.loop").timer(0, function()
      local job = node.job
      node.job = nil
      if job then
        job(replica)
      end
      node.is_at_rest = runtime.check_replica()
    end, 0.1)
  end)
  world:run(0.5)
  return world, node
end

describe("the runtime of a standalone node", function()
  it("scrubs the store, and rests afterwards", function()
    local world, node = start()
    assert.equal(0, node.runtime.health.scrubs)
    world:run(2)
    assert.equal(1, node.runtime.health.scrubs)
    assert.is_true(node.is_at_rest)
  end)

  it("reports a full disk, until it has space", function()
    local world, node = start()
    world:fault { kind = "disk_enospc", nodes = { "n1" }, duration = 3 }
    function node.job(replica)
      node.code = select(3, replica:room(replica.log:stats().disk_bytes + 1))
    end
    world:run(1)
    assert.equal("ENOSPC", node.code)
    assert.equal(require("lunode.raft.health").FULL, node.runtime.health.causes.full)
    assert.is_false(node.is_at_rest)
    world:run(5)
    assert.equal("ok", node.runtime.health.state)
  end)

  it("does not use a replica that has been closed", function()
    local world, node = start()
    function node.job(replica)
      replica:close()
    end
    world:run(0.4)
    assert.is_true(node.runtime.replica.closed)
    assert.is_nil(node.runtime.health:problem())
  end)
end)

describe("the statistics of two stores", function()
  it("are added, except for durations and flags", function()
    local function owner(stats)
      return { store = { stats = function() return stats end } }
    end
    local runtime = require("lunode.runtime").new()
    runtime.replica = owner { disk_bytes = 1, flush_time = 3, full = false }
    runtime.driver = owner { disk_bytes = 2, flush_time = 4, full = true }
    assert.same({ disk_bytes = 3, flush_time = 4, full = true }, runtime:store_stats())
  end)
end)
