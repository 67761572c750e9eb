-- The rows that an operation writes count against its memory limit, and those of other operations do not.

local kit = require "spec.service.kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local LIMIT = 1 << 20

-- Under the sanitizers, one of these operations takes seconds on a slow machine.
local ONCE = { seeds = 1, world = { budget = 60 } }

local BEFORE = [[
  local ways = {}
  function ways.values(ctx, i, text) ctx.store:put("k" .. i, text .. i) end
  function ways.overwrites(ctx, i, text) ctx.store:put("k", text .. i % 10) end
  function ways.temporary(ctx, _, text) ctx.store:put("k", text) ctx.store:delete "k" end
  function ways.keys(ctx, i, text) ctx.store:put(text .. i, true) end
  function ways.deletions(ctx, i, text) ctx.store:delete(text .. i) end
  function ways.expiring(ctx, i, text) ctx.store:put("k" .. i, text .. i, 3600) end
  function ways.records(ctx, i, text) ctx.tables.notes:put { id = "n" .. i, text = text .. i } end
  function ways.entries(ctx, i, text) ctx.tables.tags:put { id = "t" .. i, text = text .. i } end
]]
local FIELDS = [[
  tables = { notes = { fields = { text = "string" } }, tags = { fields = { text = "string" }, unique = { "text" } } },
  write = {
    fill = function(ctx, way, count, size)
      ctx.store:put("last", count)
      local text = ("x"):rep(size)
      for i = 1, count do ways[way](ctx, i, text) end
      return true
    end,
    catch = function(ctx)
      local count, text = 0, ("x"):rep(100)
      local function fill()
        while true do
          ctx.store:put("c" .. count + 1, text .. count + 1)
          count = count + 1
        end
      end
      assert(not pcall(fill))
      return count
    end,
    fill_and_scan = function(ctx, count)
      for i = 1, count do ways.keys(ctx, i, ("x"):rep(110)) end
      return ctx.store:scan()() ~= nil
    end,
    read_back = function(ctx, size)
      local text = ("x"):rep(size)
      ctx.store:put("large", text)
      return ctx.store:get "large" == text
    end,
  },
  read = {
    last = function(ctx) return ctx.store:get "last" end,
    caught = function(ctx)
      local count = 0
      for key, value in ctx.store:scan_prefix "c" do
        count = count + 1
        assert(value:sub(101) == key:sub(2))
      end
      return count
    end,
  },
]]

local function start(world)
  local cluster = kit.start(world, kit.script(FIELDS, BEFORE), { members = 1, limits = { memory = LIMIT } })
  return cluster, (cluster:settle())
end

describe("the memory limit of an operation", function()
  sim_it("counts short and long rows, however they are written", ONCE, function(world)
    local cluster, name = start(world)
    for _, way in ipairs { "values", "keys", "deletions", "expiring", "records", "entries" } do
      for _, size in ipairs(tier.is_full and { 100, 1000 } or { 1000 }) do
        local fitting = LIMIT // 8 // (size + 100)
        assert.is_true(cluster:call(name, "fill", way, fitting, size), way)
        local ok, err = cluster:call(name, "fill", way, 2 * LIMIT // size, size)
        assert.is_nil(ok, way)
        assert.matches("--operation-memory", err.message, 1, true)
        assert.equal(fitting, cluster:call(name, "last"))
      end
    end
  end)

  sim_it("counts rows that have almost no bytes", ONCE, function(world)
    local cluster, name = start(world)
    local _, err = cluster:call(name, "fill", "deletions", LIMIT // 24, 0)
    assert.matches("--operation-memory", err.message, 1, true)
  end)

  sim_it("counts only the last value of a row that is overwritten", ONCE, function(world)
    local cluster, name = start(world)
    for _, size in ipairs { 100, 10000 } do
      assert.is_true((cluster:call(name, "fill", "overwrites", 2 * LIMIT // size, size)))
    end
    assert.is_true((cluster:call(name, "fill", "temporary", 200, 10000)))
  end)

  sim_it("counts no further copy of a long row that is read back", ONCE, function(world)
    local cluster, name = start(world)
    assert.is_true((cluster:call(name, "read_back", LIMIT * 2 // 7)))
  end)

  sim_it("counts no further copy of long keys when they are scanned", ONCE, function(world)
    local cluster, name = start(world)
    assert.is_true((cluster:call(name, "fill_and_scan", LIMIT // 300)))
  end)

  sim_it("leaves the earlier rows intact if the operation catches the error", ONCE, function(world)
    local cluster, name = start(world)
    local count = assert(cluster:call(name, "catch"))
    assert.is_true(count > LIMIT // 400)
    assert.equal(count, cluster:call(name, "caught"))
  end)
end)
