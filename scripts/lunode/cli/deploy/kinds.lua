-- Finds a kind of node by the name that a data directory, a member or a script's text gives.

local M = {}

local MODULES = { kv = "lunode.kv.kind", service = "lunode.service.kind", node = "lunode.node.kind" }

---@param kind string?
---@return lunode.node.deployer  without a known kind, one that has only what a process needs to ask its cluster
function M.deployer(kind)
  if MODULES[kind] then
    return require(MODULES[kind]).deployer
  end
  local unknown = { store_dir = "", raft_dir = "", sharding = require "lunode.groups.options" }
  return unknown --[[@as lunode.node.deployer]]
end

return M
