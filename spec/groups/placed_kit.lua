-- Simulated groups with all that a real store has: an etcd keeps the map, one of the nodes is its controller, and slots
-- move by an operator's orders. The rest is as in moves_kit. Contains no specs.
--
--   local store = kit.start(world, { g1 = 3, g2 = 3 })     the first one by name gets all slots
--   store:order("add-group", "g2")
--   store:wait()                                           until nothing moves, and the map is true
local cluster_kit = require "spec.kv.cluster.kit"
local etcd = require "lunode.etcd"
local kv_kit = require "spec.kv.sim_kit"
local maps = require "lunode.groups.map"
local moves_kit = require "spec.kv.groups.moves_kit"
local sorted = require "lunode.sorted"

local M = {}

local methods = setmetatable({}, { __index = moves_kit.methods })
local metatable = { __index = methods, __name = "spec.sim.placed" }

---An etcd, and no groups yet.
---@param world lunode.sim.world
---@param options? table  as of spec.kv.cluster.kit.cluster
function M.new(world, options)
  local self = setmetatable(moves_kit.new(world, options), metatable)
  self.etcd = etcd.simulate(world, "etcd", { compaction = 3 })
  return self
end

---@param world lunode.sim.world
---@param sizes table<string, integer>
---@param options? table  as of spec.kv.cluster.kit.cluster
function M.start(world, sizes, options)
  local self = M.new(world, options)
  for _, name in ipairs(sorted.keys(sizes)) do
    self:add(name, sizes[name])
  end
  self:order("add-group", self.names[1])
  self:wait()
  return self
end

---What makes a cluster a group of this store: its option `groups`.
function methods:options_of(name)
  return { name = name, topology = { endpoints = self.etcd.endpoints, name = "shop" } }
end

---Starts one more group, which has no slots.
---@param name string
---@param size integer
---@param prefix? string  of its nodes' names
function methods:add(name, size, prefix)
  local options = maps.with(self.options, { prefix = prefix or name .. "-", groups = self:options_of(name) })
  self:include(name, cluster_kit.cluster(self.world, size, options))
end

---The replies of a group's first node to commands.
function methods:ask(name, ...)
  return kv_kit.ask_at(self.world, self.groups[name].places[1], ...)
end

---Gives an order as `lunode cluster` does, until it is taken: groups may not have registered yet.
function methods:order(...)
  local reply
  for _ = 1, 30 do
    self:run(0.5)
    reply = self:ask(self.names[1], { "GROUPS", "CHANGE", "0", ... })[1]
    if type(reply) == "string" then
      return
    end
  end
  error(reply and reply.err or "no answer")
end

---The map that etcd has.
function methods:read_map()
  return maps.decode(self.etcd:get "/lunode/shop/map")
end

function methods.tell() end -- etcd does

---Whether no slots move, and the map has each one where it is served.
function methods:finish()
  local map = self:read_map()
  if map.moves[1] then
    return false
  end
  for _, range in ipairs(map.slots) do
    for at = range[1], range[2] do
      if self.owners[at] ~= range[3] then
        return false
      end
    end
  end
  return true
end

return M
