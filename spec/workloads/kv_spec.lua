-- All features of `lunode kv` together, in every topology, under faults. To search more seeds:
--
--   lunode test --for 10m --jobs 4 --random spec/workloads/kv_spec.lua

local common = require "spec.workloads.common"

sim_it("lunode kv keeps its guarantees with all features in use", common.options(3, 200, "were empty"),
  require "spec.workloads.kv")
