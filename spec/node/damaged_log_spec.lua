-- A member of self:replicate whose log has lost acknowledged entries.
local tmp = require "lunode.test.tmp"

local SCRIPT = [[
return require("lunode.node").define { name = "test", start = function(self)
  local state = self.state
  state.raft = self:replicate {
    attach = function(store) state.rows = store return true end,
    apply = function(entry) state.rows:put(entry.payload, "kept") return true end,
  }
  require("lunode.loop").timer(0, function()
    if state.key then
      state.raft:propose(state.key, function(ok) state.is_acknowledged = ok end)
      state.key = nil
    end
  end, 0.01)
end }]]

describe("a custom member that has lost its log", function()
  sim_it("forms no majority with a member that lacks an acknowledged write", { seeds = 3 }, function(world)
    local cluster = world:cluster(tmp.write(tmp.dir() .. "/node.lua", SCRIPT), 3)
    local function leader()
      for _, id in ipairs(cluster.ids) do
        if cluster:get(id) and cluster:get(id).state.raft:is_leader() then
          return id
        end
      end
    end
    assert(world:run_until(leader, 30))
    world:run(1)
    local first = leader()
    local damaged, lagging = first == "n1" and "n2" or "n1", first == "n3" and "n2" or "n3"
    world:kill(lagging)
    cluster:get(first).state.key = "k"
    assert(world:run_until(function() return cluster:get(first).state.is_acknowledged end, 30))
    world:kill(first)
    world:kill(damaged)
    local disk = world:get(damaged).disk
    disk:remove(assert(table.concat(disk.names, " "):match "%S*raft/log %(log%)"))
    world:restart(damaged)
    world:restart(lagging)
    assert.falsy(world:run_until(leader, 20))
    world:restart(first)
    assert(world:run_until(function() return cluster:get(lagging).state.rows:get "k" end, 60))
  end)
end)
