local options = { seeds = 2 }
sim_it("is totally available at read committed", options, function(world)
  local cluster = world:cluster("examples/glomers/transactions.lua", 3)
  local workload = cluster:workload("read_committed", { available = true })
  world:partition { { "n1" }, { "n2", "n3" }, duration = 4 }
  world:run(4)
  world:explore { duration = 5 }
  workload:check()
end)
