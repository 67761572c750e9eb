-- The whole-product workload of services: all features together, under explored faults. Its parts are in service/.
-- To search for bugs: lunode test --for 10m --random spec/workloads/service_spec.lua

local common = require "spec.workloads.common"
local workload = require "spec.workloads.service.init"

describe("a service under the whole-product workload", function()
  sim_it("keeps its guarantees", common.options(3, 200), function(world)
    workload.run(world)
  end)
end)
