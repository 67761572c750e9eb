-- The client libraries that people have, and their programs in spec/support/clients; ./dev test --all installs them.
--
--   local libraries = require "spec.support.libraries"
--   local program, why = libraries.program "ioredis.js"      -- nil where the library is not here
--   program:start(host, port)
--   program:finish(function() node:kill9() node:start() end) -- that is for when it asks so; it must end well
--
-- A program is given HOST PORT, says "kill the server" when it wants that, and "ok" at its end.

local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local FOLDER = "spec/support/clients/"
local REQUEST = "kill the server\n"

-- Looks for the modules without loading them, which takes as long as some of the programs.
local FIND_PYTHON_MODULES = "import importlib.util, sys; sys.exit(not all(map(importlib.util.find_spec, sys.argv[1:])))"

local kinds = {
  py = function(path, more)
    local code = process.run { "/usr/bin/python3", "-c", FIND_PYTHON_MODULES, "redis", more }
    if code ~= 0 then
      return nil, ("python3-%s is not installed"):format(more or "redis")
    end
    return { "/usr/bin/python3", path }
  end,

  rb = function(path, gem)
    if process.run { "sh", "-c", "/usr/bin/ruby -e 'gem ARGV[0]' \"$0\"", gem } ~= 0 then
      return nil, ("ruby-%s is not installed"):format(gem)
    end
    return { "/usr/bin/ruby", path }
  end,

  js = function(path, more)
    local env = { NODE_PATH = "build/clients/node_modules" }
    local all = ("for (const name of ['ioredis', 'redis', '%s']) require.resolve(name)"):format(more or "redis")
    local code, _, err = process.run { "node", "-e", all, env = env }
    if code ~= 0 then
      return nil, "npm's libraries are not there: " .. (err:match "[%w_]*Error: [^\n]*" or err)
    end
    return { "node", path, env = env }
  end,

  c = function(path)
    local program = tmp.dir() .. "/client"
    local code, _, err = process.run { "cc", "-std=c11", "-Wall", "-Wextra", "-Werror", "-o", program, path,
      "-lhiredis" }
    if code ~= 0 and err:find("hiredis/hiredis.h: No such file", 1, true) then
      return nil, "libhiredis-dev is not installed"
    end
    assert(code == 0, err)
    return { program }
  end,
}

---@class spec.program
---@field requests integer  how often it asked for the server to be killed
---@field private words table
---@field private process lunode.test.process?
local methods = {}
local metatable = { __index = methods, __name = "spec.program" }

---@param name string   of a file in spec/support/clients
---@param more? string  a module that it needs beside the client library
---@return spec.program? program, string? why  not
function M.program(name, more)
  local words, why = kinds[name:match "%.(%a+)$"](FOLDER .. name, more)
  if not words then
    return nil, why .. " (./dev test --all installs it)"
  end
  return setmetatable({ requests = 0, words = words, process = nil }, metatable)
end

---@param host string
---@param port integer
---@param more? string  what it is given behind them
function methods:start(host, port, more)
  local words = self.words
  words[#words + 1], words[#words + 2] = host, tostring(port)
  words[#words + 1] = more
  self.process = process.start(words)
end

-- Waits until it asks for the server to be killed (true), or has ended.
local function asks(self)
  return wait.till_final(function()
    local _, requests = self.process:stdout():gsub(REQUEST, "")
    if requests > self.requests then
      self.requests = self.requests + 1
      return "asks"
    end
    return not self.process:is_alive() and "ended"
  end, 100, "the client's program to end") == "asks"
end

local function check_end(self)
  local code, out = self.process:wait(), self.process:stdout():gsub(REQUEST, "")
  assert(code == 0 and out == "ok\n", ("exit code %d\n%s%s"):format(code, out, self.process:stderr():sub(-2000)))
end

---Waits until it asks for the server to be killed.
function methods:wait_request()
  if not asks(self) then
    check_end(self)
    error("it ended, and never asked")
  end
end

---Waits for its end, which must be a good one.
---@param kill? fun()  kills the server, and starts it again
function methods:finish(kill)
  while asks(self) do
    assert(kill, "it asks for more")()
  end
  check_end(self)
end

return M
