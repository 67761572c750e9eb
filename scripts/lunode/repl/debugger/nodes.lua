-- What a prompt sees of a simulated world: the variables and members of its nodes, and the messages in flight.
-- Moves nothing.

local listing = require "lunode.repl.listing"
local locals = require "lunode.repl.tools.locals"
local traces = require "lunode.sim.trace"

local M = {}

local lives = setmetatable({}, { __mode = "k" }) -- the locals that were found, by the globals of a node's life

---@param node lunode.sim.node
local function check_alive(node)
  if node.state ~= "up" and node.state ~= "paused" then
    error(("%s is down at this event"):format(node.name), 0)
  end
end

-- The member that world:cluster has started in this life of the node. It may have no handle that leads to it.
local function custom_member(node)
  return node.member_boot == node.boot and node.member or nil
end

-- This process's own modules lead to its tasks, and so to all of busted.
local function outside_of_nodes()
  local objects = { [_G] = true, [package.loaded] = true }
  for name, module in pairs(package.loaded) do -- into another table: the order does not show
    if name == "luassert" or tostring(name):find "^lunode%." then
      objects[module] = true
    end
  end
  return objects
end

local function find_locals(node)
  local known, handles = lives[node.env], node:require("lunode.loop").handles()
  local found = locals.find({ node.main, custom_member(node), handles, node.env }, outside_of_nodes())
  lives[node.env] = { cells = found.cells, member = found.member, misses = known and known.misses or 0 }
  return found
end

-- During a scan, what is missing is searched ever less often.
local function search_again(node, is_scan)
  local known = lives[node.env]
  if node.waiting == "start" then
    error(("%s has not started at this event"):format(node.name), 0)
  elseif known and is_scan then
    known.misses = known.misses + 1
  end
  if not known or not is_scan or known.misses & (known.misses - 1) == 0 then
    find_locals(node)
  end
  return lives[node.env]
end

-- Of lunode's own main chunks, only a service's `member` is documented.
local function on_stack(node)
  local values = {}
  if node.main then
    locals.each_on_stack(node.main, function(name, value, place)
      if name and place or name == "member" then
        values[name] = value
      end
    end)
  end
  return values
end

---The custom node, service or kv node that runs in this life of a node.
---@param node lunode.sim.node
---@param is_scan? boolean  as for `variable`
---@return table? member
---@return lunode.repl.kind kind  REQUIRES: there is a member
function M.member(node, is_scan)
  check_alive(node)
  local member = custom_member(node) or (lives[node.env] or {}).member or search_again(node, is_scan).member
  return member, member and node:require(getmetatable(member).__prompt)
end

---The value of a global or local variable of a node's script.
---@param node lunode.sim.node
---@param name string
---@param is_scan? boolean  it is asked after each event, so an unknown name is searched ever less often
---@return any
---@return boolean? is_local  the script has such a local, which may be nil
function M.variable(node, name, is_scan)
  check_alive(node)
  local known, member = lives[node.env], custom_member(node)
  if name == "self" and member then -- the script's own classes have that name too
    return member.self
  elseif not (known and known.cells[name]) then
    local value = node.env[name]
    if value == nil or _G[name] ~= nil then -- a local may have the name of one of Lua's functions
      value = on_stack(node)[name]
    end
    if value ~= nil then
      return value
    end
    search_again(node, is_scan)
  end
  local cell = lives[node.env].cells[name]
  if not cell then
    return node.env[name]
  end
  return locals.value(cell), true
end

---All variables of a node's script, without Lua's own globals.
---@param node lunode.sim.node
---@return table<string, any>
function M.variables(node)
  check_alive(node)
  local values = on_stack(node)
  for name, cell in pairs(find_locals(node).cells) do
    values[name] = locals.value(cell)
  end
  for name, value in next, node.env do
    if _G[name] == nil and name ~= "arg" then
      values[name] = value
    end
  end
  values._ = nil
  return values
end

---The stores that a plain script has opened.
---@param node lunode.sim.node
---@return lunode.store_handle[]
function M.stores(node)
  return find_locals(node).stores
end

-- The ids of the TCP segments that a socket will send again.
local function retransmissions(world)
  local ids = {}
  for _, host in ipairs(world.net.hosts) do
    for _, socket in ipairs(host:list_sockets()) do
      for _, id in ipairs(socket.lost_ids) do
        ids[id] = true
      end
    end
  end
  return ids
end

---The "send" records of the messages that are on their way, or that TCP will retransmit.
---@param world lunode.sim.world
---@return lunode.sim.record[]
function M.messages(world)
  local records, waiting, fates, broken, list = world:records(), retransmissions(world), {}, {}, {}
  for _, record in ipairs(records) do
    fates[record.id or false] = record.kind ~= "send" and record.kind or nil
  end
  for _, record in ipairs(records) do
    local id, stream = record.id, record.conn and record.kind == "send" and record.conn .. record.from
    if stream and fates[id] == "lost" and not waiting[id] then
      broken[stream] = true -- its socket is gone, and nothing that follows arrives
    elseif record.kind == "send" and (waiting[id] or not fates[id] and not broken[stream]) then
      list[#list + 1] = record
    end
  end
  return listing.table(list, { "SENT", "STATE", "FROM", "MESSAGE" }, function(record)
    return { ("%.6f"):format(record.t), waiting[record.id] and "stalled" or "sent", record.from,
      traces.describe(record) }
  end)
end

---@param world lunode.sim.world
---@return { name: string, address: string, state: string, boot: integer }[]
function M.nodes(world)
  local list = {}
  for i, node in ipairs(world.nodes) do
    list[i] = { name = node.name, address = node.address, state = node.state, boot = node.boot }
  end
  return listing.table(list, { "NAME", "ADDRESS", "STATE", "STARTS" }, function(node)
    return { node.name, node.address, node.state, node.boot }
  end)
end

return M
