-- Virtual addresses, as a Kubernetes Service or a load balancer with destination NAT has them: each TCP connection goes
-- to one of several nodes. The server sees its own address and the client's. There is no health check.

local sorted = require "lunode.sorted"

local M = { methods = {} }

---@class lunode.sim.virtual_address
---@field nodes string[]
---@field random lunode.sim.random

---@class lunode.sim.net
---@field virtual table<string, lunode.sim.virtual_address>  by address
---@field virtual_names table<string, string>  their addresses
local methods = M.methods

---Creates a name with one virtual address, or replaces its nodes. Each TCP connection to that address goes to the same
---port of a random one of the nodes, even if that node is down. Without nodes, it is refused.
---@param name string
---@param nodes string[]  their names
---@return string address
function methods:virtual_address(name, nodes)
  if type(name) ~= "string" or type(nodes) ~= "table" then
    error("net:virtual_address needs a name and a list of nodes", 2)
  elseif self.world.by_name[name] then
    error(("net:virtual_address: %s is the name of a node"):format(name), 2)
  end
  for _, node in ipairs(nodes) do
    self:host(node, 2)
  end
  local number = #sorted.keys(self.virtual) + 1
  local address = self.virtual_names[name] or ("127.255.%d.%d"):format(number >> 8, number & 255)
  local old = self.virtual[address]
  self.virtual_names[name] = address
  self.virtual[address] = {
    nodes = { table.unpack(nodes) }, random = old and old.random or self.world:stream("net.virtual " .. name),
  }
  self:name(name, { address })
  return address
end

---Connects as `host:connect` does.
---@param host lunode.sim.host
---@param where lunode.sim.address  a virtual one
---@param port integer
---@param bound? lunode.sim.address
---@return lunode.sim.socket? socket
---@return string? status
function M.connect(host, where, port, bound)
  local virtual = host.net.virtual[where.host]
  if not virtual.nodes[1] then
    return nil, "ECONNREFUSED"
  end
  local target = host.net:host(virtual.random:pick(virtual.nodes))
  local socket, status = host:connect({ family = "tcp", host = target.address }, port, bound)
  if socket then
    socket.virtual_host = where.host
  end
  return socket, status
end

return M
