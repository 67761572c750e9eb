-- When the write-ahead log of a standalone node releases the entries that it holds.

local sim = require "lunode.sim"

-- Records three entries, the last two during the first one's sync. Returns each release, with the synced index then.
local function record_during_sync(after)
  local world, releases = sim.new(), {}
  world:node("a", function()
    local batch, replica = require("lunode.batch").new(), nil
    replica = assert(require("lunode.replica").open {
      dir = "data", sync = "always", apply = error, on_failure = error,
      release = function(index)
        releases[#releases + 1] = { index, replica.log:synced() }
      end,
    })
    for _ = 1, 3 do
      batch:add("SET", "k", "v")
      replica:record(batch, replica:next_entry(0))
      if replica.applied == 1 then
        assert(replica.log:flush())
      end
    end
    after(replica)
  end)
  world:run(10)
  return releases
end

describe("entries that are recorded during a sync", function()
  it("are released together, by the next sync", function()
    assert.same({ { 1, 1 }, { 3, 3 } }, record_during_sync(function() end))
  end)

  it("are released although syncs have been turned off since", function()
    assert.same({ { 1, 1 }, { 3, 3 } }, record_during_sync(function(replica)
      replica:set_sync "no"
    end))
  end)
end)
