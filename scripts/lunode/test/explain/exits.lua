-- The part of a seed's report about the nodes that have failed. Their errors are often the cause of the test's.

local own_files = require "lunode.util.own_files"

local M = {}

-- A message that was passed on has the original place last.
local function own_place(text)
  local place
  for candidate in text:match("^[^\n]*"):gmatch "(%S+%.lua:%d+): " do
    place = candidate
  end
  local path = place and own_files.path_in_message(place)
  return path and "lunode/" .. path
end

local function with_origin(text, err)
  local place = own_place(err)
  if not place then
    return text
  end
  return ("%s\nThis error is lunode's own, raised at %s. Unless it names a mistake in your code or a fault, it is a "
    .. "bug in lunode."):format(text, place)
end

local function quotes(text, err)
  return err ~= nil and text:find(err:match "^[^\n]*", 1, true) ~= nil
end

---Returns the test's error, after the nodes that have exited with another one, the earliest first.
---@param world table  simulated or real
---@param text string  the test's error
---@return string
function M.with_errors(world, text)
  local nodes, parts = {}, {} ---@type table[], string[]
  for _, node in ipairs(world.nodes) do
    nodes[#nodes + 1] = node.failed_exit and node or nil
  end
  table.sort(nodes, function(a, b)
    return a.failed_exit.at < b.failed_exit.at or a.failed_exit.at == b.failed_exit.at and a.number < b.number
  end)
  local raised = world.failures[1] and world.failures[1].text
  for _, node in ipairs(nodes) do
    local exit = node.failed_exit
    local is_named = text:find("node " .. node.name .. ",", 1, true) or text:find(node.name .. " is down", 1, true)
    if is_named and quotes(text, exit.output) then
      raised = exit.output
    else
      local clock = world.is_real and "" or "virtual time "
      local head = ("node %s has exited with code %d at %s%.6f s"):format(node.name, exit.code, clock, exit.at)
      parts[#parts + 1] = exit.output and with_origin(head .. ": " .. exit.output, exit.output) or head
    end
  end
  if quotes(text, raised) then
    text = with_origin(text, raised)
  end
  parts[#parts + 1] = parts[1] and "then the test failed: " .. text or text
  return table.concat(parts, "\n")
end

return M
