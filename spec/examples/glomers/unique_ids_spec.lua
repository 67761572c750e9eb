sim_it("generates unique ids, also during partitions", { seeds = 2 }, function(world)
  local workload = world:cluster("examples/glomers/unique_ids.lua", 3):workload("unique_ids", { available = true })
  world:partition { { "n1" }, { "n2", "n3" }, duration = 4 }
  world:run(4)
  world:explore { duration = 5 }
  workload:check()
end)
