-- Rotating the cluster secret of a sharded deployment: one group has the new secret, and the other does not know it.

local groups = require "spec.support.groups"
local kit = require "spec.service.kit"
local mailbox = require "spec.support.mailbox"
local reconfigure = require "lunode.runtime.process.reconfigure"
local redis = require "lunode.redis"
local sim = require "lunode.sim"

local OLD, NEW = "the old secret of the cluster", "the new secret of the cluster"

local function set(driver, secret, alternate)
  reconfigure.set_secrets(driver, { cluster = { secret = secret }, alternate_secret = alternate })
end

describe("a group that has rotated its secret", function()
  it("forwards the first call of a service to a group that has not", function()
    local cluster = kit.start(sim.new { seed = 1 }, mailbox.sharded_script(), { members = { g1 = 1, g2 = 1 } })
    cluster:roles { "g1-1" }
    cluster:roles { "g2-1" }
    set(cluster.members["g1-1"].driver, OLD)
    set(cluster.members["g2-1"].driver, NEW, OLD)
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    assert.equal(1, assert(cluster:call("g2-1", "add", "key", "row")))
  end)

  it("forwards the first command of a key-value store to a group that has not, and takes that one's", function()
    local store = groups.start(2, { secret = OLD })
    set(store.nodes[1].cluster, NEW, OLD)
    for _, node in ipairs(store.nodes) do
      local client <close> = redis.connect("127.0.0.1:" .. node.port)
      for _, key in ipairs { "a", "b" } do -- one of each group
        assert.equal("OK", assert(client:set(key, "1")))
      end
    end
  end)
end)
