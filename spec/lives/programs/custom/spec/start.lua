-- Starts simulated members, and returns how a client connects with its node's `require`.
return function(world, options)
  world:cluster("map.lua", 3, options)
  return function(require)
    local peer = require("lunode.rpc").peer "n1:7000"
    return function(name, ...)
      return peer:call(name, { ... })
    end
  end
end
