-- Decides which version of a script owns a timer, a task or a socket: the one whose handler opens it. That need not be
-- the version that has defined the calling function, because an object in `self.state` keeps its methods, and their
-- modules, through a reload.

local origins = require "lunode.node.code.origins"
local rpc_handlers = require "lunode.rpc.handlers"
local scheduler = require "lunode.task.scheduler"

local M = {}

---The sets of tasks, of the RPC requests that were running at a reload, and of timers that have changed sets.
M.owners = setmetatable({}, { __mode = "k" }) ---@type table<any, lunode.node.resources>

---The set that has made an `rpc.peer`, by the `settings` of its connections. Several peers may have the same methods.
M.peer_owners = setmetatable({}, { __mode = "kv" }) ---@type table<table, lunode.node.resources>

-- The set that has last given a table of methods to an RPC server.
local method_owners = setmetatable({}, { __mode = "kv" }) ---@type table<table, lunode.node.resources>

-- The set whose bound function is running, by task; under false outside of tasks.
local calling = setmetatable({}, { __mode = "k" }) ---@type table<lunode.task|false, lunode.node.resources>

---The running task, or its request: an RPC server reuses its tasks, so only the request tells when a handler has ended.
---@return any
function M.caller()
  local current = scheduler.current()
  return current and rpc_handlers.context_of(current) or current or nil
end

---Ends the bound function that is running. The watchdog aborts one without its cleanup.
function M.leave()
  calling[scheduler.current() or false] = nil
end

local LEAVE = setmetatable({}, { __close = M.leave })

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
  fn = origins.pass_on(fn)
  return type(fn) == "function" and function(...)
    return M.call(set, fn, ...)
  end or fn
end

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
