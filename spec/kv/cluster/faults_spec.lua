-- Real processes and networks that fail while clients use them: nothing acknowledged is lost, what clients saw is
-- linearizable, and all members hold the same in the end. spec/kv/cluster/process_scenarios.lua says what happens.

local real = require "spec.support.real"
local scenarios = require "spec.kv.cluster.process_scenarios"
local sorted = require "lunode.sorted"
local tier = require "spec.support.tier"

local FULL = os.getenv "LUNODE_FULL" == "1"
local KILLS = 300 -- of a full run

local function tell(scenario, told)
  local words = {}
  for _, list in ipairs { told.counts, told.refusals } do
    for _, name in ipairs(sorted.keys(list)) do
      words[#words + 1] = ("%s %d"):format(name, list[name])
    end
  end
  io.write(("%s: %d kills; %s\n"):format(scenario.name, told.kills, table.concat(words, ", ")))
end

describe("real processes", function()
  local kills = 0

  for _, scenario in ipairs(scenarios.list) do
    local rounds = FULL and scenario.full or math.max(scenario.rounds, tier.is_full and 1 or 0)
    if rounds > 0 then
      local define = scenario.has_partitions and real.it or it
      define("lose nothing when " .. scenario.name, function(world)
        local why = scenario.unless and scenario.unless()
        if why then
          pending(why)
        end
        local told = scenarios.run(scenario, rounds, world)
        kills = kills + told.kills
        if FULL then
          tell(scenario, told)
        end
        local times = told.failovers
        if FULL and #times > 0 then
          local p50, p99 = scenarios.percentile(times, 0.5), scenarios.percentile(times, 0.99)
          io.write(("writes go on %.2f s (p50) or %.2f s (p99) after a leader's death\n"):format(p50, p99))
        end
      end)
    end
  end

  if FULL then
    it("were killed often enough", function()
      assert.is_true(kills >= KILLS, ("only %d times"):format(kills))
    end)
  end
end)
