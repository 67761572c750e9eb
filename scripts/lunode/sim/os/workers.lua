-- lunode.workers.io in a simulated world. A worker has its own globals and modules, and runs on its node's loop. Its
-- messages take a seeded time, and the fault "worker_crash" ends it before or after a call has run.

local code = require "lunode.sim.code"
local collections = require "lunode.util.collections"
local effects = require "lunode.sim.effects"
local env = require "lunode.sim.lua.env"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"

local M = {}

local MIN_DELAY, MAX_DELAY = 0.0001, 0.02 -- seconds
local CRASH_CHANCE = 0.3 -- for each message, during the fault

local methods = {}
local metatable = { __index = methods, __name = "lunode.worker_io.process" }

local function is_crashing(node)
  for _, fault in ipairs(node.world.faults) do
    if fault.kind == "worker_crash" and collections.index_of(fault.nodes, node) then
      return true
    end
  end
  return false
end

-- None of its code runs any more, not even its cleanup.
local function halt(self)
  self.is_halted = true
  self.timer:close()
  local scheduler = self.env.package.loaded["lunode.task.scheduler"]
  if scheduler then
    scheduler.halt()
  end
  if self.opened then
    self.opened:abort()
  end
end

local function exit(self, why)
  if not self.is_halted then
    halt(self)
    self.timer = self.node.loop:internal_timer(0, function() self.events.on_exit(why) end)
  end
end

local function crash(self)
  effects.note(self.node.world, "worker", self.node)
  exit(self, "was terminated by SIGKILL")
end

local function after_delay(self, fn)
  local rng = self.node.world:stream "workers"
  if self.is_halted then
    return
  end
  self.timer = self.node.loop:internal_timer(rng:spread(MIN_DELAY, MAX_DELAY), function()
    if is_crashing(self.node) and rng:chance(CRASH_CHANCE) then
      return crash(self)
    end
    fn()
  end)
end

function methods:send(bytes)
  after_delay(self, function() self.serve(bytes) end)
end

function methods:kill()
  local workers = self.node.loop.workers
  halt(self)
  self.alive:close()
  table.remove(workers, collections.index_of(workers, self))
end

methods.stop = methods.kill

-- The functions of a spec get the worker's globals, and keep their upvalues.
local function install(environment, replaced)
  for _, name in ipairs(sorted.keys(replaced)) do
    assert(type(replaced[name]) == "table", "the option workers maps the name of a module to a table of functions")
    local module = collections.merge({}, replaced[name])
    for _, field in ipairs(sorted.keys(module)) do
      if type(module[field]) == "function" then
        module[field] = assert(code.clone(module[field], environment))
      end
    end
    environment.package.loaded[name] = module
  end
end

local function boot(self, runtime, setup)
  local events, replaced = self.events, self.node.options.workers or {}
  install(self.env, replaced)
  function self.env.os.exit(status)
    if status == false then
      status = 1
    end
    exit(self, ("exited with code %s"):format(tonumber(status) or 0))
    error "the worker has exited"
  end
  self.serve, self.opened = self.env.require(runtime).open(setup, {
    log = events.on_log,
    find = function(name, templates)
      if not replaced[name] then
        return events.find(name, templates)
      end
    end,
    reply = function(bytes)
      after_delay(self, function() events.on_reply((msgpack.decode_own(bytes))) end)
    end,
  })
end

---@param node lunode.sim.node
function M.crash_all(node)
  for _, worker in ipairs(not node.loop.dead and node.loop.workers or {}) do
    node.loop:internal_timer(0, function() crash(worker) end)
  end
end

---@param node lunode.sim.node
---@param doors table  the node's I/O modules
---@return table
function M.module(node, doors)
  node.loop.workers = node.loop.workers or {}
  node.world.net:note_use "workers"
  return {
    read_source = text_file.read,
    start = function(runtime, setup, events)
      local self = setmetatable({
        node = node, events = events, env = env.new(node, doors, node.options.globals), is_halted = false,
        alive = node.loop:internal_timer(math.huge, function() end), -- as a real worker's pipes keep the loop alive
      }, metatable)
      table.insert(node.loop.workers, self)
      after_delay(self, function() boot(self, runtime, setup) end)
      return self
    end,
  }
end

return M
