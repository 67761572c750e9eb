-- What a node answers `lunode cluster` about groups, and has changed for it: as JSON, or nil and why not. What a plan
-- is, is orders.lua's; the map itself is changed in etcd.
local json = require "lunode.json"

local M = {}

local NO_MAP = "there is no map of the groups yet; wait until this node reaches etcd"
local FIXED = "the shard map is a file, so slots cannot migrate; use etcd (--topology http://…)"

-- A node that is in no group does without the memory that they take.
local function encode(map)
  return require("lunode.groups.map").encode(map)
end

-- A candidate has no map of its own, but its leader reads etcd's.
local function map_of(groups, topology)
  if topology and topology.admission.trouble and topology.latest and topology.latest.map then
    return topology.latest.map
  elseif groups.is_replaced then
    return nil, require("lunode.groups.place").REPLACED:format(groups.name)
  elseif groups.map.version == 0 then
    return nil, NO_MAP
  end
  return groups.map
end

---The map of the groups.
---@param groups lunode.groups.place
---@param topology lunode.groups.topology?
---@return string? text, string? err
function M.map(groups, topology)
  local map, err = map_of(groups, topology)
  return map and encode(map), err
end

---How this node's own group is.
---@param groups lunode.groups.place
---@param driver lunode.raft.driver
---@param topology lunode.groups.topology?
---@param keys integer?
---@return string text
function M.own(groups, driver, topology, keys)
  local served, health = 0, driver:get_health()
  for _, range in ipairs(groups.ownership.ranges) do -- `served` lacks the slots that transactions have locked
    served = served + (range.part.state == "here" and range.last - range.first + 1 or 0)
  end
  return json.encode {
    map = groups.map.version, number = groups.number, candidate = topology and topology.admission.trouble,
    group = groups.name, id = driver.id, leader = driver:leader() or json.null,
    keys = keys, slots = served, moves = require("lunode.groups.placement").moves(groups),
    trouble = groups.moves.trouble, health = health:problem() and health.state,
    down = groups:leads() and groups.down ~= "" and groups.down or nil,
    release = groups.releases and groups.releases:running(),
    etcd = not topology and "none" or topology.reachable and "ok" or "unreachable",
  }
end

---The map as an order would make it, which changes nothing.
---@param groups lunode.groups.place
---@param words string[]
---@param topology lunode.groups.topology?
---@return string? text, string? err
function M.plan(groups, words, topology)
  local plan, err = require("lunode.groups.orders").read(words)
  local map, fault = map_of(groups, topology)
  if err or not map or map.fixed then
    return nil, err or fault or FIXED
  end
  map, fault = plan(map)
  return map and encode(map), fault
end

---Carries an order out. In a task.
---@param topology lunode.groups.topology?
---@param version integer?  that the map has to have still; 0: whatever it has
---@param words string[]
---@return string? text, string? err
function M.change(topology, version, words)
  local plan, err = require("lunode.groups.orders").read(words)
  if err or not version or not topology then
    return nil, err or not version and "the version of the map must be a number" or FIXED
  end
  local map, fault = topology:change(version > 0 and version or nil, plan)
  return map and encode(map), fault
end

---Passes a step of a backup on to a group's leader. In a task.
---@param groups lunode.groups.place
---@param words string[]  the group, the step, and the backup's id; or the group, RELEASES and a position
---@return string? reply  as MessagePack
---@return string? err
function M.export(groups, words)
  local group, what, id = words[1], words[2], math.tointeger(tonumber(words[3]))
  local is_step = what == "RELEASES" or require("lunode.groups.export").is_step(what)
  if not (id and groups.map.groups[group] and is_step) then
    return nil, "EXPORT takes a group, a step and an id; use `lunode cluster backup`"
  end
  local reply, err = groups.moves:ask(group, what, id)
  return reply and require("lunode.msgpack").encode(reply), err and (err:gsub("^ERR ", ""))
end

return M
