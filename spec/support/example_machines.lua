-- Clients of the examples with a state machine, in a simulated world.
local M = {}

-- Makes the calls one after the other, and returns their results.
local function call_all(world, protocol, id, calls)
  return world:call(function()
    local list, address = {}, id .. ":7000"
    local peer <close> = protocol == "rpc" and require("lunode.rpc").peer(address)
      or assert(require("lunode.redis").connect(address))
    for i, call in ipairs(calls) do
      list[i] = protocol == "rpc" and assert(peer:call(call[1], { table.unpack(call, 2) }))
        or peer:call(table.unpack(call))
    end
    return list
  end)
end

function M.rpc(world, id, calls)
  return call_all(world, "rpc", id, calls)
end

function M.redis(world, id, calls)
  return call_all(world, "redis", id, calls)
end

return M
