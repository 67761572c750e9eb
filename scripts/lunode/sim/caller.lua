-- `world:call` and `world:spawn`: client code that a spec runs in a task of the node "caller".

local code = require "lunode.sim.code"
local properties = require "lunode.sim.properties"

local M = {}

---@class lunode.sim.world
local methods = {}
M.methods = methods

local NODE = "caller"
local LIMIT = 60 -- virtual seconds after the faults

---A client that `world:spawn` has started.
---@class lunode.sim.client
---@field package world lunode.sim.world
---@field package node lunode.sim.node
---@field package boot integer  the life of the node in which it runs
---@field package place string  of its function
---@field package results table?  once it has returned
---@field package has_failed boolean?
---@field package is_joined boolean?
local client_methods = {}
local metatable = { __index = client_methods, __name = "lunode.sim.client" }

local function caller_of(world)
  local node = world.by_name[NODE]
  if not node then
    -- A real node stays in the spec's process if its function shares data with the spec.
    node = world:node(NODE, world.is_real and function() return world end or nil)
    node.is_client = true
  elseif not node.client_function then
    error(("the node name %s belongs to world:call and world:spawn; rename that node"):format(NODE), 4)
  elseif node.state ~= "up" and node.state ~= "paused" then
    error(("the node %s is down; restart it, or leave it out of the faults"):format(NODE), 4)
  end
  return node
end

local function run(client, fn, args)
  local _ <close> = setmetatable({}, { __close = function() client.has_failed = not client.results end })
  for i = 1, args.n do
    args[i] = code.adopt(args[i], client.node)
  end
  client.results = table.pack(code.adopt(fn, client.node)(table.unpack(args, 1, args.n)))
end

local function start(world, what, fn, ...)
  if type(fn) ~= "function" then
    error(("world:%s: expected a function, got a %s"):format(what, type(fn)), 3)
  elseif world.cpu.node then
    error(("world:%s is for the spec; in a node, call the function itself, or use task.spawn"):format(what), 3)
  end
  local node, info, args = caller_of(world), debug.getinfo(fn, "S"), table.pack(...)
  local client = setmetatable({
    world = world, node = node, boot = node.boot, place = ("%s:%d"):format(info.short_src, info.linedefined),
  }, metatable)
  node.client_function = fn
  local function spawn()
    node.env.require("lunode.task").spawn(run, client, fn, args)
  end
  if world.is_real then
    world:at(world.now, spawn) -- the world first launches the nodes that are due
  else
    node:require("lunode.loop").timer(0, spawn) -- a task begins at once, and this one must begin in its node
  end
  return client
end

local function is_lost(client)
  local node = client.node
  return node.boot ~= client.boot or node.state == "crashed" or node.state == "ended"
end

---Runs the world until the client has returned, and returns its results. Raises an error if that takes too long.
---@param seconds? number  virtual seconds after the faults of `explore` and `swarm` (default 60)
---@return any ...
function client_methods:join(seconds)
  seconds = seconds or LIMIT
  if type(seconds) ~= "number" or not (seconds >= 0 and seconds < math.huge) then
    error(("join: expected a finite, non-negative number of seconds, got %s"):format(tostring(seconds)), 2)
  end
  local world = self.world
  local function is_over()
    return self.results or self.has_failed or is_lost(self)
  end
  self.is_joined = true
  while not is_over() and properties.end_of_faults(world) > world.now do -- the schedule can grow meanwhile
    world:drive(properties.end_of_faults(world), is_over)
  end
  if not is_over() then
    world:drive(world.now + seconds, is_over)
  end
  local results = self.results
  if results then
    return table.unpack(results, 1, results.n)
  elseif is_lost(self) then
    error(("the node %s has gone down before the client at %s returned"):format(NODE, self.place), 0)
  elseif self.has_failed then
    world:run(0) -- the node reports the error, which the world raises unless it only records errors
    error(("the client at %s has failed"):format(self.place), 0)
  end
  local head = ("the client at %s did not return"):format(self.place)
  local text = ("%s within %g s after the faults"):format(head, seconds)
  error(world.verdicts:add { kind = "eventually", text = text, head = head, breach = {} }, 0)
end

---Runs `fn(...)` in a task of the node "caller", runs the world until it returns, and returns its results. An error in
---it fails the test, and so does a wait of more than 60 seconds after the faults. It gets the node's own copy of each
---module that does I/O, even if the spec has required that module. All calls share the node, so a connection that one
---returns can be used in the next.
---@param fn function
---@param ... any
---@return any ...
function methods:call(fn, ...)
  if self.running then
    error("world:call cannot wait while the world is running; use world:spawn, or call the function itself", 2)
  end
  return start(self, "call", fn, ...):join()
end

---As `call`, but returns at once, so that the spec can inject faults or start other clients. The end of a `sim_it` test
---joins the client, unless the test has done so.
---@param fn function
---@param ... any
---@return lunode.sim.client
function methods:spawn(fn, ...)
  local client = start(self, "spawn", fn, ...)
  self:on("returned", function()
    if not client.is_joined then
      client:join()
    end
  end)
  return client
end

return M
