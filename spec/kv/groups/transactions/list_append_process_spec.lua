-- Transactions over three groups of real processes are strictly serializable. With LUNODE_FULL=1 the history is long,
-- and nodes are killed meanwhile.

local history = require "lunode.sim.history"
local list_append = require "spec.support.list_append"
local task = require "lunode.task"
local topologies = require "spec.support.topologies"
local wait = require "lunode.test.wait"

local FULL = os.getenv "LUNODE_FULL" == "1"
local CLIENTS, ROUNDS, PHASES = 8, FULL and 100 or 30, FULL and 10 or 1

it("list-append transactions over several groups are strictly serializable", function()
  local deployment, places = topologies.start "cross-slot", {}
  assert.equal("OK", deployment:client():call(table.unpack(list_append.CREATE_USER)).ok)
  for phase = 1, PHASES do -- each has its own keys, so that the lists stay short
    require("lunode.test.body").extend()
    local h, clients, keys = history.new(), {}, {}
    for i, tag in ipairs { "b", "c", "g", "a", "d" } do -- one in g1, and two each in g2 and g3
      keys[i] = ("{%s}%d"):format(tag, phase)
    end
    for i, node in ipairs(deployment.nodes) do
      places[i] = { host = node.host, port = node.port, patience = 60 }
    end
    for number = 1, CLIENTS do
      clients[number] = task.spawn(list_append.run_client, number, h,
        { places = places, keys = keys, rounds = ROUNDS, pause = phase % 2 == 0 and 0.02 or 0.002 })
    end
    if phase % 2 == 0 then
      wait.till(function() return #h.operations > CLIENTS * ROUNDS // 4 end, 60, "the clients to begin")
      deployment:restart()
    end
    for _, client in ipairs(clients) do
      wait.till(function() -- the error of one that has failed is reported anyway
        return client:status() == "done" or client:status() == "failed"
      end, 100, "a client to finish")
    end
    assert.is_true(list_append.check(h, keys, function(words)
      return wait.till(function()
        local reply = deployment:client():call(table.unpack(words))
        return not reply.err and reply
      end, 60, "the last read")
    end) > ROUNDS)
  end
  deployment:stop()
end)
