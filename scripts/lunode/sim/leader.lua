-- Finds the leader among the nodes of a world, from what each node's Raft driver knows of itself.

local M = {}

---@class lunode.sim.raft_state
---@field term integer
---@field leads boolean  it has also applied an entry of its term, and so can serve

---@param driver lunode.raft.driver?  the last one that a process has opened
---@return lunode.sim.raft_state?  nil unless it runs
function M.state_of(driver)
  if not driver or driver.closed then
    return nil
  end
  return { term = driver:term(), leads = driver:is_established() }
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
