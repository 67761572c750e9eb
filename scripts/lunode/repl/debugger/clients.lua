-- `peer`, `redis`, `tcp`, `udp` and `require` at a simulated prompt. Clients and modules run in a node of their own.
-- Each call is an action of the timeline, so a replay repeats it, and the objects at the prompt outlive their worlds.

local code = require "lunode.sim.code"
local fields = require "lunode.sim.fields"
local msgpack = require "lunode.msgpack"
local resp = require "lunode.resp"
local sim_nodes = require "lunode.repl.debugger.nodes"

local M = {}

local NODE, PORT = "prompt", 7000
local STANDARD = fields.set "_G coroutine debug io math os package string table utf8"

local clients_of = setmetatable({}, { __mode = "k" }) -- by world: the constructors by name, and the clients by handle

local function clients_in(world)
  if not clients_of[world] then
    local node = world:node(NODE)
    local peers = node:require("lunode.repl.peers").new(node.env.io.write)
    peers.is_simulated = true
    clients_of[world] = peers:objects()
  end
  return clients_of[world]
end

---Copies the arguments of an action: the prompt may change them afterwards, and so may each replay.
---@param value any
---@param copies? table
---@return any
function M.copy(value, copies)
  copies = copies or {}
  if type(value) ~= "table" or value == msgpack.null or value == resp.null or copies[value] then
    return copies[value] or value
  end
  local meta = debug.getmetatable(value)
  if meta and meta.__index then -- an object
    return value
  end
  copies[value] = {}
  for key, field in next, value do
    copies[value][key] = M.copy(field, copies)
  end
  return debug.setmetatable(copies[value], meta)
end

-- Calls fn(objects) in a task of a node, and runs the world until it returns.
local function call_in(timeline, name, objects_in, fn)
  local results, node, boot
  timeline:act(function(world)
    local objects = objects_in(world)
    node = world:get(name)
    boot = node.boot
    node:require("lunode.task").spawn(function()
      results = table.pack(pcall(fn, objects))
    end)
  end)
  local function has_ended()
    return node.boot ~= boot or not node:is_running()
  end
  timeline:scan(function()
    return results or has_ended()
  end)
  if not results and has_ended() then
    error(("%s has gone down during the call"):format(name), 0)
  elseif not results then
    error(("the run has ended during the call%s"):format(timeline.failure and ": " .. timeline.failure or ""), 0)
  elseif not results[1] then
    error(tostring(results[2]), 0)
  end
  return table.unpack(results, 2, results.n)
end

local function call(timeline, fn)
  return call_in(timeline, NODE, clients_in, fn)
end

---Stands for one of the `calls` of a member's kind, such as a service's client or kv's `command`.
---@param timeline lunode.repl.timeline
---@param node_name string
---@param name string
---@return table  that can be called, and has any method
function M.member_call(timeline, node_name, name)
  local function object_in(world)
    local node = world:get(node_name)
    local member, kind = sim_nodes.member(node)
    if node.state == "paused" then
      error(("%s is paused at this event"):format(node_name), 0)
    end
    return assert(kind.calls)(assert(member))[name]
  end
  local function perform(method, ...)
    local args = M.copy(table.pack(...))
    return call_in(timeline, node_name, object_in, function(object)
      if method then
        return object[method](object, table.unpack(M.copy(args), 1, args.n))
      end
      return object(table.unpack(M.copy(args), 1, args.n))
    end)
  end
  return setmetatable({}, {
    __call = function(_, ...)
      return perform(nil, ...)
    end,
    __index = function(handle, method)
      return function(self, ...)
        if self ~= handle then
          error(("call it as a method: %s:%s(…)"):format(name, method), 0)
        end
        return perform(method, ...)
      end
    end,
    __tostring = function()
      return ("%s of %s"):format(name, node_name)
    end,
  })
end

-- ---------------------------------------------------------------- the user's modules

-- By stand-in: a function that finds its value among the clients of a world.
local finders = setmetatable({}, { __mode = "k" })

-- Copies arguments, with the current world's values in place of stand-ins.
local function resolve(value, clients)
  local copies = {}
  for handle, find in pairs(finders) do -- into another table: the order does not show
    copies[handle] = find(clients)
  end
  return M.copy(value, copies)
end

