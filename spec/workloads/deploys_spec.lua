-- Sequences of deploys against a model (deploys/init.lua).

local deploys = require "spec.workloads.deploys.init"

describe("a service that is deployed again and again", function()
  sim_it("answers every query as a model does", { seeds = 2, full = 100 }, deploys.run)
end)
