-- A server under measurement: its process, its CPU time, and the connections that load it.

local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tcp_client = require "lunode.tcp_client"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

M.TOOLS = "build/release/bench/"

local TIMEOUT = 600 -- seconds, for a bulk load or a flush
local REPLY_TIMEOUT = 30 -- seconds
local TICKS = 100 -- in a second, in /proc/PID/stat

---@class bench.turns.server
---@field program string?  a binary of lunode; nil for the peer
---@field dir string
---@field port integer
---@field address string
---@field turns integer  that it has had
---@field records integer  that it has stored
---@field process lunode.test.process?
---@field private words string[]
---@field private connections lunode.conn[]
---@field private on_read fun(conn: lunode.conn, data: string)?
local methods = {}
local metatable = { __index = methods, __name = "bench.turns.server" }

---@param program string?
---@return bench.turns.server  not yet started
function M.new(program)
  local port = ports.free()
  return setmetatable({
    program = program, dir = tmp.dir(), port = port, address = "127.0.0.1:" .. port, turns = 0, records = 0, words = {},
    connections = {},
  }, metatable)
end

---Runs a program, and raises an error if it fails.
---@param words table
---@return string output
function M.run(words)
  words.seconds = TIMEOUT
  local code, out, err = process.run(words)
  assert(code == 0, ("%s has failed: %s%s"):format(words[1], out, err))
  return out
end

function methods:output()
  return self.process:stdout() .. self.process:stderr()
end

---Starts the process, and waits until its port is open.
---@param words string[]
function methods:start(words)
  self.words, self.process = words, process.start(words)
  local listening = (":%04X 00000000:0000 0A"):format(self.port)
  wait.till(function()
    assert(self.process:is_alive(), ("%s did not start: %s"):format(words[1], self:output()))
    return assert(tmp.read "/proc/net/tcp"):find(listening, 1, true)
  end, TIMEOUT, words[1] .. " to start")
end

---@return number seconds  of all its threads
function methods:cpu()
  return tonumber(M.run { M.TOOLS .. "cpu_time", self.process.pid }) / 1e9
end

---@return integer bytes  that are resident
function methods:memory()
  local status = assert(tmp.read(("/proc/%d/status"):format(self.process.pid)))
  return tonumber(status:match "RssAnon:%s*(%d+)") * 1024
end

local function cpu_of_ended_children()
  local user, system = assert(tmp.read "/proc/self/stat"):match("%) " .. ("%S+ "):rep(13) .. "(%d+) (%d+)")
  return (user + system) / TICKS
end

---Stops the process gracefully, which makes lunode flush.
---@return number seconds  of CPU time in its whole life
function methods:stop()
  local before = cpu_of_ended_children()
  self.process:kill "TERM"
  assert(self.process:wait(TIMEOUT) == 0, self:output())
  return cpu_of_ended_children() - before
end

function methods:restart()
  self:stop()
  self:start(self.words)
end

---Sends a request on each of `count` persistent connections, and waits for all replies.
---@param count integer
---@param request string
---@param is_whole fun(reply: string): boolean  false while the reply is incomplete or wrong
function methods:exchange(count, request, is_whole)
  local replies, missing, done = {}, count, task.event()
  function self.on_read(conn, data)
    replies[conn] = (replies[conn] or "") .. data
    missing = missing - (is_whole(replies[conn]) and 1 or 0)
    if missing == 0 then
      done:resolve(true)
    end
  end
  for i = 1, count do
    self.connections[i] = self.connections[i] or tcp_client.connect("127.0.0.1", self.port, {
      on_read = function(conn, data) self.on_read(conn, data) end,
    })
    self.connections[i]:write(request)
  end
  assert(done:wait(REPLY_TIMEOUT), ("%s has not answered, or wrongly: %s"):format(self.words[1], self:output()))
end

function methods:close()
  for _, conn in ipairs(self.connections) do
    conn:close()
  end
  if self.process then
    self.process:close()
  end
  M.run { "rm", "-rf", self.dir }
end

return M