-- Whether a value can run code of its world, so that a copy of it would be useless after a replay.
local function has_code(value)
  if type(value) ~= "table" then
    return type(value) == "function" or type(value) == "userdata" and value ~= msgpack.null and value ~= resp.null
  end
  for _, field in next, value do
    if type(field) == "function" then
      return true
    end
  end
  local meta = debug.getmetatable(value) or {}
  return meta.__index ~= nil and not tostring(meta.__name):find "error"
end

local new_stand_in

local function for_prompt(timeline, name, value, find)
  if has_code(value) then
    return new_stand_in(timeline, name, find)
  end
  return M.copy(value)
end

-- Calls fn(clients) as an action. Its results stay in the world, and the prompt gets copies or stand-ins.
local function call_and_keep(timeline, name, fn)
  local key = {}
  local results = call(timeline, function(clients)
    clients[key] = table.pack(fn(clients))
    return clients[key]
  end)
  local shown = {}
  for i = 1, results.n do
    shown[i] = for_prompt(timeline, name, results[i], function(clients)
      return clients[key] and clients[key][i]
    end)
  end
  return table.unpack(shown, 1, results.n)
end

function new_stand_in(timeline, name, find)
  local function current(clients)
    return find(clients or {}) or error(("%s does not exist at this event; create it again"):format(name), 0)
  end
  local handle = setmetatable({}, {
    __index = function(_, key)
      local value = current(clients_of[timeline.world])[key]
      return for_prompt(timeline, ("%s.%s"):format(name, key), value, function(clients)
        return (find(clients) or {})[key]
      end)
    end,
    __newindex = function(_, key, value)
      value = M.copy(value)
      call(timeline, function(clients)
        current(clients)[key] = resolve(value, clients)
      end)
    end,
    __len = function()
      return #current(clients_of[timeline.world])
    end,
    __pairs = function(self)
      local shown = {}
      for key in pairs(current(clients_of[timeline.world])) do -- into another table: the order does not show
        shown[key] = self[key]
      end
      return pairs(shown)
    end,
    __call = function(_, ...)
      local args = M.copy(table.pack(...))
      return call_and_keep(timeline, name .. "(…)", function(clients)
        return current(clients)(table.unpack(resolve(args, clients), 1, args.n))
      end)
    end,
    __tostring = function()
      return ("%s in the node %s"):format(name, NODE)
    end,
  })
  finders[handle] = find
  return handle
end

---Returns a stand-in for a module in the node of the prompt's clients. Each call runs there, in a task.
---@param timeline lunode.repl.timeline
---@param name string
---@return any
function M.require(timeline, name)
  if type(name) ~= "string" or code.PURE[name] or code.is_for_tests(name) or STANDARD[name] then
    return require(name)
  elseif timeline.ended or timeline.locked then -- this world takes no calls, but a helper may still compute
    return (require("lunode.sim").new():node(NODE):require(name))
  end
  return (call_and_keep(timeline, name, function()
    return (timeline.world:get(NODE):require(name))
  end))
end

-- ---------------------------------------------------------------- the prompt's clients

local function new_handle(timeline, name)
  return setmetatable({}, {
    __index = function(handle, method)
      return function(self, ...)
        local args = M.copy(table.pack(...))
        if self ~= handle then
          error(("call it as a method: c:%s(…)"):format(method), 0)
        end
        return call(timeline, function(clients)
          local client = clients[handle] or error("this client does not exist at this event; create it again", 0)
          local fn = client[method] or error(("%s has no method '%s'"):format(name, method), 0)
          return fn(client, table.unpack(resolve(args, clients), 1, args.n))
        end)
      end
    end,
    __tostring = function()
      return name
    end,
  })
end

---@param timeline lunode.repl.timeline
---@param ports table<string, integer>  by kind of client, for an address that is only a node's name (default 7000)
---@return table<string, function>
function M.objects(timeline, ports)
  local objects = {}
  for _, kind in ipairs { "peer", "redis", "tcp", "udp" } do
    objects[kind] = function(address, options)
      local node = timeline.world.by_name[address]
      address = node and ("%s:%d"):format(node.address, ports[kind] or PORT) or address
      options = M.copy(options)
      local handle = new_handle(timeline, ("%s %s"):format(kind, address))
      call(timeline, function(clients)
        clients[handle] = clients[kind](address, resolve(options, clients))
      end)
      return handle
    end
  end
  return objects
end

return M
