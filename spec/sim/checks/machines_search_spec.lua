-- The spec of the guide finds each wrong machine of machines_kit.lua, and accepts the right ones.
local kit = require "spec.sim.checks.machines_kit"
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local sorted = require "lunode.sorted"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local function explore(world, path)
  local workload = world:cluster(path, 3):workload "register"
  world:explore { duration = 5 }
  workload:check()
end

local wrong = tier.sample(sorted.keys(kit.WRONG),
  "a cache that attach does not clear", "a function in the state", "a subtable that a snapshot has replaced")
for _, name in ipairs(wrong) do
  it("finds " .. name, function()
    local path, reports = kit.script(kit.WRONG[name]), {}
    for seed = 1, 20 do
      local world = sim.new { seed = seed }
      local report = select(2, pcall(explore, world, path)) or select(2, next(sim_kit.warnings(world)))
      if report and report:find(kit.WRONG[name][1]) then
        return
      end
      reports[#reports + 1] = report
    end
    error("it was not reported as expected: " .. table.concat(reports, "\n"))
  end)
end

local right = tier.sample(sorted.keys(kit.RIGHT),
  "a line with the member and its clock", "results that depend on the member")
for _, name in ipairs(right) do
  sim_it("accepts " .. name, { seeds = tier.is_full and 4 or 1, strict = true }, function(world)
    explore(world, kit.script(kit.RIGHT[name]))
  end)
end
