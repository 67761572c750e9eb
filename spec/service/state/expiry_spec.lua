-- Expired rows and deduplication records leave the store.

local kit = require "spec.service.kit"

describe("the sweeper of a service", function()
  sim_it("deletes rows and records that expire before their write commits", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      write = { keep = function(ctx, key, seconds) ctx.store:put(key, true, seconds) return true end }]],
      { members = 1, idempotency_window = 0.001 })
    local name = cluster:settle()
    world:fault { kind = "disk_latency", nodes = { name }, seconds = 0.1, duration = 3 }
    cluster:run(function(client)
      local task, tasks = require "lunode.task", {}
      for i = 1, 100 do
        tasks[i] = task.spawn(client.call, client, "keep", { "row" .. i, i % 2 * 0.5 + 0.001 }, { key = "key" .. i })
        task.sleep(0.03)
      end
      for _, one in ipairs(tasks) do
        assert(one:join())
      end
    end)
    world:run(3)
    local left = {}
    for row in cluster.members[name].machine.store:scan("", "\xff") do
      left[#left + 1] = row
    end
    assert.same({ "c", "g", "n", "v" }, left)
  end)
end)
