-- Tracks the listeners, connections, timers and tasks that a script opens, so that the node can close them.
-- The script's `require` returns the I/O modules with their opening functions wrapped.
--
-- An object belongs to the set of the task that opens it, and to the set of the code if no task does. What other tasks
-- open, such as effects, is not tracked.

local collections = require "lunode.collections"
local file_io = require "lunode.file_io"
local logger = require "lunode.logger"
local scheduler = require "lunode.task.scheduler"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

M.GRACE = 2 -- seconds that requests in progress get when their set is closed
local WEAK_KEYS, WEAK_VALUES = { __mode = "k" }, { __mode = "v" }
local ENDED = { done = true, failed = true, cancelled = true }
local MIN_PRUNED = 64
local MAX_FILE = 16 << 20 -- bytes, as in lunode.file

---@class lunode.node.resource
---@field object any  a weak reference: the loop holds an object while it is active
---@field stop? fun(object: any)  ends it before the grace period

---@class lunode.node.resources
---@field name string?  of the service, once its code is loaded
---@field is_loading boolean  the top level of the script is running
---@field opened lunode.node.resource[]
---@field tasks lunode.task[]  some of them may have ended
---@field prune_at integer
---@field compact_at integer
---@field taken lunode.node.top_listener[]  of other code, closed to free their addresses
---@field files table<string, string|false>  what the script has read while it loaded, by path
---@field is_whole boolean?  it also has what other tasks open with its `require`, and only the tasks that it spawns
---  while loading are cancelled without a grace period; for custom nodes, whose requests run in tasks of their own
---@field listeners table<string, lunode.node.listener>  by address; not those on port 0 or at the top level
---@field predecessors lunode.node.resources[]  sets whose listening sockets it takes over
---@field is_rehearsal boolean  it is closed before the loop runs again, so it must not take or connect to anything
---@field is_discarded boolean
---@field is_displaced boolean  other code has taken one of its top-level listeners
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.resources" }

---@class lunode.node.listener
---@field address string
---@field object any
---@field stop fun(object: any)
---@field heir lunode.node.listener?  has its socket

---@class lunode.node.top_listener
---@field set lunode.node.resources
---@field object any
---@field stop fun(object: any)
---@field open fun(): any, string?, string?

local owners = setmetatable({}, WEAK_KEYS) ---@type table<lunode.task, lunode.node.resources>
local top_listeners = {} ---@type table<string, lunode.node.top_listener>  by address
local in_use = {} ---@type lunode.node.resources[]  the sets of code that has opened something

---@return lunode.node.resources
function M.new()
  return setmetatable({
    name = nil, is_loading = false, opened = {}, compact_at = MIN_PRUNED, tasks = {}, prune_at = MIN_PRUNED,
    taken = {}, files = {}, is_discarded = false, is_displaced = false, listeners = {}, predecessors = {},
    is_rehearsal = false,
  }, metatable)
end

local function close(object)
  object:close()
end

