-- Tables that share their parts are small in memory and huge when encoded. Encoding obeys the operation's limits.

local kit = require "spec.service.kit"

local BEFORE = [[
  local json, msgpack = require "lunode.json", require "lunode.msgpack"
  local shapes = {}
  function shapes.pages(count)
    local page, list = ("x"):rep(1 << 20), {}
    for i = 1, count or 400 do list[i] = page end
    return list
  end
  function shapes.tree()
    local node = 1
    for _ = 1, 20 do node = { node, node, node, key = node } end
    return node
  end
  function shapes.holes() return msgpack.array { n = 1 << 29 } end
]]
local FIELDS = [[
  write = {
    row = function(ctx, shape, count) ctx.store:put("row", shapes[shape](count)) return true end,
    result = function(ctx, shape, count) ctx.store:put("row", 1) return shapes[shape](count) end,
    arguments = function(ctx, shape) ctx:after(1, "row", { shapes[shape]() }) end,
    json = function(_, shape) return #json.encode(shapes[shape]()) end,
  },
  read = { has_row = function(ctx) return ctx.store:get "row" ~= nil end },
]]

describe("encoding in an operation", function()
  sim_it("is aborted at the limits, and works below them", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS, BEFORE), {
      members = 1, limits = { memory = 16 << 20, instructions = 500000 },
    })
    local name = cluster:settle()
    for _, case in ipairs {
      { "row", "pages", "operation%-memory" }, { "row", "tree", "operation%-instructions" },
      { "row", "holes", "operation%-instructions" }, { "json", "pages", "operation%-memory" },
      { "json", "tree", "operation%-instructions" }, { "result", "pages", "result is larger" },
      { "result", "tree", "operation%-instructions" }, { "arguments", "tree", "operation%-instructions" },
    } do
      assert.matches(case[3], select(2, cluster:call(name, case[1], case[2])).message)
      assert.is_false((cluster:call(name, "has_row")))
    end
    assert.is_true((cluster:call(name, "row", "pages", 12)))
    assert.equal(12, #cluster:call(name, "result", "pages", 12))
  end)
end)
