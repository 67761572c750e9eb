-- The reads in the report of a stream run. A transcript shows segments, and a script's reads have other boundaries.

local escapes = require "lunode.util.escapes"

local M = {}

local MAX_READS, WIDTH = 16, 120 -- of a line; its first read may exceed the width
local escape = escapes.new("\\x%02x", { ["\n"] = "\\n", ["\r"] = "\\r", ['"'] = '\\"', ["\\"] = "\\\\" })

local function quote(read)
  return escapes.quote(read.data, escape) .. (read.size > #read.data and ("… (%d bytes)"):format(read.size) or "")
end

local function line_of(newest_first)
  local socket, text = newest_first[1].socket, ""
  for i, read in ipairs(newest_first) do
    if i > MAX_READS or #text > WIDTH then
      text = " …" .. text
      break
    end
    text = " " .. quote(read) .. text
  end
  return ("%s read from %s, until %.6f s:%s"):format(socket.host.name, socket.peer.host.name, newest_first[1].at, text)
end

---Returns a line for each of the connections that scripts have read last, in the order of time.
---@param world lunode.sim.world
---@param time number?  later reads are left out
---@param count integer  the most lines
---@return string[]
function M.lines(world, time, count)
  local reads = world.net.stream_run and world.net.stream_run.reads or {}
  local groups, by_socket, lines = {}, {}, {}
  for i = #reads, 1, -1 do
    local read = reads[i]
    if by_socket[read.socket] then
      table.insert(by_socket[read.socket], read)
    elseif #groups < count and read.at <= (time or world.now) then
      by_socket[read.socket] = { read }
      table.insert(groups, 1, by_socket[read.socket])
    end
  end
  for i, group in ipairs(groups) do
    lines[i] = line_of(group)
  end
  return lines
end

return M
