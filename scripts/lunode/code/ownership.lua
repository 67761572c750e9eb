-- Decides which version of a script owns a timer, a task or a socket: the one whose handler opens it. That need not be
-- the version that has defined the calling function, because an object in `self.state` keeps its methods, and their
-- modules, through a reload.

local groups = require "lunode.task.group"
local owners = require "lunode.task.owner"
local rpc_handlers = require "lunode.rpc.handlers"
local scheduler = require "lunode.task.scheduler"

local M = {}

M.ENDED = { done = true, failed = true, cancelled = true } -- states of a task
M.REPLACED = "the script is being replaced or stopped"

---The sets of tasks, of the RPC requests that were running at a reload, and of timers that have changed sets.
M.owners = setmetatable({}, { __mode = "k" }) ---@type table<any, lunode.node.resources>

---The set that has made an `rpc.peer`, by the `settings` of its connections. Several peers may have the same methods.
M.peer_owners = setmetatable({}, { __mode = "kv" }) ---@type table<table, lunode.node.resources>

-- The set that has last given a table of methods to an RPC server.
local method_owners = setmetatable({}, { __mode = "kv" }) ---@type table<table, lunode.node.resources>

-- The set whose bound function is running, by task; under false outside of tasks.
local calling = setmetatable({}, { __mode = "k" }) ---@type table<lunode.task|false, lunode.node.resources>

local on_behalf ---@type any  the task or the request that has passed the callback that is running

---The running task, or its request: an RPC server reuses its tasks, so only the request tells when a handler has ended.
---@return any
function M.caller()
  local current = scheduler.current()
  return current and rpc_handlers.context_of(current) or current or on_behalf
end

---The background work that the caller is a part of.
---@param set lunode.node.resources  the caller's
---@return lunode.task.group?  nil in a request
function M.group_of(set)
  local group = groups.current()
  if group and group.is_of_node then
    return group
  end
  return set.is_loading and set.background or nil
end

---Ends the bound function that is running. The watchdog aborts one without its cleanup.
function M.leave()
  calling[scheduler.current() or false] = nil
  groups.leave()
end

local LEAVE = setmetatable({}, { __close = function()
  calling[scheduler.current() or false] = nil
end })

---Calls a function as a handler of a set.
---@param set lunode.node.resources
---@param fn function
---@return any ...
function M.call(set, fn, ...)
  local current = scheduler.current() or false ---@type any
  if calling[current] then
    return fn(...)
  end
  local _ <close> = LEAVE
  calling[current] = set
  return fn(...)
end

---@param set lunode.node.resources
---@param fn any  a value other than a function is returned as it is
---@return any handler  of the set
function M.bind(set, fn)
  return set and type(fn) == "function" and function(...)
    return M.call(set, fn, ...)
  end or fn
end

-- ---------------------------------------------------------------- owners

---@param holder any  from `caller`
---@return any  whether it has not ended, and has not been cancelled outside of a shield
function M.is_running(holder)
  if getmetatable(holder) == scheduler.metatable then
    return not M.ENDED[holder:status()] and (not holder.cancelled or scheduler.is_shielded(holder))
  end
  return holder and holder.worker
end

---How a set stops a timer or a signal handler, which stays while its holder runs.
---@param object { close: function }
function M.release(object)
  object:close()
end

---How a set stops a task, which stays while its holder runs.
---@param one lunode.task
function M.cancel(one)
  one:cancel(M.REPLACED)
end

---The caller, as the owner of what it opens.
---@class lunode.node.owner: lunode.task.owner
---@field set lunode.node.resources
---@field holder any  the task or the request. What its callbacks open lasts as long as it does
local owner_methods = {}
local metatable = { __index = owner_methods, __name = "lunode.node.owner" }

---@param set lunode.node.resources  the caller's
---@return lunode.node.owner
function M.owner(set)
  return setmetatable({ set = set, holder = M.caller(), group = M.group_of(set) }, metatable)
end

-- Newer code that restarts a timer becomes its owner.
local function pass_on(self, timer)
  local set = self.set
  local heir = (set.is_whole or set.is_retired) and set:for_caller()
  if not heir or heir.is_retired or heir == set then
    return
  end
  local function move()
    self.set, self.holder, self.group = heir, M.caller(), self.group and heir.background
    heir:inherit(timer)
  end
  if heir.is_loading and not set.is_retired then -- if the new code fails, the old one still needs it
    return table.insert(heir.on_take_over, move)
  end
  move()
end

---@param object any
function owner_methods:add(object)
  local kind = getmetatable(object).__name
  if kind == "lunode.timer" then
    object:on_again(function(timer) pass_on(self, timer) end)
  end
  local ends_early = kind == "lunode.timer" or kind == "lunode.signal" -- the requests still need the connections
  self.set:add(ends_early and M.release or nil, object)
end

local LEAVE_CALLER = setmetatable({}, { __close = function() on_behalf = nil end })

---@param fn function
---@return function
function owner_methods:carry(fn)
  return function(...)
    local _ <close> = LEAVE_CALLER
    on_behalf = self.holder
    return M.call(self.set, fn, ...)
  end
end

---@param timer lunode.timer?
---@return boolean
function owner_methods:admits(timer)
  local set = self.set
  if set.is_closed then
    return false
  elseif timer and set.is_retired and not M.is_running(self.holder) then
    return false
  end
  return true
end

---As `bind`, for a callback that continues the work of the caller: its request, or its background work.
---@param set lunode.node.resources?
---@param fn any  a value other than a function is returned as it is
---@return any callback
function M.continue(set, fn)
  if not set or type(fn) ~= "function" then
    return fn
  end
  return owners.bind_to(M.owner(set), fn)
end

-- ---------------------------------------------------------------- versions

---Notes that an RPC server calls the code of a set.
---@param set lunode.node.resources
---@param methods table  of that server
function M.serve(set, methods)
  set.served[methods], method_owners[methods] = true, set
end

---The owner of what is opened now. The callbacks of listeners are not bound, because that would slow down each message,
---so a caller belongs to the running version unless it is known to be another's.
---@param set lunode.node.resources  of the version whose modules the caller uses
---@return lunode.node.resources?  nil in the tasks that a service does not track, such as effects
function M.find(set)
  local caller, running = M.caller(), set.versions.running or set
  local known = set.is_loading and set or calling[scheduler.current() or false] or M.owners[caller]
  if known or caller and not (set.is_whole or set.term_of) then
    return known
  end
  local conn = caller and caller.conn -- old code keeps its RPC connections for a while
  if not conn then
    return running
  end
  local owner = M.peer_owners[conn.settings]
  if not owner and not running.served[conn.methods] then
    owner = method_owners[conn.methods]
  end
  return owner or running
end

return M
