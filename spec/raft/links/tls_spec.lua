-- Members that come by TLS, in simulated worlds. On real ones, with certificates: spec/kv/cluster/tls_spec.lua.

local kit = require "spec.raft.kit"

local function tls(plain)
  return { cert = "member.pem", ca = "authority.pem", plain = plain }
end

local function restart(world, cluster, name, with)
  cluster.state[name].tls = with
  world:crash(name)
  world:restart(name)
  cluster:write("k", name)
  cluster:agree { "n1", "n2", "n3" }
end

-- How a member's connections to the others are.
local function encrypted(cluster, name)
  local count = 0
  for _, peer in pairs(cluster.state[name].node.transport.peers) do
    count = count + (peer.conn:tls() and 1 or 0)
  end
  return count
end

describe("members with TLS", function()
  sim_it("lead, follow and lose their leader as without", { seeds = 3, full = 30 }, function(world)
    local cluster = kit.cluster(world, 3, { tls = tls() })
    for _ = 1, 3 do
      local leader = cluster:leader()
      cluster:write("k", leader)
      assert.equal(2, encrypted(cluster, leader))
      world:crash(leader)
      cluster:write("k", "without " .. leader)
      world:restart(leader)
      cluster:agree { "n1", "n2", "n3" }
    end
  end)

  sim_it("come one by one out of a cluster without, by way of taking both", { seeds = 3, full = 30 }, function(world)
    local cluster = kit.cluster(world, 3)
    cluster:write("k", "v")
    for _, step in ipairs { tls(true), tls() } do
      for _, name in ipairs(cluster.names) do
        restart(world, cluster, name, step)
      end
    end
    for _, name in ipairs(cluster.names) do
      assert.equal(2, encrypted(cluster, name))
    end
  end)

  sim_it("hear nothing of one without, which says what to do", { seeds = 3 }, function(world)
    local cluster = kit.cluster(world, 3, { tls = tls() })
    cluster:leader()
    cluster:member("n4", nil, { join = "n1:7001" })
    assert(world:run_until(function()
      return table.concat(cluster.state.n4.log or {}):find("give this member --tls-cluster yes", 1, true)
    end, 10))
    cluster:write("k", "v")
  end)
end)
