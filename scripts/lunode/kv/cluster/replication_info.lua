-- How a node stands in its cluster, in the words that clients of Redis know: INFO's sections "replication" and
-- "cluster", ROLE, the role and the mode of HELLO. Offsets are indexes of the cluster's log.
local members = require "lunode.kv.cluster.members"

local M = {}

local NO_ID = ("0"):rep(40)

---@param node lunode.kv.node
---@return "standalone"|"cluster"
function M.mode(node)
  return node.cluster and "cluster" or "standalone"
end

---@param node lunode.kv.node
---@return boolean
function M.is_master(node)
  return not node.cluster or node.writes.standing:leads()
end

-- The members that this one, which leads, reaches.
local function replicas(node)
  local list = {}
  for _, member in ipairs(members.list(node)) do
    if member.id ~= node.cluster.id and member.up and member.host then
      list[#list + 1] = member
    end
  end
  return list
end

local function add_master(lines, node)
  local list = replicas(node)
  lines[#lines + 1] = { "role", "master" }
  lines[#lines + 1] = { "connected_slaves", #list }
  for i, member in ipairs(list) do
    lines[#lines + 1] = {
      "slave" .. i - 1,
      ("ip=%s,port=%d,state=online,offset=%d,lag=0"):format(member.host, member.port, member.applied or 0),
    }
  end
end

local function add_replica(lines, node)
  local leader = node.cluster:leader()
  local host, port = members.client_address(node, leader)
  local silence = node.writes.standing:silence()
  for _, line in ipairs {
    { "role", "slave" },
    { "master_host", host or "" },
    { "master_port", port or 0 },
    { "master_link_status", leader and "up" or "down" },
    { "master_last_io_seconds_ago", silence < math.huge and math.floor(silence) or -1 },
    { "master_sync_in_progress", node.cluster:is_installing() and 1 or 0 },
    { "slave_read_repl_offset", node.cluster:last_index() },
    { "slave_repl_offset", node.cluster.applied },
    { "slave_priority", 100 },
    { "slave_read_only", 0 }, -- it forwards what writes
    { "replica_announced", 1 },
    { "connected_slaves", 0 },
  } do
    lines[#lines + 1] = line
  end
end

---The fields of INFO replication.
---@param node lunode.kv.node
---@return any[][]
function M.replication(node)
  if not node.cluster then
    return {
      { "role", "master" },
      { "connected_slaves", 0 },
      { "master_failover_state", "no-failover" },
      { "master_replid", node.run_id },
      { "master_replid2", NO_ID },
      { "master_repl_offset", 0 },
      { "second_repl_offset", -1 },
      { "repl_backlog_active", 0 },
    }
  end
  local lines, driver = {}, node.cluster
  if M.is_master(node) then
    add_master(lines, node)
  else
    add_replica(lines, node)
  end
  local commit, applied = driver:commit_index(), driver.applied
  for _, line in ipairs {
    { "master_failover_state", driver:is_transferring() and "failover-in-progress" or "no-failover" },
    { "master_replid", members.node_id(node, "") },
    { "master_replid2", NO_ID },
    { "master_repl_offset", commit },
    { "second_repl_offset", -1 },
    { "repl_backlog_active", 0 },
    { "raft_id", node.cluster.id },
    { "raft_role", driver:role() },
    { "raft_term", driver:term() },
    { "raft_leader", driver:leader() or "" },
    { "raft_commit", commit },
    { "raft_applied", applied },
    { "raft_lag", math.max(0, commit - applied) },
    { "raft_members", #driver:config().ids },
    { "raft_waiting", node.writes:count_waiting() },
  } do
    lines[#lines + 1] = line
  end
  return lines
end

---ROLE.
---@param node lunode.kv.node
---@return any[]
function M.role(node)
  if not node.cluster then
    return { "master", 0, {} }
  elseif M.is_master(node) then
    local list = {}
    for i, member in ipairs(replicas(node)) do
      list[i] = { member.host, tostring(member.port), tostring(member.applied or 0) }
    end
    return { "master", node.cluster:commit_index(), list }
  end
  local leader = node.cluster:leader()
  local host, port = members.client_address(node, leader)
  return { "slave", host or "", port or 0, leader and "connected" or "connect", node.cluster.applied }
end

return M
