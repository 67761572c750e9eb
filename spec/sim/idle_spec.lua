-- What idle time costs in the simulator. Events are counted, as processor time depends on the machine.

local service = require "lunode.service"
local sim = require "lunode.sim"

local function events_per_second(options)
  local world = sim.new()
  service.simulate(world, "spec/service/counter.lua", 3, options)
  world:run(options and 4 * options.election_timeout or 2)
  local before = world.steps
  world:run(5)
  return (world.steps - before) / 5
end

describe("an idle simulated service", function()
  it("sends heartbeats at the rate of production, and fewer with a longer election timeout", function()
    local default, slow = events_per_second(), events_per_second { election_timeout = 10 }
    assert.is_true(default > 250 and default < 520, default)
    assert.is_true(slow < default / 6, slow)
  end)

  it("refuses an election timeout that a real member refuses", function()
    assert.error_matches(function()
      events_per_second { election_timeout = 300 }
    end, "election_timeout must be seconds from 0.05 to 60, got 300")
  end)
end)

describe("pairs in a simulated node", function()
  it("sorts each table by its own keys, however many shapes there are", function()
    local world, count = sim.new { budget = 30 }, 0
    world:node("a", function()
      for i = 1, 15000 do
        local own, keys = { z = 1, ["k" .. i] = 1, ["m" .. i % 3] = 1, a = i % 2 == 0 or nil }, {}
        for key in pairs(own) do
          keys[#keys + 1] = key
        end
        local expected = ("%sk%d m%d z"):format(i % 2 == 0 and "a " or "", i, i % 3)
        count = count + (table.concat(keys, " ") == expected and 1 or 0)
      end
    end)
    world:run(1)
    assert.equal(15000, count)
  end)
end)
