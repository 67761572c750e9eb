-- Starts external programs for specs, and makes sure that none outlives them. Not a shell: a program and its words.
--
--   local process = require "lunode.test.process"
--   local p = process.start { "redis-server", "--port", "7001", env = { LANG = "C" }, cwd = dir, stdin = "text" }
--   p.pid; p:is_alive(); p:kill("TERM")
--   local code = p:wait(5)              -- exit code, 128 + n after a signal; raises when it is still running
--   p:stdout(); p:stderr()              -- what it has written so far
--   p:close()                           -- at the end of the spec, or before: kills it and all that it has started
--   local code, out, err = process.run { "lunode", "version" }     -- start and wait (`seconds`, default 60)
--
-- `env` adds to the environment; a value of `false` takes the variable away. Processes are killed with
-- their whole session when the spec ends, and by the kernel should the spec runner itself die.

local cleanup = require "lunode.test.cleanup"
local fs = require "lunode.fs"
local posix = require "lunode.posix"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

---@class lunode.test.process
---@field pid integer
---@field dir string     its standard output and error are the files `out` and `err` here
---@field code integer?  the exit code, once it is known
---@field private closed boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.test.process" }

-- The kernel kills the program when this process dies, unless that happened before setpriv asked for it.
local GUARD = '[ "$PPID" = "$0" ] && exec env "$@"'

local function command(options)
  local own_pid = assert(posix.readlink "/proc/self")
  local words = { "setpriv", "--pdeathsig", "KILL", "/bin/sh", "-c", GUARD, own_pid, "--chdir", options.cwd or "." }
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

---@return string path  of the lunode binary
function M.executable()
  if not package.preload["lunode.loop"] then -- a stock Lua runs the specs
    local module = assert(package.searchpath("lunode.cli", package.path))
    return (module:gsub("share/lua/5%.4/lunode/cli%.lua$", "bin/lunode"))
  end
  return fs.executable()
end

---@param options table  words; env, cwd, stdin as above
---@return lunode.test.process
function M.start(options)
  assert(options[1], "process.start: no program given")
  local dir = tmp.dir()
  local stdin = options.stdin and tmp.write(dir .. "/in", options.stdin) or "/dev/null"
  local pid, err = posix.spawn(stdin, dir .. "/out", dir .. "/err", command(options))
  if not pid then
    error(("cannot start %s through setpriv, with its output in %s: %s"):format(options[1], dir, err), 2)
  end
  local self = setmetatable({ pid = pid, dir = dir, code = nil, closed = false }, metatable)
  cleanup.add(function()
    self:close()
  end)
  return self
end

---Runs to the end.
---@param options table  words; env, cwd, stdin, seconds as in lunode.test.process
---@return integer code, string stdout, string stderr
function M.run(options)
  local self = M.start(options)
  local code = self:wait(options.seconds or 60)
  return code, self:stdout(), self:stderr()
end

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

---Waits for its end.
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

---@return string
function methods:stdout()
  return tmp.read(self.dir .. "/out") or ""
end

---@return string
function methods:stderr()
  return tmp.read(self.dir .. "/err") or ""
end

return M
