local collections = require "lunode.util.collections"
local slowness = require "lunode.raft.driver.slowness"

local function peer(fields)
  local usual = collections.merge(slowness.new(), { trip = 0.001, distance = 0.001, sync = 0.001, has_synced = true })
  return collections.merge(usual, fields or {})
end

-- The samples until the first peer's verdict changes.
local function samples(peers, own_sync)
  local before = peers[1].is_suspect
  for count = 1, 200 do
    slowness.judge(peers, (#peers + 1) // 2 + 1, own_sync or 0.001)
    if peers[1].is_suspect ~= before then
      return count
    end
  end
end

describe("a voter is slow above", function()
  for _, case in ipairs {
    { "syncs of 50 ms", "sync", 0.05 },
    { "ten times another's syncs", "sync", 0.2, other = { sync = 0.02 } },
    { "ten times the judge's syncs", "sync", 0.2, own_sync = 0.02 },
    { "syncs of two round trips", "sync", 0.2, other = { trip = 0.1 } },
    { "syncs of four times its work", "sync", 0.4, also = { busy = 0.1 } },
    { "twenty times another's round trips", "trip", 0.2, other = { trip = 0.01 } },
    { "round trips of two syncs", "trip", 0.2, other = { sync = 0.1 } },
    { "twice its distance and 50 ms", "trip", 0.35, also = { distance = slowness.new().distance } },
  } do
    local name, field, limit = table.unpack(case)
    it(name, function()
      local function with(value)
        return samples({ collections.merge(peer(case.also), { [field] = value }), peer(case.other) }, case.own_sync)
      end
      assert.is_nil(with(0.98 * limit))
      assert.equal(8, with(1.02 * limit))
    end)
  end
end)

it("a voter is not slow if it is down, or the majority needs it", function()
  assert.is_nil(samples { peer { trip = math.huge }, peer() })
  assert.is_nil(samples { peer { sync = 1 }, peer { trip = math.huge } })
  assert.is_nil(samples { peer { sync = 1 }, peer { sync = 1 }, peer { sync = 1 }, peer() })
  assert.equal(8, samples { peer { sync = 1 }, peer { sync = 1 }, peer(), peer() })
end)

it("a slow disk is forgotten sooner if it is fast than if it is unused", function()
  for expected, change in pairs { [20] = { sync = 0.001 }, [100] = { has_synced = false } } do
    local peers = { peer { sync = 1 }, peer() }
    assert.equal(8, samples(peers))
    assert.is_nil(samples(peers))
    assert.equal("its syncs take 1000 ms, and the majority's 1.0 ms", slowness.describe(peers[1].finding))
    collections.merge(peers[1], change)
    assert.near(expected, samples(peers), 1)
  end
end)

it("a slow voter is forgotten without a majority to compare it with only if it is fast", function()
  local peers = { peer { sync = 1 }, peer() }
  assert.equal(8, samples(peers))
  peers[2].trip = math.huge
  assert.is_nil(samples(peers))
  peers[1].sync = 0.001
  assert.equal(16, samples(peers))
end)
