-- Clients of the examples with a state machine, in a simulated world.
local M = {}

-- Makes the calls one after the other, and returns their results.
local function call_all(world, protocol, id, calls)
  local results
  world:node("client" .. #world.nodes, function()
    require("lunode.task").spawn(function()
      local list, address = {}, id .. ":7000"
      local peer <close> = protocol == "rpc" and require("lunode.rpc").peer(address)
        or assert(require("lunode.redis").connect(address))
      for i, call in ipairs(calls) do
        list[i] = protocol == "rpc" and assert(peer:call(call[1], { table.unpack(call, 2) }))
          or peer:call(table.unpack(call))
      end
      results = list
    end)
  end)
  return assert(world:run_until(function() return results end))
end

function M.rpc(world, id, calls)
  return call_all(world, "rpc", id, calls)
end

function M.redis(world, id, calls)
  return call_all(world, "redis", id, calls)
end

return M
