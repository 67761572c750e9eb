local mutation = require "spec.support.mutation"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SCRIPT = "examples/dynamo.lua"
local NO_READ_REPAIR = { module = "examples.dynamo", from = "if is_partial then", to = "if false then" }

describe("examples/dynamo.lua", function()
  sim_it("is linearizable whatever fails", { seeds = 2, full = 200 }, function(world)
    local cluster = world:cluster(SCRIPT, 5)
    local workload = cluster:workload("register", { protocol = "redis" })
    world:explore { duration = 5 }
    workload:check()
  end)

  mutation.it("is not linearizable without read repair", NO_READ_REPAIR, function()
    local path = tmp.write(tmp.dir() .. "/dynamo.lua", mutation.source(NO_READ_REPAIR))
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
