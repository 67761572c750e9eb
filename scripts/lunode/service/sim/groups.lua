-- Many groups of a service in a simulated world, with an etcd that has their map: what service.simulate returns beside
-- the members, where it is given groups.

local maps = require "lunode.groups.map"

local M = {}

local PATIENCE = 120 -- simulated seconds

---The shards of a simulated service, as `service.simulate` returns them.
---@class lunode.service.simulated_groups
---@field etcd lunode.sim.etcd  the simulated etcd that holds the slot map
---@field private world lunode.sim.world
---@field private key string  of the map
---@field private orders integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.simulated_groups" }

---@param world lunode.sim.world
---@param name string  of the store
---@return lunode.service.simulated_groups
function M.new(world, name)
  return setmetatable({
    world = world, name = name, key = ("/lunode/%s/map"):format(name), orders = 0,
    etcd = require("lunode.etcd").simulate(world, "etcd", { members = 1 }),
  }, metatable)
end

---Returns the options for a member of the group.
---@param group string
---@return table
function methods:options_of(group)
  return { name = group, topology = { endpoints = self.etcd.endpoints, name = self.name } }
end

-- The main chunk of a node that has the map changed.
local function operate(endpoints, name, words, result)
  local etcd = require "lunode.etcd"
  local task = require "lunode.task"
  task.spawn(function()
    local plan = assert(require("lunode.groups.orders").read(words))
    local client = etcd.connect { endpoints = endpoints }
    repeat -- groups may not have registered yet
      local map, err = require("lunode.groups.topology").change(client, name, nil, plan)
      result.map, result.err = map, err
      task.sleep(0.2)
    until map
    client:close()
  end)
end

---Starts a slot migration, as `lunode cluster` does: `groups:order("move", "0-99", "g2")`. Returns once it has started.
---@param ... string
function methods:order(...)
  local result = {}
  self.orders = self.orders + 1
  self.world:node("operator" .. self.orders, operate, { self.etcd.endpoints, self.name, { ... }, result })
  assert(self.world:run_until(function()
    return result.map ~= nil
  end, PATIENCE), result.err)
end

---Returns the shard map stored in etcd.
---@return lunode.groups.map?
function methods:map()
  local text = self.etcd.store:get(self.key)
  return text and maps.decode(text) or nil
end

---Returns true if no slots are migrating.
---@return boolean
function methods:are_settled()
  local map = self:map()
  return map ~= nil and #map.slots > 0 and #map.moves == 0
end

return M
