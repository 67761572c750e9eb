-- Sends the bytes of a test's clients again, from a node of its own. lunode.sim.checks.leaks calls that a round.

local M = {}

local MAX_SESSIONS, MAX_WRITES = 12, 20 -- connections, and the writes of each
local MAX_GAP, LINGER = 0.02, 0.3 -- seconds between two writes, and for the last replies

---How the clients of a round leave.
---@alias lunode.sim.replay_ending
---| "close"   # after the replies
---| "reset"   # before the last reply
---| "cut"     # within the last write
---| "silent"  # without any write

---@class lunode.sim.session
---@field host string
---@field port integer
---@field writes { at: number, data: string }[]

---@param records lunode.sim.record[]  of the test
---@param sockets table<integer, lunode.sim.socket>  of its clients, by the id of the connection
---@return lunode.sim.session[]
function M.sessions_of(records, sockets)
  local sessions, by_socket, at, previous = {}, {}, 0, 0
  for _, record in ipairs(records) do
    local socket = sockets[record.conn]
    if socket and not by_socket[socket] and record.kind == "connect" and #sessions < MAX_SESSIONS then
      by_socket[socket] = { host = socket.remote_host, port = socket.remote_port, writes = {} }
      table.insert(sessions, by_socket[socket])
    end
    local session = by_socket[socket]
    local is_write = session and record.kind == "send" and record.data and record.from == socket.host.name
    if is_write and #session.writes < MAX_WRITES then
      at = at + math.min(math.abs(record.t - previous), MAX_GAP)
      previous = record.t
      table.insert(session.writes, { at = at, data = record.data })
    end
  end
  return sessions
end

-- The function of the node, which exits when all its clients have left.
local function main(round)
  local loop, tcp_client = require "lunode.loop", require "lunode.tcp_client"
  local function ignore() end

  local function play(session, ending, start, ends)
    local writes = ending == "silent" and {} or session.writes
    local conn ---@type lunode.conn
    loop.timer(start + (writes[1] and writes[1].at or 0), function()
      conn = tcp_client.connect(session.host, session.port, { on_read = ignore, on_close = ignore })
    end)
    for i, write in ipairs(writes) do
      loop.timer(start + write.at + MAX_GAP, function()
        local is_last = i == #writes
        conn:write(is_last and ending == "cut" and write.data:sub(1, #write.data // 2) or write.data)
        if is_last and ending == "reset" then
          loop.timer(0, function() conn:reset() end)
        end
      end)
    end
    loop.timer(ends, function() conn:close() end)
  end

  local length, start = LINGER, 0
  for _, session in ipairs(round.sessions) do
    local last = session.writes[#session.writes]
    length = math.max(length, LINGER + (last and last.at or 0))
  end
  for _, ending in ipairs(round.endings) do
    for _ = 1, round.copies do
      for _, session in ipairs(round.sessions) do
        play(session, ending, start, start + length)
      end
      start = start + (round.copies > 1 and MAX_GAP or 0)
    end
    start = start + length
  end
  loop.timer(start + MAX_GAP, function() os.exit(0) end)
end

---Starts a round, which has ended when its node is down. All rounds come from the same address.
---@param world lunode.sim.world
---@param round { sessions: lunode.sim.session[], endings: lunode.sim.replay_ending[], copies: integer }
---@return lunode.sim.node
function M.start(world, round)
  local node = world.by_name["replayed-clients"]
  if not node then
    return world:node("replayed-clients", main, { round --[[@as any]] })
  end
  node.args[1] = round
  world:restart(node)
  return node
end

return M
