-- A server under measurement, lunode or redis-server: its process, a connection, its CPU time and its memory.
local connections = require "bench.scaling.connection"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "lunode.redis"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local TIMEOUT = 300 -- seconds
local PIPELINE = 100 -- commands

---@class bench.scaling.server
---@field name string
---@field port integer
---@field words string[]  its command line
---@field process lunode.test.process
---@field client bench.scaling.connection
---@field threads string[]  their directories in /proc
local methods = {}
local metatable = { __index = methods, __name = "bench.scaling.server" }

---Waits until it answers.
function methods:connect()
  wait.till(function()
    assert(self.process:is_alive(), self.process:stderr() .. self.process:stdout())
    local probe <close> = redis.connect("127.0.0.1:" .. self.port, { timeout = 1 })
    return probe:call "PING" == "PONG"
  end, TIMEOUT, self.name .. " to start")
  self.client = connections.open(self.port)
  return self
end

---Starts a process, without waiting for it. It has no connection until `connect`.
---@param words string[]
---@param port integer
---@return bench.scaling.server
function M.spawn(words, port)
  return setmetatable({ name = words[1], port = port, words = words, process = process.start(words), threads = {} },
    metatable)
end

---Starts a server with an empty directory. Both kinds sync their log every second.
---@param name "lunode"|"redis"
---@param program string
---@param cache? string  lunode's option of that name
---@return bench.scaling.server
function M.start(name, program, cache)
  local port, dir = ports.free(), tmp.dir()
  local words = name == "lunode"
    and { program, "kv", "--listen", "127.0.0.1:" .. port, "--data", dir, "--no-console", "--sync", "everysec",
      cache and "--cache", cache }
    or { program, "--bind", "127.0.0.1", "--port", tostring(port), "--dir", dir, "--save", "", "--appendonly", "yes",
      "--auto-aof-rewrite-percentage", "0" }
  local self = M.spawn(words, port)
  self.name = name
  return self:connect()
end

function methods:restart()
  self.client:close()
  self.process:kill "TERM"
  assert(self.process:wait(TIMEOUT) == 0, self.process:stderr())
  self.process, self.threads = process.start(self.words), {}
  self:connect()
end

function methods:close()
  if self.client then
    self.client:close()
  end
  self.process:close()
end

local function read(self, name)
  return tmp.read(("/proc/%d/%s"):format(self.process.pid, name)) or ""
end

local function list_threads(self)
  if tonumber(read(self, "status"):match "Threads:%s*(%d+)") ~= #self.threads then
    local _, out = process.run { "ls", ("/proc/%d/task"):format(self.process.pid) }
    self.threads = {}
    for id in out:gmatch "%d+" do
      self.threads[#self.threads + 1] = "task/" .. id
    end
  end
  return self.threads
end

---The CPU time of all its threads. The kernel accounts for a running thread only at its next tick.
---@return number seconds
function methods:cpu()
  local nanoseconds = 0
  for _, thread in ipairs(list_threads(self)) do
    nanoseconds = nanoseconds + (tonumber(read(self, thread .. "/schedstat"):match "^%d+") or 0)
  end
  return nanoseconds / 1e9
end

local function is_idle(self)
  for _, thread in ipairs(list_threads(self)) do
    if read(self, thread .. "/stat"):find "%) R" then
      return false
    end
  end
  return true
end

---The same once no thread is running, which includes the flushes and compactions that have begun.
---@return number seconds
function methods:idle_cpu()
  while not is_idle(self) do
    task.sleep(0.0002)
  end
  return self:cpu()
end

---Waits for the end of background work that comes in steps.
function methods:settle()
  repeat
    local before = self:idle_cpu()
    task.sleep(0.01)
  until self:idle_cpu() - before < 0.0005
end

---Its anonymous resident memory, which leaves out the files that the kernel caches.
---@return number mebibytes
function methods:memory()
  return tonumber(read(self, "status"):match "RssAnon:%s*(%d+)") / 1024
end

---Sends commands in pipelines. An error reply raises.
---@param commands string[][]
---@return any[] replies
function methods:run(commands)
  local all = {}
  for first = 1, #commands, PIPELINE do
    local part = table.move(commands, first, math.min(first + PIPELINE - 1, #commands), 1, {})
    for i, reply in ipairs(self.client:pipeline(part)) do
      if type(reply) == "table" and reply.err then
        error(("%s: %s: %s"):format(self.name, table.concat(part[i], " "):sub(1, 80), reply.err), 0)
      end
      all[first + i - 1] = reply
    end
  end
  return all
end

return M
