-- usage: lunode run client.lua PROTOCOL PORT PID
-- Downloads a body, and sends SIGTERM to the process PID when the first bytes have arrived. Prints the body's size.

local http = require "lunode.http"
local loop = require "lunode.loop"
local task = require "lunode.task"

local SIZE = require("listeners").SIZE
local BEGUN = 20000 -- bytes
local SECONDS = 100

local protocol, port, pid = ...
local address = "127.0.0.1:" .. port

local DOWNLOAD = {}

function DOWNLOAD.http()
  return (assert(http.get(("http://%s/body"):format(address), { timeout = SECONDS })).body:match "x+")
end

function DOWNLOAD.websocket()
  local socket = assert(http.websocket("ws://" .. address))
  socket:send "body"
  return assert(socket:receive())
end

function DOWNLOAD.rpc()
  local peer = require("lunode.rpc").peer(address)
  return assert(peer:call("body", {}, { timeout = SECONDS }))
end

-- Reads up to the end of the connection, which must be orderly.
local function exchange(request)
  local stream = assert(task.connect("127.0.0.1", tonumber(port)))
  stream:write(request)
  local pieces = {}
  repeat
    local data, err, code = stream:read()
    assert(data or code == "EOF" or not err, err)
    pieces[#pieces + 1] = data
  until not data
  return table.concat(pieces):match "x+"
end

function DOWNLOAD.line()
  return exchange "body\r\n"
end

function DOWNLOAD.kv()
  return exchange(([[EVAL "return string.rep('x', %d)" 0]]):format(SIZE) .. "\r\n")
end

local function bytes_read()
  local count = 0
  for _, handle in ipairs(loop.handles()) do
    count = count + (getmetatable(handle).__name == "lunode.conn" and handle:stats().bytes_read or 0)
  end
  return count
end

loop.timer(0.05, function(timer)
  if bytes_read() >= BEGUN then
    timer:close()
    assert(tonumber(pid) > 1 and os.execute("kill " .. pid))
  end
end, 0.05)

loop.on_error(function(text)
  print(text)
  os.exit(1)
end)

task.spawn(function()
  repeat
    task.sleep(0.1)
    local probe <close> = task.connect("127.0.0.1", tonumber(port))
  until probe
  print(#DOWNLOAD[protocol]())
  os.exit(0)
end)
