sim_it("keeps a Kafka-style log", { seeds = 2 }, function(world)
  local workload = world:cluster("examples/glomers/log.lua", 3):workload("log")
  world:run(2)
  world:partition { { "n1" }, { "n2", "n3" }, duration = 4 }
  world:run(4)
  world:explore { duration = 5 }
  workload:check()
end)
