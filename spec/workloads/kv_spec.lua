-- All features of `lunode kv` together, in every topology, under faults. To search more seeds:
--
--   lunode test --for 10m --jobs 4 --random spec/workloads/kv_spec.lua

local common = require "spec.workloads.common"

-- A member with damaged data refuses to start. The workload fails if a member has exited for another reason.
local OPTIONS = common.options(3, 200, "were empty", "node a%d had exited")

sim_it("lunode kv keeps its guarantees with all features in use", OPTIONS, (require "spec.workloads.kv"))
