-- The workloads of bench/turns whose server is a script on callbacks: an echo server and a proxy.

local servers = require "bench.turns.server"

local M = {}

local function random_letters(count)
  local letters = {}
  for i = 1, count do
    letters[i] = string.char(math.random(97, 122))
  end
  return table.concat(letters)
end

local function is_echo(reply, request)
  return reply == request
end

-- ---------------------------------------------------------------- echo

---@param server bench.turns.server
function M.start_echo(server)
  if server.program then
    server:start { server.program, "run", "examples/echo_server.lua", server.address }
  else
    server:start { servers.TOOLS .. "echo_epoll", server.address }
  end
end

M.echo = servers.repeated(40, 50, random_letters(64), is_echo)

-- ---------------------------------------------------------------- the proxy

---The target is a server of its own, so that its CPU time does not count.
---@param server bench.turns.server
function M.start_proxy(server)
  local target = servers.new()
  M.start_echo(target)
  if server.program then
    server:start { server.program, "run", "examples/proxy.lua", server.address, target.address }
  elseif server.peer == "luv" then
    server:start { "lua5.4", "bench/tcp/proxy_luv.lua", server.port, target.port }
  else
    server:start { "/usr/sbin/haproxy", "-db", "-f", "bench/tcp/proxy_haproxy.cfg",
      env = { LISTEN = server.address, TARGET = target.address } }
  end
end

M.forward = servers.repeated(25, 8, random_letters(64 * 1024), is_echo)

return M
