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
