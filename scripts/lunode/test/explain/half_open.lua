-- The half-open connections in the report of a timeout. The transcript has no event for a connection that stays open.

local M = {}

local MAX_LINES = 4
local REMEDY = "to detect one, set read_timeout, or set user_timeout and a keepalive with idle, interval and count"

local function is_half_open(socket)
  local peer = socket.peer
  return socket.connected and not socket.orphan and not socket.ended and peer and (socket.black or peer.dead)
end

local function describe(socket)
  local keepalive, detail = socket.keepalive, "without keepalive"
  if socket.outstanding > 0 then -- the kernel sends no probe meanwhile
    detail = "with unacknowledged data"
  elseif keepalive then
    detail = ("with a keepalive that takes up to %d s"):format(keepalive.idle + keepalive.interval * keepalive.count)
  end
  return ("  %s to %s, %s"):format(socket.host.name, socket.peer.host.name, detail)
end

---Lists the connections of scripts that are open although the other end is gone.
---@param world lunode.sim.world
---@return string?
function M.section(world)
  local lines, seen, endpoints = {}, {}, world.net.endpoints
  if not endpoints then
    return nil
  end
  for _, host in ipairs(world.net.hosts) do
    for _, socket in ipairs(host:list_sockets()) do
      local endpoint = is_half_open(socket) and endpoints:find(socket)
      local line = endpoint and not endpoint.is_link and describe(socket)
      if line and not seen[line] then
        seen[line] = true
        -- A server keeps its dead clients and is seldom harmed, whereas a client waits for its server.
        table.insert(lines, endpoints:is_accepted(socket) and #lines + 1 or 1, line)
      end
    end
  end
  if #lines > MAX_LINES then
    lines[MAX_LINES + 1] = ("  … and %d more"):format(#lines - MAX_LINES)
  end
  local list = table.concat(lines, "\n", 1, math.min(#lines, MAX_LINES + 1))
  return lines[1] and ("half-open connections that their scripts have not noticed:\n%s\n  %s"):format(list, REMEDY)
end

return M
