local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SCRIPT = "examples/dynamo.lua"

describe("examples/dynamo.lua", function()
  sim_it("is linearizable whatever fails", { seeds = 5, full = 200 }, function(world)
    local cluster = world:cluster(SCRIPT, 5)
    local workload = cluster:workload("register", { protocol = "redis" })
    world:explore { duration = 5 }
    workload:check()
  end)

  it("is not linearizable without read repair", function()
    local text, count = tmp.read(SCRIPT):gsub("if is_partial then", "if false then")
    assert.equal(1, count)
    local path = tmp.write(tmp.dir() .. "/dynamo.lua", text)
    assert.error_matches(function()
      for seed = 1, 100 do
        local world = sim.new { seed = seed }
        local workload = world:cluster(path, 5):workload("register", { protocol = "redis" })
        world:explore { duration = 5 }
        workload:check()
      end
    end, "not linearizable")
  end)
end)
