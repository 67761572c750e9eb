-- Sequences of deploys against a model (deploys/).

local common = require "spec.workloads.common"
local deploys = require "spec.workloads.deploys.init"

describe("a service that is deployed again and again", function()
  sim_it("answers every query as a model does", common.options(2, 100), deploys.run)

  sim_it("does so on shards", common.options(1, 50), function(world)
    deploys.run(world, true)
  end)
end)

describe("a replicated machine that is deployed again and again", function()
  sim_it("keeps its state", common.options(2, 100, "reload"), (require "spec.workloads.deploys.machine"))
end)

describe("kv commands that are reloaded again and again", function()
  sim_it("run as the reloads have reported", common.options(2, 100), (require "spec.workloads.deploys.kv"))
end)
