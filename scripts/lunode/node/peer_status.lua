-- The other members of a custom node, as metrics and as tables of the status page.

local loop = require "lunode.loop"
local sorted = require "lunode.sorted"

local M = {}

local DUPLICATE_SHOWN = 10 -- seconds; a refused process tries again every two

local ID = { name = "Id", unit = "text" }
local PEERS = { ID, { name = "Address", unit = "text" }, { name = "State", unit = "text" } }
local PROBLEMS = { ID, { name = "Problem", unit = "text" } }

-- None if the script does not use `peers`.
local function others(links)
  return links.connector and links:others() or {}
end

local function problems(links, id)
  local list, duplicate = {}, links.duplicates[id]
  if not links.outgoing[id] then
    list[#list + 1] = links.lost[id] and "lost: " .. links.lost[id]
    local trouble = links.connector:trouble(id)
    list[#list + 1] = trouble ~= links.lost[id] and trouble or nil
  end
  list[#list + 1] = duplicate and loop.now() - duplicate.at < DUPLICATE_SHOWN and duplicate.text or nil
  list[#list + 1] = links:difference(id)
  return table.concat(list, "; ")
end

---@param links lunode.node.custom.links
---@param writer table  of lunode.metrics
function M.collect(links, writer)
  for _, id in ipairs(others(links)) do
    writer:put("lunode_node_peer_connected", "gauge", "Whether this member is connected to the other one",
      links.outgoing[id] and 1 or 0, { peer = id })
  end
end

---@param links lunode.node.custom.links
---@return table[]
function M.tables(links)
  local rows, faults = {}, {}
  for i, id in ipairs(others(links)) do
    local text = problems(links, id)
    rows[i] = { id, links.members[id], links.outgoing[id] and "connected" or "not connected" }
    faults[#faults + 1] = text ~= "" and { id, text } or nil
  end
  local of_search = links.discovery and links.discovery:problems() or {}
  for _, where in ipairs(sorted.keys(of_search)) do
    faults[#faults + 1] = { where, of_search[where] }
  end
  local tables = { rows[1] and { title = "Peers", rows = rows, columns = PEERS } }
  tables[#tables + 1] = faults[1] and { title = "Problems with peers", rows = faults, columns = PROBLEMS }
  return tables
end

---The links and their traffic in bytes, for `self.peers` at the prompt.
---@param links lunode.node.custom.links
---@return string
function M.describe(links)
  local header = { "PEER", "ADDRESS", "STATE", "SENT", "RECEIVED", "QUEUED", "CALLS", "PROBLEM" }
  return require("lunode.repl.listing").columns(others(links) --[[@as any]], header, function(id)
    local link, sent, received, queued, calls = links.outgoing[id], 0, 0, 0, 0
    for _, conn in pairs { link and link.connection.conn, links.connector.incoming[id] } do -- sums have no order
      local stats = conn:stats()
      sent, received, queued = sent + stats.bytes_written, received + stats.bytes_read, queued + stats.queued
    end
    for _ in next, link and link.calls.entries or {} do
      calls = calls + 1
    end
    local state = link and "connected" or "not connected"
    return { id, links.members[id], state, sent, received, queued, calls, problems(links, id) }
  end)
end

return M
