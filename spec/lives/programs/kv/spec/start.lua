-- Starts simulated members, and returns how a client connects with its node's `require`.

local function main(id)
  local init = { n1 = "n1:7001", n2 = "n2:7001", n3 = "n3:7001" }
  require "map"
  assert(require("lunode.kv").start {
    host = "0.0.0.0", port = 7000, dir = "data", id = id,
    cluster = { listen = "0.0.0.0:7001", address = init[id], init = init },
  })
end

return function(world, options)
  for _, id in ipairs { "n1", "n2", "n3" } do
    world:node(id, main, { id }, options)
  end
  return function(require)
    local client = require("lunode.redis").connect "n1:7000"
    return function(name, ...)
      return client:call("map." .. name, ...)
    end
  end
end
