-- world:cluster: the members of a custom node in a simulated world.

local fields = require "lunode.sim.fields"
local text_file = require "lunode.text_file"
local workloads = require "lunode.sim.workload"

local M = {}

local MAX_MEMBERS = 100
local OPTIONS = fields.set "settings env files programs pure"

---@class lunode.sim.cluster
---@field ids string[]  the members' ids, "n1", "n2" and so on, which are also the names of their simulated nodes
---@field addresses string[]  the members' addresses for clients, in the same order
---@field package world lunode.sim.world
---@field private path string  of the script that the members read
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.cluster" }

---@class lunode.sim.cluster_options
---@field settings? table<string, any>  values of the script's settings
---@field env? table<string, string>  this and the next three options are those of `world:node`
---@field files? table<string, string>
---@field programs? table<string, function>
---@field pure? string[]

-- The main chunk of a member. It runs inside the simulated node, which loads the modules itself, like any script.
local function main(given, values, on_start)
  local function need(name)
    return require("lunode." .. name)
  end
  local loop, options = need "loop", setmetatable({}, { __index = given })
  need("logger").sink = function(level, line)
    print(level .. ": " .. line)
  end
  function options.on_failure(err)
    print("error: " .. err)
    os.exit(1)
  end
  options.settings = need("node.settings").given(values, os.getenv)
  local member, err = need("node.custom.member").start(options)
  on_start(member or error(err, 0))
  for _, name in ipairs { "TERM", "INT" } do
    loop.signal(name, function() member:stop() end)
  end
  loop.signal("HUP", function()
    member.reloaded = member:reload() or true
  end)
end

local function member_of(node)
  return (node.state == "up" or node.state == "paused") and node.member_boot == node.boot and node.member or nil
end

---Returns the `self` of a member, for looking at its `state` and `store`; nil while the member is down.
---@param id string
---@return lunode.node.self?
function methods:get(id)
  local member = member_of(self.world:get(id))
  return member and member.self
end

---Reloads the running members, as `lunode reload` does. Members that restart later load the same script.
---@param path? string  another script (default: the same file again)
---@return true? ok
---@return string? err  why a member keeps its old code; the members after it are not reloaded
function methods:reload(path)
  local previous = self.path
  self.path = path or previous
  for _, id in ipairs(self.ids) do
    local node = self.world:get(id)
    local member = node.state == "up" and member_of(node)
    if member then
      member.reloaded = nil
      node:signal "HUP"
      self.world:run_until(function() return member.reloaded or member_of(node) ~= member end)
      if type(member.reloaded) == "string" then
        self.path = previous
        return nil, ("%s: %s"):format(id, member.reloaded)
      end
    end
  end
  return true
end

---Starts clients that use the cluster as the model says and record a history. Call `check` on the result.
---@param model "register"|"counter"|"set"|"list"
---@param options? lunode.sim.workload_options
---@return lunode.sim.workload
function methods:workload(model, options)
  return (workloads.start(self.world, self.addresses, model, options or {}))
end

---@param world lunode.sim.world
---@param path string
---@param count integer
---@param options lunode.sim.cluster_options
---@return lunode.sim.cluster
function M.start(world, path, count, options)
  if type(path) ~= "string" or math.type(count) ~= "integer" or count < 1 or count > MAX_MEMBERS then
    error(("world:cluster: expected a script's path and 1 to %d members"):format(MAX_MEMBERS), 3)
  end
  fields.check("world:cluster", options, OPTIONS, 3)
  local self, init = setmetatable({ world = world, path = path, ids = {}, addresses = {} }, metatable), {}
  local function read()
    return text_file.script(self.path)
  end
  local text, err = read()
  if not text then
    error("world:cluster: " .. err, 3)
  end
  for i = 1, count do
    local id = "n" .. i
    local given = { file = path, read = read, id = id, dir = ".", cluster = { init = init } }
    local function on_start(member)
      local node = world:get(id)
      node.member, node.member_boot, node.self = member, node.boot, member.self
    end
    local node = world:node(id, main, { given, options.settings or {}, on_start } --[[@as table]], {
      env = options.env or {}, files = options.files, programs = options.programs, pure = options.pure,
    })
    given.listen, init[id] = node.address .. ":7000", node.address .. ":7001"
    given.cluster.listen, self.ids[i], self.addresses[i] = init[id], id, given.listen
  end
  return self
end

return M
