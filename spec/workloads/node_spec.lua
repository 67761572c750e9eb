-- The whole-product workload of custom nodes: all features together, under explored faults. Its parts are in node/.
-- To search for bugs: lunode test --for 10m --random spec/workloads/node_spec.lua

local common = require "spec.workloads.common"
local workload = require "spec.workloads.node.init"

describe("a custom node under the whole-product workload", function()
  -- The leak run repeats requests, and so the names of transfers.
  sim_it("keeps its guarantees", common.options(2, 200, "reload", "^leak run: .* out of order"), function(world)
    workload.run(world)
  end)
end)
