-- The workload of custom nodes finds bugs that they have had, without being directed at them.

require("spec.workloads.common").mutations("the workload of custom nodes finds", require "spec.workloads.node.bugs",
  require("spec.workloads.node.init").run, "spec/workloads/node/pins.lua")
