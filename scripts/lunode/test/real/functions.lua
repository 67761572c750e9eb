-- Nodes that are functions, on real processes. A function that shares data with the spec stays in the spec's process.
-- Any other one gets a process of its own. So does one that must be stopped, with a copy of its data; the test needs
-- the simulator after all if either side then changes that data.

local clients = require "lunode.sim.checks.clients"
local collections = require "lunode.util.collections"
local fields = require "lunode.sim.fields"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local scheduler = require "lunode.task.scheduler"

local M = {}

-- Without those of lunode.sim.code.PURE. Other modules would use the disk or the signals of the spec's process.
local IN_PROCESS = fields.set("crypto etcd http logger process redis rpc socket sorted task tcp_client tcp_server "
  .. "udp wall_clock")

---Returns the function's upvalues by index, and its arguments.
---@param fn function
---@param args any[]
---@return { upvalues: table<integer, any>, args: any[], count: integer }
function M.data(fn, args)
  local upvalues, count = {}, 0
  for i = 1, debug.getinfo(fn, "u").nups do
    local name, value = debug.getupvalue(fn, i)
    if name ~= "_ENV" then
      upvalues[i], count = value, count + 1
    end
  end
  return { upvalues = upvalues, args = args, count = count }
end

---@param fn function
---@param args any[]
---@return boolean
function M.shares_data(fn, args)
  for _, value in pairs(args) do
    if type(value) ~= "string" and type(value) ~= "number" and type(value) ~= "boolean" then
      return true
    end
  end
  return M.data(fn, args).count > 0
end

---Returns a script that calls a copy of the function, and the data that it gets.
---@param fn function
---@param args any[]
---@return string? script  nil unless the upvalues and arguments are plain data
---@return table? data
function M.script(fn, args)
  local data = M.data(fn, args)
  local ok, bytes = pcall(msgpack.encode, data)
  local copy = ok and msgpack.decode(bytes)
  if copy and collections.equal(copy, data) then
    return ('require("lunode.test.real.functions").call(%q, %q)'):format(string.dump(fn), bytes), copy
  end
end

-- Tells the test whether the function is still waiting, until its first assertion. Returns the function for that one.
local function report_progress(fn)
  local agent, source = require "lunode.test.real.agent", debug.getinfo(fn, "S").source
  local was_waiting, has_asserted = false, false
  loop.before_sleep(function()
    local is_waiting = not has_asserted and clients.has_waiting_task(scheduler, source)
    if is_waiting ~= was_waiting then
      was_waiting = is_waiting
      agent.emit { kind = "waiting", is_true = is_waiting }
    end
  end)
  return function()
    if not has_asserted then
      has_asserted = true
      agent.emit { kind = "asserted" }
    end
  end
end

---The main chunk of that script.
---@param dump string
---@param bytes string
function M.call(dump, bytes)
  local fn, data, original = assert(load(dump)), assert(msgpack.decode(bytes)), msgpack.decode(bytes)
  local note_assertion = report_progress(fn)
  local with_luassert = setmetatable({}, {
    __index = function(_, key)
      note_assertion()
      return require("luassert")[key]
    end,
    __call = function(_, ...)
      note_assertion()
      return assert(...)
    end,
  })
  local globals = setmetatable({ assert = with_luassert }, { __index = _G, __newindex = _G })
  for i = 1, debug.getinfo(fn, "u").nups do
    debug.setupvalue(fn, i, debug.getupvalue(fn, i) == "_ENV" and globals or data.upvalues[i])
  end
  local is_changed = false
  local function check()
    if not is_changed and not collections.equal(M.data(fn, data.args), original) then
      is_changed = true
      require("lunode.test.real.agent").emit { kind = "refused" }
    end
  end
  if M.shares_data(fn, data.args) then
    loop.before_sleep(check)
  end
  fn(table.unpack(data.args))
  check()
end

local function own_modules(world)
  local task = require "lunode.task"
  local function forever()
    while true do
      task.sleep(3600)
    end
  end
  local own_loop = collections.merge({}, loop)
  for _, name in ipairs { "on_error", "signal", "step", "stop" } do
    own_loop[name] = function() world:refuse(("loop.%s in a node that shares data with the spec"):format(name)) end
  end
  own_loop.run = forever
  local function connect(...)
    return require("lunode.service").connect(...)
  end
  return { ["lunode.loop"] = own_loop, ["lunode.service"] = world:only("lunode.service", { connect = connect }) }
end

---Runs a node's function as a task of the spec's process, with globals of its own.
---@param node lunode.test.real.node
function M.run_here(node)
  local code, world = require "lunode.sim.code", node.world
  local modules = own_modules(world)
  local function forbid(name)
    return function() world:refuse(name .. " in a node that shares data with the spec") end
  end
  local globals = setmetatable(node.env, { __index = _G })
  globals.os = setmetatable({ exit = forbid "os.exit" }, { __index = os })
  function globals.require(name)
    local package_name = name:match "^lunode%.([%w_]+)"
    if package_name and not (modules[name] or IN_PROCESS[package_name] or code.PURE[name]) then
      forbid(name)()
    end
    return modules[name] or require(name)
  end
  require("lunode.task").spawn(code.adopt(node.source --[[@as function]], node), table.unpack(node.args))
end

return M
