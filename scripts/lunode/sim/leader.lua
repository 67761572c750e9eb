-- Finds the leader among the nodes of a world, from what each node's Raft driver knows of itself.

local M = {}

---@class lunode.sim.raft_state
---@field term integer
---@field leads boolean  it has also applied an entry of its term, and so can serve

---@param modules table<string, any>  the `package.loaded` of a process
---@return lunode.sim.raft_state?  nil unless the process has a running driver
function M.state_of(modules)
  local driver = (modules["lunode.raft.driver"] or {}).latest
  return driver and { term = driver:term(), leads = driver:is_established() }
end

---A leader that is cut off may not know yet that the others have begun a later term.
---@param nodes lunode.sim.node[]
---@return string? name
function M.find(nodes)
  local leader, term = nil, -1
  for _, node in ipairs(nodes) do
    local state = node:is_running() and node:raft_state()
    if state and (state.term > term or state.term == term and state.leads) then
      leader, term = state.leads and node.name or nil, state.term
    end
  end
  return leader
end

return M
