-- The whole-product workload of custom nodes: all features together, under explored faults. Its parts are in node/.
-- To search for bugs: lunode test --for 10m --random spec/workloads/node_spec.lua

local workload = require "spec.workloads.node.init"

describe("a custom node under the whole-product workload", function()
  sim_it("keeps its guarantees", { seeds = 4, full = 200 }, function(world)
    workload.run(world)
  end)
end)
