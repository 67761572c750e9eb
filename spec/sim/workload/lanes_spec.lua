-- A workload's client has several calls in progress, and a history needs another process name for each.

local function answer_slowly()
  require("lunode.task").sleep(1)
end

describe("a workload's client", function()
  it("sends a pipeline while slow calls from the time of the faults are still open", function()
    local world = require("lunode.sim").new { seed = 1 }
    world.traffic.impatience, world.traffic.depth, world.plans.calm_at = "restless", 2, 0.5
    world:node("a", function() require("lunode.loop").timer(1000, print) end)
    local workload = world:workload({ "a:7000" }, "register", { protocol = answer_slowly, check = false })
    world:run(5)
    local pipelined = 0
    for _, op in ipairs(workload.history.operations) do
      if op.called_at > 0.5 and op.called_at < 1 and op.process:find "/" then
        pipelined = pipelined + 1
      end
    end
    assert.is_true(pipelined > 0)
  end)
end)
