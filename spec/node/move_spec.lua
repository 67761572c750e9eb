-- The move of a machine's state from snapshots into a store, which no member can undo.

local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SOURCE = [[
local has_store, objector = %s, %q
return require("lunode.node").define { name = "sum", start = function(self)
  assert(self.id ~= objector, "an objection")
  self.state.raft = self:replicate {
    version = has_store and 2 or 1,
    apply = function() end,
    restore = function() end,
    snapshot = not has_store and function() return "" end or nil,
    attach = has_store and function() return true end or nil,
  }
  self.state.has_store = has_store
end }]]

describe("a move to a store", function()
  it("is not taken back if it fails on one follower, because the other one has moved", function()
    local world, path = sim.new { seed = 1 }, tmp.dir() .. "/sum.lua"
    local cluster = world:cluster(tmp.write(path, SOURCE:format(false, "")), 3)
    local function state_of(id)
      local member = world:get(id).self
      return member and member.state or {}
    end
    world:run(5)
    local objector = state_of("n1").raft:is_leader() and "n2" or "n1"
    tmp.write(path, SOURCE:format(true, objector))
    cluster:reload()
    world:run(10)
    for _, id in ipairs(cluster.ids) do
      assert.equal(id ~= objector, state_of(id).has_store, id)
    end
  end)
end)
