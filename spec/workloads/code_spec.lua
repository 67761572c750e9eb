-- Changes of a custom machine's code against a model (code/). Each seed draws one history.

local apps = require "spec.workloads.code.app"
local common = require "spec.workloads.common"
local histories = require "spec.workloads.code.init"
local rigs = require "spec.workloads.code.simulated"
local sim = require "lunode.sim"
local tier = require "spec.support.tier"

local OPTIONS = common.options(2, 30, "had exited")

describe("a machine keeps its acknowledged writes, and its members agree,", function()
  for _, kind in ipairs(apps.KINDS) do
    sim_it("through any changes of its code: " .. kind, OPTIONS, function(world)
      histories.run(rigs.new(world), world:stream("history of " .. kind), kind)
    end)
  end

  for seed, event in ipairs(histories.EVENTS) do
    tier.full_only(it)("through " .. event, function()
      local world = sim.new { seed = seed }
      histories.run(rigs.new(world), world:stream "history", apps.KINDS[seed % #apps.KINDS + 1], { event })
    end)
  end

  it("through two errors in apply", function()
    local world = sim.new { seed = 1 }
    histories.run(rigs.new(world), world:stream "history", "table", { "an error in apply", "an error in apply" })
  end)

  for _, kind in ipairs { "snapshot", "store" } do
    it("although a member joins after a change of a setting: " .. kind, function()
      local world = sim.new { seed = 1 }
      histories.run(rigs.new(world), world:stream "history", kind,
        { "another setting and a power cut", "a join with other files", log_keep = 1 << 20 })
    end)
  end
end)
