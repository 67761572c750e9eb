-- The server of the generated programs. A program tells it over a second connection what to do with the first.

local cleanup = require "lunode.test.cleanup"
local crypto = require "lunode.crypto"
local ports = require "lunode.test.ports"
local task = require "lunode.task"
local tcp_server = require "lunode.tcp_server"

local M = {}

local ENDINGS = { close = "abort", reset = "reset", shutdown = "shutdown" } -- the methods of a connection

-- Output leaves at the end of a loop iteration, and input is read in the next one.
local function let_loop_run()
  task.yield()
  task.yield()
end

---@return { port: integer, control_port: integer, refusing_port: integer }
function M.start()
  local conns, received = {}, {}
  local server = assert(tcp_server.listen("127.0.0.1", 0, {
    on_connect = function(conn)
      table.insert(conns, conn)
      received[conn] = ""
    end,
    on_read = function(conn, data) received[conn] = received[conn] .. data end,
    on_end = function() end, -- it can still answer
  }))

  -- A line has the number of a connection, and actions. The reply is what that connection has received.
  local function serve(line)
    local number = tonumber(line:match "^%d+")
    while number > #conns do
      task.yield()
    end
    local conn = conns[number]
    for action, hex in (conn and line or ""):gmatch " (%a+):(%x*)" do
      let_loop_run()
      if action == "write" then
        conn:write(crypto.from_hex(hex))
      else
        conn[ENDINGS[action]](conn)
      end
    end
    let_loop_run()
    return crypto.hex(received[conn] or "")
  end

  local control = assert(task.listen("127.0.0.1", 0, {}, function(stream)
    for line in function() return stream:read_line() end do
      stream:write(serve(line) .. "\n")
    end
  end))
  cleanup.add(function()
    server:close()
    control:close()
    for _, conn in ipairs(conns) do
      conn:abort()
    end
  end)
  return { port = select(2, server:sock()), control_port = select(2, control:sock()), refusing_port = ports.free() }
end

return M
