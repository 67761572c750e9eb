-- `leader` names the member that leads, for each kind of node with Raft, in the simulator and on real processes.

local kit = require "spec.test.kit"
local lunode = require "spec.support.lunode"
local real = require "spec.support.real"
local tmp = require "lunode.test.tmp"

local SPEC = [[
  local function follow(world, cluster)
    local function leader() return cluster:leader() end
    assert.is_nil(leader())
    local first = world:eventually("one leads", leader)
    world:partition { isolate = first }
    local second = world:eventually("another leads", function() return leader() ~= first and leader() end)
    world:kill(second)
    assert.are_not.equal(first, leader())
    assert.are_not.equal(second, leader())
  end
  sim_it("custom", { seeds = 2 }, function(world) follow(world, world:cluster("custom.lua", 3)) end)
  sim_it("service", { seeds = 2 }, function(world)
    follow(world, (require("lunode.service").simulate(world, "service.lua", 3)))
  end)
  sim_it("kv", { seeds = 2 }, function(world)
    local ids = { "n1", "n2", "n3" }
    for _, id in ipairs(ids) do
      world:node(id, function(own)
        local all = { n1 = "n1:7001", n2 = "n2:7001", n3 = "n3:7001" }
        assert(require("lunode.kv").start { id = own, host = "0.0.0.0", port = 7000, dir = "data",
          cluster = { listen = "0.0.0.0:7001", address = all[own], init = all } })
      end, { id })
    end
    follow(world, { leader = function() return world:leader(ids) end })
  end)
]]

describe("leader", function()
  kit.prepare()
  before_each(function()
    tmp.write(kit.dir .. "/custom.lua", [[return require("lunode.node").define { name = "a", start = function(self)
      self:replicate { state = {}, apply = function() end }
    end }]])
    tmp.write(kit.dir .. "/service.lua", 'return require("lunode.service").define { name = "a", read = { a = print } }')
  end)

  it("follows a failover in the simulator", function()
    kit.passes(SPEC, "3 passed, 0 failed\n")
  end)

  it("follows a failover on real processes, also of `lunode kv` as a command", function()
    real.require_sandbox()
    kit.passes(SPEC .. ([[real_it("command", function(world)
      follow(world, world:cluster(function(node)
        return { %q, "kv", "--id", node.name, "--listen", node.address .. ":7000", "--cluster-listen",
          node.address .. ":7001", "--cluster-init", "n1=127.1.0.1:7001,n2=127.1.0.2:7001,n3=127.1.0.3:7001" }
      end, 3, { port = 7000 }))
    end)]]):format(lunode.bin), "4 passed, 0 failed\n", { "--real" })
  end)
end)
