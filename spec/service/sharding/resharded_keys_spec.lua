-- An idempotency key from before a service was sharded is honoured wherever the call's key goes.

local kit = require "spec.service.kit"

local WRITE = [[write = { pay = function(ctx)
  ctx.store:put("paid", (ctx.store:get "paid" or 0) + 1)
  return ctx.store:get "paid"
end }]]
local SHARDED = [[version = 2, sharded = true, keys = { pay = 1 },
  migrate = function(ctx) ctx:at "ann":put("paid", ctx.store:get "paid") end,]] .. WRITE

describe("an idempotency key from before the service was sharded", function()
  sim_it("follows the slot from group to group, and expires", { seeds = 1 }, function(world)
    local has_topology = false
    local cluster = kit.start(world, kit.script(SHARDED), { members = { g1 = 1, g2 = 1, g3 = 1 } })
    cluster.files["g1-1"] = kit.source(WRITE)
    world:on_load(function(node, name, module)
      local start = name == "lunode.service.member" and node.name == "g1-1" and not has_topology and module.start
      if start then
        function module.start(read_code, options)
          local alone = { listen = options.cluster.listen, init = options.cluster.init }
          return start(read_code, setmetatable({ cluster = alone }, { __index = options }))
        end
      end
    end)
    local function pay(key)
      return (cluster:run(function(client)
        return client:call("pay", { "ann" }, { key = key })
      end, { "g1-1:7000" }))
    end
    assert.equal(1, pay "first")
    cluster.files["g1-1"] = kit.source(SHARDED)
    cluster:reload "g1-1"
    world:run(2)
    has_topology = true
    world:kill "g1-1"
    world:restart "g1-1"
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    for i, group in ipairs { "g2", "g3" } do
      cluster:move("ann", group)
      cluster:wait_for_moves()
      assert.same({ 1, 1 + i }, { pay "first", pay(group) })
    end
    world:jump_clock("g3-1", 24 * 3600)
    world:run(2)
    assert.equal(4, pay "first")
  end)
end)
