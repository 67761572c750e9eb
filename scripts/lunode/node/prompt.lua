-- What `lunode attach` and the simulator's prompt both have of a custom node's member: a lunode.repl.kind.

local M = {}

---@param member lunode.node.custom.member
---@return table<string, any>
function M.views(member)
  return { self = member.self }
end

---@param member lunode.node.custom.member
---@return (lunode.node.store|lunode.store_handle)[]
function M.stores(member)
  return { member.store, member.cluster and member.cluster.store }
end

return M
