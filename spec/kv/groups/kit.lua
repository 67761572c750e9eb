-- Simulated groups that share the slots: each is a cluster of spec.kv.cluster.kit. Contains no specs.
--
--   local groups = kit.groups(world, { g1 = 3, g2 = 3 })     names → members; equal shares of the slots, by a fixed map
--   groups.g1:leader(); groups.g1.places[1]
--   kit.redirecting(groups.g1.places[1])                     the same node, for clients that know Redis Cluster
--   kit.key(2, 2)                                            a key of the second one of two

local cluster_kit = require "spec.kv.cluster.kit"
local slot = require "lunode.slot"
local sorted = require "lunode.sorted"

local M = {}

local SLOTS, PORT = 16384, 16380 -- the second one, where clients are told who serves a key

---A map that never changes, with equal shares.
---@param sizes table<string, integer>
---@return table map
function M.map(sizes)
  local names = sorted.keys(sizes)
  local map = { version = 1, fixed = true, groups = {}, slots = {}, moves = {} }
  for i, name in ipairs(names) do
    local nodes = {}
    for n = 1, sizes[name] do
      nodes[name .. "-" .. n] = ("%s-%d:%d"):format(name, n, PORT)
    end
    map.groups[name] = { number = i - 1, nodes = nodes }
    map.slots[i] = { (i - 1) * SLOTS // #names, i * SLOTS // #names - 1, name }
  end
  return map
end

---@param world lunode.sim.world
---@param sizes table<string, integer>
---@param options? table  as of spec.kv.cluster.kit.cluster
---@return table<string, table> groups  by name
function M.groups(world, sizes, options)
  local map, groups = M.map(sizes), {}
  for _, name in ipairs(sorted.keys(sizes)) do
    local own = { prefix = name .. "-", groups = { name = name, map = map } }
    own.groups.cross_slot = options and options.cross_slot or false
    for key, value in pairs(options or {}) do
      own[key] = value
    end
    groups[name] = cluster_kit.cluster(world, sizes[name], own)
  end
  return groups
end

---Waits until each of them has a leader and its slots.
---@param world lunode.sim.world
---@param groups table<string, table>
function M.wait(world, groups)
  for _, name in ipairs(sorted.keys(groups)) do
    local group = groups[name]
    assert(world:run_until(function()
      local node = group:is_up(group.names[1])
      return node and next(node.groups.ownership.served) ~= nil
    end, 30), name .. " does not serve its slots")
  end
end

---Where clients that know Redis Cluster reach a node.
---@param place table
---@return table
function M.redirecting(place)
  return { host = place.host, port = PORT, patience = place.patience }
end

---A key of a group with an equal share.
---@param share integer  1, 2, …
---@param of integer  how many groups there are
---@param n? integer  another one for each number
---@return string
function M.key(share, of, n)
  local count = 0
  for i = 0, math.huge do
    local key = "key:" .. i
    if slot.of(key) * of // SLOTS + 1 == share then
      count = count + 1
      if count > (n or 0) then
        return key
      end
    end
  end
end

return M
