-- The C store in the simulator: its background work, its reproducibility and its lifetime. disk_spec.lua has the faults
-- of plain commits and flushes.

local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local ROWS = 3000 -- more than a flush deletes in its own batch

-- Entry 1 writes rows; entry 2 deletes their range, and writes one of them again.
local function purger(told, engine, count)
  local s = assert(require("lunode.store").open("data", { engine = engine, group_commit = false }))
  if s:applied() > 0 then
    told.found = { applied = s:applied(), count = s:count "row", survivor = s:get "row7" }
    return s:flush(function()
      told.settled = s:count "row"
    end)
  end
  for i = 1, count do
    s:put("row" .. i, "old")
  end
  s:advance(1)
  s:flush(function()
    s:delete_range("row", "rox")
    s:put("row7", "new")
    s:advance(2)
    told.deleted = true
    s:flush(function()
      told.flushed, told.purged = true, s:stats().purged
    end)
    require("lunode.loop").timer(1, function()
      told.purged = s:stats().purged
    end)
  end)
end

describe("the store of a simulated node", function()
  it("has an overlay that grows beyond its bound in some seeds of explore", function()
    local function first_flush(seed)
      local world, flushed = sim.new { seed = seed }, nil
      world:node("a", function()
        local s = assert(require("lunode.store").open("data", { grows = true, group_commit = false }))
        for index = 1, 100 do
          s:put(tostring(index), ("x"):rep(1000))
          s:advance(index)
          flushed = flushed or s:stats().frozen > 0 and index
        end
      end)
      world:explore { duration = 1 }
      world:run(0.1)
      return flushed
    end
    for seed = 1, 100 do
      if (first_flush(seed) or 0) > 20 then -- the bound is 16 KiB
        return
      end
    end
    error "no overlay has grown"
  end)

  it("has a row cache that borrows and repays memory in some seeds of explore, unless its size is given", function()
    local count, own_bytes = 1000, 32 << 10

    -- Reads every row twice, then rewrites or deletes most of them, and so on.
    local function reader(told, cache)
      local task = require "lunode.task"
      local options = { grows = true, cache = cache, group_commit = false }
      local s, rows = assert(require("lunode.store").open("data", options)), {}
      local function write(round)
        for i = round, count, round do
          rows[i] = i % 7 ~= round and ("%040d"):format(i * round) or nil
          if rows[i] then
            s:put("row" .. i, rows[i])
          else
            s:delete("row" .. i)
          end
          s:advance(s:applied() + 1)
        end
      end
      task.spawn(function()
        for round = 1, 3 do
          write(round)
          told[#told + 1] = s:stats().cache_bytes
          for i = 1, 2 * count do
            assert(s:get("row" .. i % count) == rows[i % count], "a wrong row")
            if i % 20 == 0 then
              task.sleep(0.01)
            end
          end
          told[#told + 1] = s:stats().cache_bytes
        end
      end)
    end

    local function run(seed, cache)
      local world, told = sim.new { seed = seed }, {}
      world:node("a", reader, { told, cache })
      world:explore { duration = 0.001 }
      world:run(10)
      return told, world
    end

    local borrowed = 0
    for seed = 1, 40 do
      local told, world = run(seed)
      if #told == 6 and told[4] > 2 * own_bytes and told[5] <= own_bytes then
        borrowed = borrowed + 1
        assert.equal(world:trace_hash(), select(2, run(seed)):trace_hash())
        assert.is_true(math.max(table.unpack((run(seed, own_bytes)))) <= own_bytes)
      end
    end
    assert.is_true(borrowed > 0)
  end)

  it("deletes a range row by row on LevelDB, and at once on RocksDB", function()
    for engine, purged in pairs { leveldb = ROWS - 1, rocksdb = 0 } do
      local world, told = sim.new(), {}
      world:node("n", purger, { told, engine, ROWS })
      world:run(2)
      assert.equal(purged, told.purged)
    end
  end)

  it("keeps the deletion of a range atomic and durable if the power fails during its flush or purge", function()
    local seen = {}
    for seed = 1, 16 do
      local world, told = sim.new { seed = seed }, {}
      world:node("n", purger, { told, "leveldb", ROWS })
      assert(world:run_until(function() return told.deleted end))
      world:run(world:stream("spec"):between(0, 0.002))
      world:crash "n"
      world:restart "n"
      world:run(1)
      local deleted = told.flushed or told.found.applied == 2
      local expected = deleted and { applied = 2, count = 1, survivor = "new" }
        or { applied = 1, count = ROWS, survivor = "old" }
      assert.same(expected, told.found)
      assert.equal(expected.count, told.settled)
      seen[expected.applied] = true
    end
    assert.same({ true, true }, seen)
  end)

  it("has the same cache statistics and memory use in every process", function()
    local script = tmp.dir() .. "/world.lua"
    tmp.write(script, [[
      local world = require("lunode.sim").new()
      world:node("n", function()
        local s = assert(require("lunode.store").open("data", { cache = 16 << 10, group_commit = false }))
        for i = 1, 30000 do
          s:put("key" .. i, "value")
          if i % 1000 == 0 then print(s:stats().overlay_bytes) end
        end
        s:commit()
        for i = 1, 30000 do s:get("key" .. i * i % 1009) end
        print("hits", s:stats().cache_hits)
      end)
      world:run(1)
      io.write(world:get("n"):output())
    ]])
    local first, second = lunode.start { "run", script }, lunode.start { "run", script }
    assert.same({ 0, 0 }, { first:wait(), second:wait() })
    assert.matches("hits%s+[1-9]", first:stdout())
    assert.equal(first:stdout(), second:stdout())
  end)

  it("is collected with its world, even while a flush is pending", function()
    local worlds = setmetatable({}, { __mode = "v" })
    do
      local world, told = sim.new(), {}
      world:node("n", purger, { told, "leveldb", 10 })
      assert(world:run_until(function() return told.deleted end))
      worlds[1] = world
    end
    collectgarbage()
    assert.is_nil(worlds[1])
  end)

  it("may be an upvalue of the node's function, and is closed when the node is killed", function()
    local world, s = sim.new(), nil
    world:node("n", function()
      s = assert(require("lunode.store").open("data", { group_commit = false }))
      require("lunode.loop").timer(10, function() end)
    end)
    world:run(1)
    local first = s
    world:restart "n"
    world:run(1)
    assert.error_matches(function() first:get "key" end, "store is closed")
    assert.is_nil(s:get "key")
  end)
end)