local function add(self, stop, object, ...)
  if #self.opened >= self.compact_at then
    local kept = {}
    for _, resource in ipairs(self.opened) do
      kept[#kept + 1] = resource.object and resource or nil
    end
    self.opened, self.compact_at = kept, math.max(MIN_PRUNED, 2 * #kept)
  end
  self.opened[#self.opened + 1] = object and setmetatable({ object = object, stop = stop }, WEAK_VALUES) or nil
  return object, ...
end

---The tasks that have not ended.
---@return lunode.task[]
function methods:running()
  local list = {}
  for _, one in ipairs(self.tasks) do
    list[#list + 1] = owners[one] == self and not ENDED[one:status()] and one or nil
  end
  self.tasks, self.prune_at = list, math.max(MIN_PRUNED, 2 * #list)
  return list
end

local function cancel(one)
  one:cancel "the service's code is being replaced or stopped"
end

local function adopt(self, one, stop)
  if owners[one] ~= self then
    if #self.tasks >= self.prune_at then
      self:running()
    end
    owners[one], self.tasks[#self.tasks + 1] = self, one
    add(self, stop, one)
  end
  return one
end

---Starts a task that belongs to the set.
---@param fn function
---@param ... any
---@return lunode.task
function methods:spawn(fn, ...)
  return adopt(self, task.spawn(fn, ...), cancel)
end

---Calls a function now, as a task of the set. It must not wait.
---@param fn function
function methods:run_now(fn)
  scheduler.resume(adopt(self, scheduler.host(fn)))
end

-- ---------------------------------------------------------------- closing

local function close_all(self)
  local opened = self.opened
  self.opened = {}
  for _, resource in ipairs(opened) do
    local object = resource.object
    if owners[object] == self then
      cancel(object)
    elseif object and getmetatable(object) ~= scheduler.metatable then
      -- A connection is aborted, because a peer that does not read would keep it open.
      local finish = type(object) == "userdata" and (object --[[@as any]]).abort or object.close
      finish(object)
    end
  end
end

local function wait_for_tasks(self)
  local list = self:running()
  while list[1] do
    for _, one in ipairs(list) do
      local ok, err = pcall(one.join, one)
      if not ok and one:status() ~= "failed" then
        error(err, 0) -- the grace period is over
      elseif not ok then
        logger.traceback(tostring(err))
      end
    end
    list = self:running()
  end
end

local function drain(server)
  server:close(M.GRACE)
end

local function socket_of(listener)
  return type(listener.object) == "table" and listener.object.listener or listener.object
end

local function each_listener(self)
  local list = {}
  for i, address in ipairs(sorted.keys(self.listeners)) do
    list[i] = self.listeners[address]
  end
  return ipairs(list)
end

local function stop_all(self, kept)
  for _, resource in ipairs(self.opened) do
    local object = resource.object
    if object and resource.stop and not kept[object] then
      resource.stop(object)
    end
  end
end

---Stops what `close` stops at once, except for the TCP listeners, which serve until a successor takes their sockets.
function methods:retire()
  local kept = {}
  for _, listener in each_listener(self) do
    kept[listener.object] = not listener.address:find "^udp "
    self.listeners[listener.address] = kept[listener.object] and listener or nil
  end
  stop_all(self, kept)
end

---Whether a successor has taken all of its listening sockets.
---@return boolean
function methods:is_replaced()
  for _, listener in each_listener(self) do
    if not listener.heir then
      return false
    end
  end
  return true
end

---Takes its listening sockets back from a successor that has failed.
function methods:reclaim()
  for _, listener in each_listener(self) do
    if listener.heir then
      socket_of(listener):take(socket_of(listener.heir))
      listener.heir = nil
    end
  end
end

---Frees the addresses, stops the timers and cancels the tasks now. HTTP requests get the grace period to finish, and
---outgoing connections stay open for them.
---@return lunode.task  ends when all is closed
function methods:close()
  for address, listener in pairs(top_listeners) do -- only removes
    top_listeners[address] = listener.set ~= self and listener or nil
  end
  for _, listener in each_listener(self) do
    local heir = listener.heir
    if heir and heir.stop == drain and listener.stop == drain then
      for _, one in ipairs(listener.object:hand_over(heir.object, M.GRACE)) do
        owners[one] = nil
      end
    end
  end
  self.listeners, self.predecessors = {}, {}
  stop_all(self, {})
  return task.spawn(function()
    task.with_timeout(M.GRACE, wait_for_tasks, self)
    close_all(self)
    task.spawn(function() -- a cancelled task may open more while it cleans up
      wait_for_tasks(self)
      close_all(self)
    end)
  end)
end

---Closes the sets of a service's code, except for those given.
---@param name string
---@param running? lunode.node.resources
---@param upcoming? lunode.node.resources
function M.close_unused(name, running, upcoming)
  for i = #in_use, 1, -1 do
    local set = in_use[i]
    if set.name == name and set ~= running and set ~= upcoming then
      table.remove(in_use, i):close()
    end
  end
end

-- ---------------------------------------------------------------- loading

---The code will not run: closes what it has opened, and reopens the listeners that it has displaced.
function methods:discard()
  local taken = self.taken
  self.name, self.taken, self.is_discarded = "", {}, true
  M.close_unused ""
  for _, listener in ipairs(taken) do
    listener.open()
  end
end

---The top level of the script has ended.
---@param name string?  of its service; nil: it has failed
function methods:was_loaded(name)
  self.name, self.is_loading = name, false
  if not name then
    self:discard()
  end
end

-- Several versions of a script are loaded side by side: that of the file, and those in the log. If they listen at their
-- top level, the one that was loaded last gets the address.
local function listen_at_top(self, address, stop, open)
  local before = top_listeners[address]
  if before and before.set ~= self then
    before.stop(before.object)
    self.taken[#self.taken + 1], before.set.taken, before.set.is_displaced = before, {}, true
  end
  local listener = { set = self, stop = stop }
  function listener.open()
    local object, err, code = add(self, stop, open())
    listener.object, top_listeners[address] = object, object and listener or top_listeners[address]
    return object, err, code
  end
  if not self.is_whole then
    logger.warn("the script listens on %s at its top level, so each version takes the address as soon as it is read; "
      .. "open the listener in `serve = function(node) … end` instead", address)
  end
  return listener.open()
end

local function is_same_port(one, other)
  local port = one:match ":%d+$"
  return port and port == other:match ":%d+$" and one:match "^udp " == other:match "^udp "
end

-- The listener of a predecessor that has the address, or else one that has its port.
local function predecessor_on(self, address)
  local found
  for _, set in ipairs(self.predecessors) do
    for _, listener in each_listener(set) do
      if not listener.heir and (listener.address == address or not found and is_same_port(listener.address, address))
      then
        found = listener
      end
    end
  end
  return found or self.is_rehearsal and top_listeners[address] or nil
end

-- `open(true)` listens on a free port instead. A new listener starts there, and then takes its predecessor's socket.
local function open_after(self, before, listener, open)
  if self.is_rehearsal or before.address == listener.address then
    local object, err, code = open(true)
    listener.object = object
    if not object or self.is_rehearsal then
      return object, err, code
    elseif socket_of(listener):take(socket_of(before)) then
      before.heir = listener
      return object
    end
    listener.stop(object) -- the old code has closed its listener
  end
  local object, err, code = open()
  if code == "EADDRINUSE" then -- as when 127.0.0.1 becomes 0.0.0.0
    before.stop(before.object)
    return open()
  end
  return object, err, code
end

local function listen(self, address, stop, open)
  local is_fixed = not address:find ":0$"
  if self.is_loading and is_fixed then
    return listen_at_top(self, address, stop, open)
  end
  local listener, before = { address = address, stop = stop }, is_fixed and predecessor_on(self, address)
  local object, err, code
  if before then
    object, err, code = open_after(self, before, listener, open)
  else
    object, err, code = open()
  end
  if not object then
    logger.warn("the service cannot listen on %s: %s", address, err)
  elseif is_fixed then
    listener.object, self.listeners[address] = object, listener
  end
  return add(self, stop, object, err, code)
end

local function listen_on_address(self, stop, fn, address, first, second)
  return listen(self, tostring(address), stop, function(is_spare)
    return fn(is_spare and (address:find "^unix:" and "127.0.0.1:0" or address:gsub("%d+$", "0")) or address, first,
      second)
  end)
end

local function listen_on_port(self, prefix, fn, host, port, first, second)
  local is_unix = tostring(host):find "^unix:"
  return listen(self, is_unix and host or ("%s%s:%s"):format(prefix, host, port), close, function(is_spare)
    return fn(is_spare and is_unix and "127.0.0.1" or host, is_spare and 0 or port, first, second)
  end)
end

-- ---------------------------------------------------------------- the wrapped functions

local function in_set(self, handler, stop)
  return type(handler) == "function" and function(...)
    adopt(self, task.current(), stop)
    return handler(...)
  end or handler
end

-- A rehearsal ends before anything has an effect outside of the process.
local function outside(self, fn, ...)
  if self.is_rehearsal then
    scheduler.check_wait()
  end
  return fn(...)
end

local function client(self, fn, ...)
  return add(self, nil, outside(self, fn, ...))
end

local function callback(self, fn, ...)
  return add(self, close, fn(...))
end

-- A script cannot wait while it loads, or in a rehearsal.
local function read_file(self, fn, path, options)
  if not (self.is_loading or self.is_rehearsal) or type(path) ~= "string" or options and options.callback then
    return outside(self, fn, path, options)
  end
  local text, err, code = file_io.read_now(path, options and options.max or MAX_FILE)
  self.files[path] = text or false
  return text, err, code
end

local WRAPPERS = {
  ["lunode.file"] = { read = read_file, write = outside },
  ["lunode.process"] = { run = outside, start = outside },
  ["lunode.etcd"] = { connect = client },
  ["lunode.loop"] = { timer = callback, before_sleep = callback, signal = callback },
  ["lunode.redis"] = { connect = client },
  ["lunode.service"] = { connect = client, shards = client },
  ["lunode.socket"] = { tcp = client },
  ["lunode.tcp_client"] = {
    connect = function(self, fn, ...)
      return add(self, close, outside(self, fn, ...))
    end,
  },
  ["socket.core"] = { tcp = client, connect = client }, -- as lunode.socket installs them
  ssl = { wrap = client },
  ["lunode.http"] = {
    websocket = client,
    client = function(self, fn, ...) -- it connects at its first request
      return add(self, nil, fn(...))
    end,
    listen = function(self, fn, address, routes, options)
      if type(routes) == "table" then
        routes = collections.merge({}, routes)
        for route, handler in pairs(routes) do -- replaces each
          routes[route] = in_set(self, handler)
        end
      end
      return listen_on_address(self, drain, fn, address, routes, options)
    end,
  },
  ["lunode.rpc"] = {
    peer = client,
    serve = function(self, fn, address, ...)
      return listen_on_address(self, close, fn, address, ...)
    end,
  },
  ["lunode.task"] = {
    connect = client,
    spawn = function(self, fn, ...)
      return adopt(self, fn(...), (self.is_loading or not self.is_whole) and cancel or nil)
    end,
    listen = function(self, fn, host, port, options, handler)
      return listen_on_port(self, "", fn, host, port, options, in_set(self, handler, cancel))
    end,
  },
  ["lunode.tcp_server"] = {
    listen = function(self, fn, host, port, options)
      if type(options) == "table" then
        local on_connect = options.on_connect
        options = collections.merge({}, options)
        function options.on_connect(conn)
          add(self, close, conn)
          return on_connect and on_connect(conn)
        end
      end
      return listen_on_port(self, "", fn, host, port, options)
    end,
  },
  ["lunode.udp"] = {
    bind = function(self, fn, host, port, options)
      return listen_on_port(self, "udp ", fn, host, port, options)
    end,
  },
}

local function set_of_caller(self)
  local current = not (self.is_loading or self.is_whole) and task.current()
  if current then
    return owners[current]
  end
  for _, set in ipairs(in_use) do
    if set == self then
      return self
    end
  end
  in_use[#in_use + 1] = self
  return self
end

---One of lunode's modules, as the code of this set gets it.
---@param name string
---@return any
function methods:require(name)
  local wrappers = WRAPPERS[name]
  if not wrappers then
    return require(name)
  end
  local module, own = require(name), {}
  for field, wrapper in pairs(wrappers) do -- into another table: the order does not show
    own[field] = function(...)
      local set = set_of_caller(self)
      if set then
        return wrapper(set, module[field], ...)
      end
      return module[field](...)
    end
  end
  return setmetatable(own, { __index = module, __newindex = module })
end

return M
