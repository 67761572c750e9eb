-- Sequences of deploys against a model (deploys/init.lua).

local common = require "spec.workloads.common"
local deploys = require "spec.workloads.deploys.init"

describe("a service that is deployed again and again", function()
  sim_it("answers every query as a model does", common.options(2, 100), deploys.run)
end)
