-- The workload of lasting faults finds bugs that repair has had, without being directed at them.

require("spec.workloads.common").mutations("the workload of lasting faults finds", require "spec.workloads.repair.bugs",
  require "spec.workloads.repair.init", "spec/workloads/repair/pins.lua")
