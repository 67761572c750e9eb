sim_it("delivers every message, and answers during partitions", { seeds = 2 }, function(world)
  local workload = world:cluster("examples/glomers/broadcast.lua", 3):workload("broadcast", { available = true })
  world:partition { { "n1" }, { "n2", "n3" }, duration = 4 }
  world:run(4)
  world:explore { duration = 5 }
  workload:check()
end)

sim_it("is efficient on 25 members", { seeds = 1, full = 3, world = { latency = 0.1 } }, function(world)
  local workload = world:cluster("examples/glomers/broadcast.lua", 25):workload("broadcast", { rate = 100 })
  world:run(3)
  workload:check()
  local stats = workload:stats()
  assert(stats.messages < 20 and stats.visibility.p50 < 1 and stats.visibility.max < 2, tostring(stats))
end)
