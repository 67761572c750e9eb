-- Records the owner of a timer, a socket, a client or a callback where it is opened. The I/O modules report through
-- lunode.task.open_hook, and the libraries call `own` and `bind`.
--
-- The owner is the running code's group. In a node it is also a version of the script. lunode's own work shares the
-- node's process, so there an owner exists only inside `claim`, which the script's modules call (code/wrappers).

local collections = require "lunode.util.collections"
local groups = require "lunode.task.group"
local loop = require "lunode.loop"
local open_hook = require "lunode.task.open_hook"
local scheduler = require "lunode.task.scheduler"

local M = {}

local POLL = 0.01 -- seconds between two looks of a timer that waits for the tasks of earlier code

---The owner in a plain script. That of a node has the same methods: see code/ownership.
---@class lunode.task.owner
---@field group lunode.task.group?  nil: a request
---@field set lunode.task.owner.version?
local methods = {}
local metatable = { __index = methods, __name = "lunode.task.owner" }

---@alias lunode.task.owner.version { owner: fun(self: any): lunode.task.owner? }

---Has an object closed when the owner ends.
---@param object any
function methods:add(object)
  if self.group then
    self.group:add(object)
  end
end

---Makes a callback run as the owner's code, apart from its group.
---@param fn function
---@return function
function methods.carry(_, fn)
  return fn
end

---Whether a timer, or without one a deferred call, may still run, apart from the state of its group.
---@param _timer lunode.timer?
---@return boolean
function methods.admits(_, _timer) -- luacheck: ignore 212
  return true
end

local REQUEST = setmetatable({}, metatable)

-- The objects that a node's script has opened, with any version of that script.
local versions = setmetatable({}, { __mode = "k" }) ---@type table<any, lunode.task.owner.version>
local is_node = false

---From now on, lunode's own requests own nothing.
function M.enter_node()
  is_node = true
  open_hook.install()
end

---Calls a function for a node's script. What it opens belongs to the owner, unless it is `unowned`.
M.claim = groups.call_for

---Makes the callbacks that are passed to an object's methods belong to the script's code that passes them.
---@param version lunode.task.owner.version
---@param object any
---@return any object, any ...
function M.give_to_script(version, object, ...)
  if object then
    versions[object] = version
  end
  return object, ...
end

---@param source any  the object whose method is running
---@return lunode.task.owner?
local function current(source)
  local version = versions[source]
  if version then
    return version:owner()
  end
  local claimant = groups.claimant()
  if claimant then
    return claimant
  end
  local group = groups.current()
  if not group then
    return not is_node and REQUEST or nil
  elseif group == groups.process or group.is_of_node then
    return nil
  end
  return setmetatable({ group = group }, metatable)
end

---Gives an object that has just been opened to its owner.
---@generic T
---@param object T  with a method `close`; nil is ignored
---@return T object, any ...
function M.own(object, ...)
  local owner = object and current()
  if owner then
    owner:add(object)
    versions[object] = owner.set
  end
  return object, ...
end

-- ---------------------------------------------------------------- callbacks

local function in_group(owner, fn)
  local carried = owner:carry(fn)
  return function(...)
    return groups.call_back(owner.group, nil, carried, ...)
  end
end

---Makes a callback continue the work of an owner.
---@param owner lunode.task.owner
---@param fn function
---@return function
function M.bind_to(owner, fn)
  if owner.group then
    return in_group(owner, fn)
  end
  return owner:carry(fn) -- a request's connection may call it for each message, so it gets no more than it needs
end

local function is_callback(name, value)
  return type(value) == "function" and type(name) == "string" and (name == "callback" or name:find "^on_")
end

---Returns options in which each callback is replaced by `bind(argument, callback)`. It does not change the given ones.
---@param options any  a value other than a plain table is returned as it is
---@param bind fun(argument: any, fn: function): function
---@param argument any
---@return any
function M.map_callbacks(options, bind, argument)
  if type(options) ~= "table" or getmetatable(options) then
    return options
  end
  local copy
  for name, value in next, options do -- into another table: the order does not show
    if is_callback(name, value) then
      copy = copy or collections.merge({}, options)
      copy[name] = bind(argument, value)
    end
  end
  return copy or options
end

---Makes a callback, or the callbacks among options, continue the work of the caller. Otherwise a callback that runs
---after a reload would count as the new code, and a loop that sets its next timer there would never end.
---@generic T
---@param given T  any other value is returned as it is
---@param source? any  the object whose method has got it
---@return T
function M.bind(given, source)
  if not given or is_node and source and not versions[source] then -- lunode's own clients are busy
    return given
  end
  local owner = current(source)
  if not owner or owner == REQUEST then
    return given
  elseif type(given) == "function" then
    return M.bind_to(owner, given)
  end
  return M.map_callbacks(given, M.bind_to, owner)
end

-- ---------------------------------------------------------------- the I/O modules

-- The running task, if it is background work inside a shield.
local function shielded_task(owner)
  local task = owner.group and scheduler.current()
  if task and scheduler.is_shielded(task) then
    return task
  end
end

-- A shield outlasts its group, and may wait for the timers that it has set.
local function has_ended(owner, shielded)
  if shielded and scheduler.thread_of(shielded) and scheduler.is_shielded(shielded) then
    return false
  end
  return owner.group and owner.group:has_ended()
end

-- A timer or a deferred call does not run after its owner has ended, or before the predecessors of its group have.
-- Closing a timer would not be enough, because `again` restarts it.
local function schedule(owner, fn, shielded)
  local carried = owner:carry(fn)
  local function fire(...)
    local timer, group = ..., owner.group
    if not owner:admits(timer) or has_ended(owner, shielded) then
      return timer and timer:close()
    elseif not (group and group:must_wait()) then
      return groups.call_back(group, timer, carried, ...)
    elseif timer then
      return timer:postpone(POLL)
    end
    loop.unowned_timer(POLL, function() fire() end)
  end
  return fire
end

local function is_timer(object)
  return getmetatable(object).__name == "lunode.timer"
end

function open_hook.assign(object, callbacks, source)
  local owner = current(source)
  if not owner then
    return callbacks
  elseif object then
    owner:add(object)
  end
  if type(callbacks) == "table" then
    for key, value in next, callbacks do -- only replaces
      if type(value) == "function" then
        callbacks[key] = M.bind_to(owner, value)
      end
    end
    return callbacks
  elseif not callbacks then
    return nil
  elseif source or object and not is_timer(object) then
    return in_group(owner, callbacks)
  elseif object and owner.group and owner.group:has_ended() then
    owner.group:refuse "timer"
  end
  return schedule(owner, callbacks, shielded_task(owner))
end

return M
