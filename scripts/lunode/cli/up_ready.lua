-- Brings a `lunode up` cluster from started processes to a usable store, and verifies that it is one. It uses etcd and
-- the nodes' status ports only, so it needs neither the clients' password nor their certificates.
local etcd = require "lunode.etcd"
local http = require "lunode.http"
local layouts = require "lunode.command.up_layout"
local maps = require "lunode.groups.map"
local topology = require "lunode.groups.topology"

local M = {}

local TIMEOUT = 3 -- seconds for a request

-- Divides the slots of a new deployment. Returns the map once no group waits for its first slots.
---@param layout lunode.cli.up.layout
---@param client lunode.etcd.client
---@return lunode.groups.map? map
---@return string? reason
local function assigned_map(layout, client)
  local err, row = client:get(("/lunode/%s/map"):format(layouts.name(layout)))
  if not row then
    return nil, err and "etcd: " .. err.message or "etcd has no shard map yet"
  end
  local map, fault = maps.decode(row.value)
  if not map then
    return nil, fault
  elseif map.slots[1] then
    local is_pending = map.moves[1] and not map.moves[1].from
    return not is_pending and map or nil, "the groups are taking their slots"
  end
  local names = {}
  for _, node in ipairs(layouts.nodes(layout)) do
    local group = map.groups[node.group]
    if not (group and group.nodes[node.id]) then
      return nil, ("%s has not registered in etcd"):format(node.id)
    end
    names[#names + 1] = names[#names] ~= node.group and node.group or nil
  end
  fault = select(2, topology.change(client, layouts.name(layout), map.version, function(current)
    return maps.bootstrap(current, names)
  end))
  return nil, fault or "the groups are taking their slots"
end

---@param node lunode.cli.up.node
---@param path string
---@return string? body
---@return string? reason
local function get(node, path)
  local response, err = http.get("http://" .. node.status .. path, { timeout = TIMEOUT })
  if response and response.status == 200 then
    return response.body
  end
  return nil, ("%s: %s"):format(node.id, response and response.body:gsub("%s+$", "") or err)
end

-- A node routes correctly once it has the map and knows that every group has a leader.
---@param node lunode.cli.up.node
---@param map lunode.groups.map
---@return string? reason
local function lacks_routes(node, map)
  local text, err = get(node, "/metrics")
  if not text then
    return err
  end
  local function value(name)
    return tonumber(text:match("\nlunode_shard_" .. name .. " (%d+)"))
  end
  if (value "map_version" or 0) < map.version then
    return ("%s does not have the current shard map"):format(node.id)
  elseif value "slots_unavailable" ~= 0 or value "members_down" ~= 0 then
    return ("%s reports a group without a leader, or a member that is down"):format(node.id)
  end
end

---@param node lunode.cli.up.node  of a custom node, whose /readyz does not depend on the other members
---@return string? reason
local function lacks_peer(node)
  local text, err = get(node, "/metrics")
  local id = text and text:match '\nlunode_node_peer_connected{peer="([^"]*)"} 0'
  return err or id and ("%s is not connected to %s"):format(node.id, id)
end

-- A member that has joined serves before it has a vote, and until then the cluster cannot lose its first member.
---@param node lunode.cli.up.node
---@param members integer
---@return string? reason
local function lacks_voters(node, members)
  local text, err = get(node, "/metrics")
  local voters = text and tonumber(text:match "\nlunode_raft_voters (%d+)")
  if voters and voters < members then
    return ("%s knows of %d voters, and not of %d"):format(node.id, voters, members)
  end
  return err
end

-- A `serve` with a fixed port can start on only one node of this host, and a member that lacks the release needs a
-- deploy to the running cluster. The nodes log both.
local function is_for_the_user(node, reason)
  return reason:find(": " .. require("lunode.service.protocols.serving").FAILED, 1, true)
    or (get(node, "/metrics") or ""):find '\nlunode_unsound{state="%l+ code"} 1'
end

---Takes the next step towards a usable store. Runs in a task; call it until it returns nil.
---@param layout lunode.cli.up.layout
---@param is_restoring boolean  the members are joining a restored first member
---@return string? reason  why the store is not ready
function M.step(layout, is_restoring)
  local map, reason
  if layout.groups > 1 then
    local client = etcd.connect { endpoints = { layouts.etcd(layout) }, timeout = TIMEOUT }
    map, reason = assigned_map(layout, client)
    client:close()
    if not map then
      return reason
    end
  end
  for _, node in ipairs(layouts.nodes(layout)) do
    reason = select(2, get(node, "/readyz")) or map and lacks_routes(node, map) -- /readyz makes a linearizable read
      or layout.custom and lacks_peer(node) or nil
    if not reason and is_restoring then
      reason = lacks_voters(node, layout.members)
    end
    if reason and not is_for_the_user(node, reason) then
      return reason
    end
  end
end

return M
