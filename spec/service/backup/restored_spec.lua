-- How a starting member decides whether its directory is a backup.

describe("a data directory whose first row is corrupt", function()
  sim_it("is left to the member, which names the remedy", { seeds = 5 }, function(world)
    local is_left
    world:node("n1", function()
      if world.now == 0 then
        local store = assert(require("lunode.store").open("data", { for_node = true }))
        store:put("identity", "n1")
        store:advance(1)
        assert(store:commit(true))
        return store:close()
      end
      is_left = require("lunode.service.backup.restored").adopt { dir = "data", cluster = "s", id = "n1" }
    end)
    world:run(1)
    world:fault { kind = "bit_rot", nodes = { "n1" } }
    for _ = 1, 10 do -- the fault hits one of the next reads
      is_left = nil
      world:restart "n1"
      world:run(1)
      assert.is_true(is_left)
    end
  end)
end)
