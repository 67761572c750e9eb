-- To search for bugs: lunode test --for 10m --random spec/workloads/repair_spec.lua

local common = require "spec.workloads.common"

describe("a cluster under faults that last", function()
  sim_it("is healthy only if it works, and destroys no last copy", common.options(2, 200),
    require "spec.workloads.repair.init")
end)
