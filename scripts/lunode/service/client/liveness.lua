-- Decides whether an unanswered call stays with its member. Sending it to another one would repeat its bytes and its
-- work, so it stays while the member says that it has a leader, or while that answer waits behind bytes that move.
-- It does not stay on a link that the client has left, once the new link has proved to carry more.

local calls = require "lunode.rpc.calls"
local loop = require "lunode.loop"

local M = {}

M.ATTEMPT = 5 -- seconds that a member has without a sign of life; a leader is found sooner
local PROBE = 1 -- the last seconds of those, in which it is asked
local MOVED = 0.6 -- seconds; rpc/heartbeat looks at the bytes twice a second
local WIDER = 2 -- times the bytes of the old link

-- By the connection that a client has left: its new one, and the bytes that each had carried then.
local moves = setmetatable({}, { __mode = "k" })

local function carried(connection)
  local stats = connection.conn:stats()
  return stats.bytes_read + stats.bytes_written - connection.conn:unacknowledged()
end

local function is_open(connection)
  return connection and connection.conn:is_open()
end

---The client sends its new calls to another member.
---@param from table  a lunode.rpc.peer
---@param to table
function M.note_move(from, to)
  local old, new = from.connection, to.connection
  if is_open(old) and is_open(new) then
    moves[old] = { to = new, old_bytes = carried(old), new_bytes = carried(new), at = loop.clock() }
  end
end

local function is_outrun(call)
  local old = call.connection
  local move = moves[old]
  return move and loop.clock() < move.at + 2 * M.ATTEMPT and is_open(old) and is_open(move.to)
    and carried(move.to) - move.new_bytes > WIDER * (carried(old) - move.old_bytes)
end

-- The calls of a connection share their probes.
local function renew(call)
  local connection, now, probe = call.connection, loop.clock(), call.probe
  if probe and probe.done and not (type(probe.result) == "table" and probe.result.working) then
    return nil
  elseif probe and not probe.done and (connection.heard < now - MOVED or is_outrun(call)) then
    return nil
  end
  probe = connection.probe
  if not probe or probe.done and now > probe.sent_at + PROBE / 10 then
    probe = connection:ask_progress()
    connection.probe = probe
  end
  call.probe = probe
  return now + PROBE
end

local REVIEW = { after = M.ATTEMPT - PROBE, renew = renew }

---The options of one attempt.
---@param timeout number  seconds that it may take with signs of life
---@param wait? number  seconds of those for which the member may hold it anyway
---@return lunode.rpc.call_options
function M.options(timeout, wait)
  if timeout <= M.ATTEMPT + (wait or 0) then
    return { timeout = math.max(timeout, 0.001) }
  end
  return { timeout = timeout, [calls.REVIEW] = wait and { after = REVIEW.after + wait, renew = renew } or REVIEW }
end

return M
