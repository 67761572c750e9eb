-- Deterministic simulation and fault injection. A world runs unmodified node scripts in virtual time, on a simulated
-- network and disks; its seed determines all faults and recoveries. Guide: docs/guide/simulation.md.
--
--   local sim = require "lunode.sim"
--   local world = sim.new { seed = 7 }
--   world:node("server", "examples/echo_server.lua", { "127.1.0.1:7000" })
--   world:node("client", function() … require "lunode.tcp_client" … end)
--   world:run(10)
--   print(world:trace { last = 20 })

local world = require "lunode.sim.world"

local M = {}

---Creates a world without nodes.
---@param options? lunode.sim.options
---@return lunode.sim.world
function M.new(options)
  return world.new(options or {})
end

return M
