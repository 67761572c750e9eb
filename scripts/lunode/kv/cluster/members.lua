-- Who is in a node's cluster, as clients see it. Changes nothing.
local hash = require "lunode.hash"

local M = {}

---The row that tells where clients reach a member: its value is "HOST:PORT".
---@param id string
---@return string
function M.row(id)
  return "\xFFmember/" .. id
end

---The name of a member as clients of Redis Cluster want it: 40 digits of base 16.
---@param node lunode.kv.node
---@param id string
---@param group? string  of many (default: this node's)
---@return string
function M.node_id(node, id, group)
  group = node.groups and (group or node.groups.name) .. "/" or ""
  local name = node.cluster:cluster_name() .. "/" .. group .. id
  return ("%016x%016x%08x"):format(hash.of(1, name), hash.of(2, name), hash.of(3, name) & 0xFFFFFFFF)
end

---The leader; where there is none, the last one that this member has known.
---@param node lunode.kv.node
---@return string? id
function M.last_leader(node)
  return node.cluster:leader() or node.writes.standing.last_leader
end

---@class lunode.kv.member
---@field id string
---@field node_id string
---@field voter boolean
---@field host string?  where clients reach it; nil: it has not said so yet
---@field port integer?
---@field bus integer?  the port of its cluster address
---@field up boolean  as far as this member can tell
---@field applied integer?  where this member knows it

---The members, ordered by id.
---@param node lunode.kv.node
---@return lunode.kv.member[]
function M.list(node)
  local list, member = {}, node.cluster
  local config = member:config()
  for i, id in ipairs(config.ids) do
    local known = config.members[id]
    local host, port = M.client_address(node, id)
    local own = id == member.id
    list[i] = {
      id = id, node_id = M.node_id(node, id), voter = known.voter, host = host, port = port,
      bus = math.tointeger(tonumber((known.address or ""):match(":(%d+)$"))),
      up = own or member:is_reachable(id),
      applied = own and member.applied or member:match_index(id),
    }
  end
  return list
end

---Where clients reach a member.
---@param node lunode.kv.node
---@param id string?
---@return string? host, integer? port
function M.client_address(node, id)
  return M.split(id and node.db.store:get(M.row(id)))
end

---@param address string?  "HOST:PORT"
---@return string? host, integer? port
function M.split(address)
  local host, port = (address or ""):match("^(.*):(%d+)$")
  return host, math.tointeger(tonumber(port))
end

return M
