-- Starts external programs for specs. No shell interprets the words. A program and its process group are killed when
-- the test ends, and the program also if the spec's process dies. Its output goes to files, so it never blocks.
--
--   local process = require "lunode.test.process"
--   local server = process.start { "redis-server", "--port", 7001, env = { LANG = "C" }, cwd = dir }
--   local code, out, err = process.run { "redis-cli", "-p", 7001, "ping" }

local cleanup = require "lunode.test.cleanup"
local fs = require "lunode.util.fs"
local posix = require "lunode.posix"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

---The list part is the program and its arguments, as strings or numbers.
---@class lunode.test.process.words
---@field env? table<string, string|false>  environment variables to add; false removes one
---@field cwd? string  working directory (default: the spec's)
---@field stdin? string  standard input (default: empty)
---@field seconds? number  deadline of `run` (default 60)

---A child process of a test.
---@class lunode.test.process
---@field pid integer
---@field dir string     its standard output and error are the files `out` and `err` here
---@field code integer?  the exit code, once it is known
---@field private closed boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.test.process" }

local function command(options)
  -- No shell comes between, because it would drop variables with names such as "a.b".
  local words = { "setpriv", "--pdeathsig", "KILL", "env", "--chdir", options.cwd or "." }
  local names = sorted.keys(options.env or {})
  for _, name in ipairs(names) do
    if options.env[name] == false then
      words[#words + 1] = "--unset=" .. name
    end
  end
  for _, name in ipairs(names) do
    if options.env[name] ~= false then
      words[#words + 1] = name .. "=" .. options.env[name]
    end
  end
  for _, word in ipairs(options) do
    words[#words + 1] = tostring(word)
  end
  return table.unpack(words)
end

---Returns the path of the lunode binary.
---@return string
function M.executable()
  if not package.preload["lunode.loop"] then -- a stock Lua runs the specs
    local module = assert(package.searchpath("lunode.cli", package.path))
    return (module:gsub("share/lua/5%.4/lunode/cli%.lua$", "bin/lunode"))
  end
  return fs.executable()
end

---Starts a program. One that does not exist exits with 127.
---@param words lunode.test.process.words|table
---@return lunode.test.process
function M.start(words)
  assert(words[1], "process.start: no program given")
  local dir = tmp.dir()
  local stdin = words.stdin and tmp.write(dir .. "/in", words.stdin) or "/dev/null"
  local pid, err = posix.spawn(stdin, dir .. "/out", dir .. "/err", command(words))
  if not pid then
    error(("cannot start %s through setpriv, with its output in %s: %s"):format(words[1], dir, err), 2)
  end
  local self = setmetatable({ pid = pid, dir = dir, code = nil, closed = false }, metatable)
  cleanup.add(function()
    self:close()
  end)
  return self
end

---Runs a program to its end. Raises an error after the deadline.
---@param words lunode.test.process.words|table
---@return integer code, string stdout, string stderr
function M.run(words)
  local self = M.start(words)
  local code = self:wait(words.seconds or 60)
  return code, self:stdout(), self:stderr()
end

---Returns whether the program still runs.
---@return boolean
function methods:is_alive()
  if self.code then
    return false
  end
  -- The program name stands in parentheses and may hold anything; the state is the word after the last one.
  local state = (tmp.read("/proc/" .. self.pid .. "/stat") or ""):match("^.*%) (%a)")
  return state ~= nil and state ~= "Z" and state ~= "X"
end

---Sends a signal to the process; "KILL" goes to all that it has started, too.
---@param name string  "TERM", "INT", "KILL", "STOP", …
function methods:kill(name)
  if name == "KILL" then
    posix.kill(-self.pid, name)
  elseif not self.code then
    posix.kill(self.pid, name)
  end
end

-- Returns a process's parent and its start time, which tells it from a later process with the same id.
local function status_of(pid)
  local rest = (tmp.read("/proc/" .. pid .. "/stat") or ""):match "^.*%) %a (.*)" or ""
  local parent, started = rest:match("^(%d+)" .. (" %S+"):rep(17) .. " (%d+)")
  return math.tointeger(parent), started
end

-- Adds the start time of each descendant, by its id.
local function find_descendants(self, found)
  local parents, times = {}, {}
  for _, name in ipairs(self.code and {} or assert(fs.names "/proc")) do
    local pid = math.tointeger(name)
    if pid then
      parents[pid], times[pid] = status_of(pid)
    end
  end
  for pid, ancestor in pairs(parents) do
    while ancestor and ancestor ~= self.pid do
      ancestor = parents[ancestor]
    end
    if ancestor then
      found[pid] = times[pid]
    end
  end
  return found
end

---Kills it and its descendants, also those in other process groups.
---@param ask? fun()  first asks it to end; the descendants that it leaves behind are killed all the same
function methods:kill_tree(ask)
  local descendants = {}
  if ask then
    find_descendants(self, descendants)
    ask()
  end
  self:kill "STOP" -- so that it starts no more
  for pid, started in pairs(find_descendants(self, descendants)) do
    if select(2, status_of(pid)) == started then
      posix.kill(pid, "KILL")
    end
  end
  self:kill "KILL"
end

---Waits for its end. Raises an error after the deadline.
---@param seconds? number  deadline (default 20)
---@return integer code  128 + n when signal n ended it
function methods:wait(seconds)
  if not self.code then
    wait.till_final(function()
      return not self:is_alive()
    end, seconds, ("the end of process %d; its stderr: %s"):format(self.pid, self:stderr()))
    self.code = self.code or assert(posix.wait(self.pid)) -- another task may have waited too
  end
  return self.code
end

---Kills it, and all that it has started and left running.
function methods:close()
  if self.closed then
    return
  end
  self.closed = true
  self:kill("KILL")
  self:wait(10)
end

---Returns its standard output so far.
---@return string
function methods:stdout()
  return tmp.read(self.dir .. "/out") or ""
end

---Returns its standard error so far.
---@return string
function methods:stderr()
  return tmp.read(self.dir .. "/err") or ""
end

return M
