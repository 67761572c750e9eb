local options = { seeds = 2 }
sim_it("counts during partitions, and converges", options, function(world)
  local workload = world:cluster("examples/glomers/counter.lua", 3):workload("eventual_counter", { available = true })
  world:partition { { "n1" }, { "n2", "n3" }, duration = 4 }
  world:run(4)
  world:explore { duration = 5 }
  workload:check()
end)
