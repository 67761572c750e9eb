-- A real Redis Cluster for specs. Contains no specs.
--
--   local servers = redis_cluster.start(2, 1)   two primaries with half of the slots each, and a replica of the last
--   servers[1].address, servers[1].id, servers[1]:client()
local ports = require "lunode.test.ports"
local redis = require "spec.support.redis"
local wait = require "lunode.test.wait"

local M = {}

function M.start(primaries, replicas)
  local servers, clients = {}, {}
  for i = 1, primaries + (replicas or 0) do
    local bus = ports.free()
    local server = redis.server { "--cluster-enabled", "yes", "--cluster-port", tostring(bus),
      "--repl-diskless-sync-delay", "0" }
    local client = server:client()
    server.address, server.id = server.host .. ":" .. server.port, client:call("CLUSTER", "MYID")
    client:call("CLUSTER", "SET-CONFIG-EPOCH", i)
    if i <= primaries then
      assert(client:call("CLUSTER", "ADDSLOTSRANGE", (i - 1) * 16384 // primaries, i * 16384 // primaries - 1).ok)
    end
    for _, other in ipairs(clients) do
      assert(other:call("CLUSTER", "MEET", server.host, server.port, bus).ok)
    end
    servers[i], clients[i] = server, client
  end
  for i = primaries + 1, #servers do
    wait.till(function()
      return clients[i]:call("CLUSTER", "REPLICATE", servers[primaries].id).ok
    end, 30)
  end
  for _, client in ipairs(clients) do
    wait.till(function()
      return client:call("CLUSTER", "INFO"):find "cluster_state:ok"
        and select(2, client:call("CLUSTER", "NODES"):gsub("slave", "")) == #servers - primaries
    end, 30)
  end
  return servers
end

return M
