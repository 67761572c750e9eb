-- Groups that share the slots, in this process: one member each, over real sockets and disks, with a map that does not
-- change. Contains no specs.
--
--   local groups = require("spec.support.groups").start(3)   equal shares for g1, g2, g3
--   groups.nodes[1], groups:ports()
local cleanup = require "lunode.test.cleanup"
local kv = require "lunode.kv"
local patience = require "lunode.test.patience"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local SLOTS = 16384

---@param count integer
---@param options? table  of each cluster; and reach: gives the port at which the others find one (fun(port): integer)
---@param cross_slot? boolean  as groups have it
---@return { nodes: lunode.kv.node[], map: lunode.groups.map, redirecting: integer[] }  redirecting: the second ports
function M.start(count, options, cross_slot)
  local map = { version = 1, name = "shop", fixed = true, groups = {}, slots = {}, moves = {} }
  local self, reach = { nodes = {}, redirecting = {}, map = map }, options and options.reach or math.tointeger
  for i = 1, count do
    self.redirecting[i] = ports.free()
    self.map.groups["g" .. i] = { number = i - 1, nodes = { ["n" .. i] = "127.0.0.1:" .. reach(self.redirecting[i]) } }
    self.map.slots[i] = { (i - 1) * SLOTS // count, i * SLOTS // count - 1, "g" .. i }
  end
  local timeout = patience.stretch(0.3) -- ten of them bound every request
  for i = 1, count do
    local listen = "127.0.0.1:" .. ports.free()
    local cluster = { listen = listen, init = { ["n" .. i] = listen }, election_timeout = timeout,
      redirect_port = self.redirecting[i], groups = { name = "g" .. i, map = self.map, cross_slot = cross_slot } }
    for name, value in pairs(options or {}) do
      cluster[name] = name ~= "reach" and value or nil
    end
    self.nodes[i] = assert(kv.start { id = "n" .. i, port = 0, dir = tmp.dir() .. "/data", cluster = cluster })
  end
  cleanup.add(function()
    for _, node in ipairs(self.nodes) do
      node:close()
    end
    wait.till(function()
      for _, node in ipairs(self.nodes) do
        if not node.closed then
          return false
        end
      end
      return true
    end, 15, "the groups to close")
  end)
  wait.till(function()
    for i, node in ipairs(self.nodes) do
      if not node.groups.ownership.served[self.map.slots[i][1]] then
        return false
      end
    end
    return true
  end, 20, "the groups to serve their slots")
  return self
end

return M
