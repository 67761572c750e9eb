-- The real world of describe_both: the modules as they are; nodes are processes of `lunode run`, or tasks of the test's
-- own process where they are functions. It uses the host's loopback addresses, and so has no partitions.

local cleanup = require "lunode.test.cleanup"
local fs = require "lunode.util.fs"
local harness = require "lunode.test.harness"
local loop = require "lunode.loop"
local parts_of_data = require "lunode.datadir.parts"
local posix = require "lunode.posix"
local programs = require "lunode.test.real.program"
local task = require "lunode.task"
local text_file = require "lunode.util.text_file"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local methods = {}
local metatable = { __index = methods }

function M.new()
  return setmetatable({ begun = loop.time(), nodes = {}, by_name = {}, spec = nil }, metatable)
end

---@class lunode.test.real_node
---@field name string
---@field number integer
---@field address string
---@field source string|function|nil
---@field args string[]
---@field process lunode.test.process?  where it is a script
---@field lives lunode.test.real.program[]  of that script
---@field dir string?  its working directory
---@field linked table<string, true>  the links that were made there; one that the script removes stays removed
local node_methods = {}
local node_metatable = { __index = node_methods, __name = "lunode.test.real_node" }

local function add(self, name, source, args)
  local number = #self.nodes + 1
  local node = setmetatable({
    name = name,
    number = number,
    address = ("127.1.%d.%d"):format(number >> 8, number & 255),
    source = source,
    args = args,
    process = nil,
    lives = {},
    dir = nil,
    linked = {},
  }, node_metatable)
  self.nodes[number], self.by_name[name] = node, node
  return node
end

-- A script finds the project's files by their relative paths, but starts without data, as in the simulator.
local function link_project(from, to, linked)
  for _, name in ipairs(fs.names(from) or {}) do
    local path, link = from .. "/" .. name, to .. "/" .. name
    if not parts_of_data.has_data(path) then
      if name == "data" and fs.kind(path) == "directory" then -- nodes write there by default
        assert(fs.make_directories(link))
        link_project(path, link, linked)
      elseif not (linked[link] or posix.lstat(link)) then
        linked[link] = true
        assert(posix.symlink(path, link))
      end
    end
  end
end

-- Repeats the path to the project under `to`, so that paths with ".." work too. Returns the project's place there.
local function link_parents(project, to)
  local from = "/"
  for step in project:gmatch "[^/]+" do
    for _, name in ipairs(fs.names(from) or {}) do
      if name ~= step then
        assert(posix.symlink(from .. name, to .. "/" .. name))
      end
    end
    from, to = from .. step .. "/", to .. "/" .. step
    assert(fs.make_directory(to))
  end
  return to
end

local function start(world, node)
  local project = assert(posix.realpath ".")
  node.dir = node.dir or link_parents(project, tmp.dir())
  link_project(project, node.dir, node.linked) -- at a restart too, because the spec may have added files
  local program = programs.start { script = node.source, args = node.args, dir = node.dir }
  node.lives[#node.lives + 1], node.process = program, program.process
  cleanup.add(function() world:check() end) -- added last, so it runs before the process is killed
end

---Returns the node's output, across restarts.
---@param kind? "print"|"stderr"|"log"  a real process logs to its standard error
---@return string
function node_methods:output(kind)
  local parts = {}
  for i, life in ipairs(self.lives) do
    parts[i] = (kind == "stderr" or kind == "log") and life.process:stderr() or life.process:stdout()
  end
  return table.concat(parts)
end

-- Raises the first error that a script has not handled, as a simulated world does.
local function check_nodes(self)
  for _, node in ipairs(self.nodes) do
    for _, life in ipairs(node.lives) do
      life:poll()
      if life.errors[1] then
        error(("node %s: %s"):format(node.name, table.remove(life.errors, 1)), 0)
      end
    end
  end
end

local function watching(self, predicate)
  return function()
    check_nodes(self)
    return predicate()
  end
end

-- The test itself counts as a node, as in the simulated world.
local function spec_node(self)
  self.spec = self.spec or add(self, "spec")
  return self.spec
end

function methods:time()
  return loop.time() - self.begun
end

function methods:self_address()
  return spec_node(self).address
end

function methods:require(name)
  spec_node(self)
  return require(name)
end

function methods:node(name, source, args)
  if type(name) ~= "string" or not name:find "^[%w_][%w_.-]*$" then
    error(("world:node: expected a name of letters, digits, _, . and -, got %s"):format(tostring(name)), 3)
  elseif self.by_name[name] then
    error(("world:node: the node %s already exists"):format(name), 3)
  elseif type(source) ~= "string" and type(source) ~= "function" then
    error(("world:node: expected a script path or a function, got a %s"):format(type(source)), 3)
  end
  if type(source) == "string" then
    local text, err = text_file.read(source)
    if not text then
      error(("node %s: %s"):format(name, err), 3)
    end
  end
  local node = add(self, name, source, args or {})
  if type(source) == "function" then
    task.spawn(source, table.unpack(node.args))
  else
    start(self, node)
  end
  return node
end

function methods:run(seconds)
  task.sleep(seconds)
  check_nodes(self)
end

function methods:run_until(predicate, seconds)
  seconds = seconds or 20
  local value = wait.within(watching(self, predicate), seconds)
  if value then
    return value
  end
  return nil, ("not within %g seconds"):format(seconds)
end

function methods:till(predicate, seconds, what)
  return wait.till(watching(self, predicate), seconds, what)
end

function methods:await(fn, ...)
  return fn(...)
end

-- ---------------------------------------------------------------- processes

local function process_of(self, which, what)
  local node = type(which) == "table" and which or self.by_name[which]
  if not node then
    error(("world:%s: there is no node %s"):format(what, tostring(which)), 4)
  elseif not node.process then
    local why = "is a function, which runs in the test's own process; make it a script"
    error(("world:%s: %s %s"):format(what, node.name, why), 4)
  end
  return node.process, node
end

function methods:kill(which)
  local running = process_of(self, which, "kill")
  running:kill "KILL"
  running:wait()
end

function methods:restart(which)
  local running, node = process_of(self, which, "restart")
  if running:is_alive() then
    self:kill(node)
  end
  start(self, node)
end

function methods:pause(which)
  process_of(self, which, "pause"):kill "STOP"
end

function methods:resume(which)
  process_of(self, which, "resume"):kill "CONT"
end

---Checks the nodes once more. REQUIRES: their processes and files are still there.
function methods:check()
  if self.is_checked then
    return
  end
  self.is_checked = true
  check_nodes(self)
  local logs = {}
  for _, node in ipairs(harness.has_failed() and self.nodes or {}) do
    local words = node.process and node.lives[#node.lives]:last_words() or ""
    if words ~= "" then
      table.insert(logs, ("the end of the log of %s:\n  %s"):format(node.name, (words:gsub("\n", "\n  "))))
    end
  end
  if logs[1] then
    error(table.concat(logs, "\n"), 0)
  end
end

-- Its processes end with the test, and what it left active the guard finds.
function methods:finish() end

return M
