-- Starts simulated members, and returns how a client connects with its node's `require`.
return function(world, options)
  require("lunode.service").simulate(world, "map.lua", 3, options)
  return function(require)
    local client = require("lunode.redis").connect "n1:6379"
    return function(...)
      return client:call(...)
    end
  end
end
