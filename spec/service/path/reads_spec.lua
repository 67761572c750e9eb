-- Linearizable reads on a member that cannot follow the leader.

local kit = require "spec.service.kit"

describe("a member whose disk is full", function()
  sim_it("refuses reads that it cannot serve, and serves them again when it has caught up", { seeds = 1 },
    function(world)
      local cluster = kit.start(world, kit.script [[
        write = { put = function(ctx, value) ctx.store:put("k", value) return true end },
        read = { size = function(ctx) return #ctx.store:get "k" end }]])
      local leader, follower = cluster:settle()
      world:fault { kind = "disk_enospc", nodes = { follower } }
      local function size()
        local peer <close> = require("lunode.rpc").peer(follower .. ":7000")
        return peer:call("size", {}, { timeout = 20 })
      end
      cluster:run(function(client)
        for _ = 1, 3 do
          assert(client:put(("x"):rep(1000)))
        end
      end, { leader .. ":7000" })
      local _, err = cluster:run(size)
      assert.same({ "ENOLEADER", true }, { err.code, err.definite })
      world:heal()
      cluster:settle()
      assert.equal(1000, cluster:run(size))
    end)
end)

sim_it("a read gets keys and values on both sides of the sizes that are copied", { seeds = 1 }, function(world)
  local cluster = kit.start(world, kit.script [[
    write = { put = function(ctx, ...) ctx.store:put(...) end },
    read = { get = function(ctx, key) return ctx.store:get(key) end },
  ]], { members = 1 })
  cluster:run(function(client)
    for size = 506, 514 do
      local text = ("x"):rep(size)
      for _, row in ipairs { { text, size }, { "a", text }, { "b", { text } }, { "", false }, { "c", 1.5, 60 } } do
        client:call("put", row)
        assert.same({ row[2] }, { client:get(row[1]) })
      end
      assert.same({}, { client:get(text .. "y") })
    end
  end)
end)
