-- A node by itself that becomes the first member of a cluster, while the power fails.

local sim = require "lunode.sim"

local KEYS = 60
local SEEDS = os.getenv "LUNODE_FULL" == "1" and 500 or 6

-- The node: by itself until it has its keys, then a member that founds a cluster alone.
local function main(told)
  local task = require "lunode.task"
  local member = told.filled and {
    listen = "127.1.0.1:7001", init = { n1 = "127.1.0.1:7001" },
  } or nil
  local node = assert(require("lunode.kv").start {
    host = "127.1.0.1", port = 6380, dir = "data", sync = "always", id = member and "n1", cluster = member,
  })
  task.spawn(function()
    if not member then
      for i = 1, KEYS do
        assert(node:call("SET", "key:" .. i, i).ok)
        assert(node:call("SADD", "set", i) == 1)
      end
      told.filled = true
      return
    end
    told.found = { node:call "DBSIZE", node:call("GET", "key:" .. KEYS), node:call("SCARD", "set") }
    assert(node:call("SET", "new", "v").ok)
    told.led = true
  end)
end

describe("a node that becomes the first member of a cluster", function()
  it("has all its keys, whenever the power fails", function()
    local early = 0
    for seed = 1, SEEDS do
      local world, told = sim.new { seed = seed, trace = 0 }, {}
      local chance = world:stream "spec"
      world:node("n", main, { told })
      assert(world:run_until(function() return told.filled end, 60))
      for _ = 1, 3 do
        world:crash "n"
        world:restart "n"
        world:run(chance:between(0, 0.02))
        early = early + (told.found and 0 or 1)
      end
      assert(world:run_until(function() return told.led end, 60), "seed " .. seed)
      assert.same({ KEYS + 1, tostring(KEYS), KEYS }, told.found)
    end
    assert.is_true(early > SEEDS)
  end)
end)
