-- Draws, names and stops the nodes that a fault hits. The records of lunode.sim.kinds share these functions.

local M = {}

---The effect of a change that a host keeps for its next process.
---@type lunode.sim.kind_effect
M.CHANGED_HOST = {
  text = "the process runs, or starts again", event = "boot", is_lasting = true,
  at_start = function(node) return node:is_running() or nil end,
}

---@param nodes { name: string }[]
---@return string
function M.names(nodes)
  local list = {}
  for i, node in ipairs(nodes) do
    list[i] = node.name
  end
  return table.concat(list, ", ")
end

---@param seconds number
---@return string
function M.milliseconds(seconds)
  return ("%.0f ms"):format(seconds * 1000)
end

---Returns the `draw` of a kind that hits one node and has no other option.
---@param text string  a format of the node's name
---@return fun(rng: lunode.sim.random, nodes: table[]): table, string
function M.one(text)
  return function(rng, nodes)
    local node = rng:pick(nodes)
    return { nodes = { node } }, text:format(node.name)
  end
end

---Returns a `begin` or a `finish` that takes the fault's nodes one by one.
---@param step fun(node: table, fault: table)
---@return fun(owner: table, fault: table)
function M.each(step)
  return function(_, fault)
    for _, node in ipairs(fault.nodes) do
      step(node, fault)
    end
  end
end

---Ends a node's process, and notes that in the fault, which restarts no other.
---@param node lunode.sim.node
---@param fault table
---@param how "kill"|"crash"
function M.stop(node, fault, how)
  if node.state == "up" or node.state == "paused" then
    fault.ended[node] = node.boot
    node:stop(how, nil, how == "kill" and "SIGKILL" or nil)
  elseif how == "crash" and node.state == "ended" and not fault.id then -- a schedule has plain power cuts for this
    node.disk:cut()
  end
end

---@param node lunode.sim.node
---@param fault table
function M.restart(node, fault)
  if fault.ended[node] == node.boot and not node.is_lost and (node.state == "crashed" or node.state == "ended") then
    node.world:restart(node)
  end
end

return M
