-- Tracks the listeners, connections, timers and tasks that a script opens, so that the node can close them.
-- The script's `require` returns the I/O modules with their opening functions wrapped.
--
-- An object belongs to the set of the task that opens it, and to the set of the code if no task does. What other tasks
-- open, such as effects, is not tracked.
--
-- A set ends in three steps. It is retired: its listeners, timers and background tasks stop. It drains: the handlers
-- that are running finish, with its outgoing connections and with the timers and tasks that they have started. It is
-- closed: whatever its code still starts is stopped at once.

local collections = require "lunode.collections"
local file_io = require "lunode.file_io"
local hash = require "lunode.hash"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local rpc_handlers = require "lunode.rpc.handlers"
local scheduler = require "lunode.task.scheduler"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

M.GRACE = 2 -- seconds that requests in progress get when their set is closed
local WEAK_KEYS, WEAK_VALUES = { __mode = "k" }, { __mode = "v" }
local ENDED = { done = true, failed = true, cancelled = true }
local MIN_PRUNED = 64
local POLL = 0.01 -- seconds
local MAX_NOTED = 256 -- files
local MAX_FILE = 16 << 20 -- bytes, as in lunode.file

---@class lunode.node.resource
---@field object any  a weak reference: the loop holds an object while it is active
---@field stop? fun(object: any, seconds: number?)  ends it before the grace period
---@field holder any  the RPC request or the task that has opened it

---@class lunode.node.resources
---@field name string?  of the service, once its code is loaded
---@field is_loading boolean  the top level of the script is running
---@field opened lunode.node.resource[]
---@field tasks lunode.task[]  some of them may have ended
---@field prune_at integer
---@field compact_at integer
---@field taken (lunode.node.top_listener|lunode.node.listener)[]  of other code, closed to free their addresses
---@field files table<string, integer|false>  hashes of the files that the code has read outside of handlers, by path
---@field file_count integer
---@field handlers table<lunode.task, true>  the tasks that answer requests
---@field served table<table, true>  the method tables of the RPC servers that call its code
---@field deadline number  when the handlers of a draining set are cancelled
---@field is_whole boolean?  it also has what other tasks open with its `require`, and only the tasks that it spawns
---  while loading are cancelled without a grace period; for custom nodes, whose requests run in tasks of their own
---@field listeners table<string, lunode.node.listener>  by address; not those on port 0 or at the top level
---@field predecessors lunode.node.resources[]  sets whose listening sockets it takes over
---@field is_rehearsal boolean  it is closed before the loop runs again, so it must not take or connect to anything
---@field is_retired boolean
---@field is_closed boolean
---@field is_displaced boolean  other code has taken one of its top-level listeners
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.resources" }

---@class lunode.node.listener
---@field address string
---@field object any
---@field stop fun(object: any)
---@field heir lunode.node.listener?  has its socket
---@field open? fun()  listens again after `stop`
---@field inherit? fun()  of the heir to a UDP socket: starts to receive its datagrams

---@class lunode.node.top_listener
---@field set lunode.node.resources
---@field object any
---@field stop fun(object: any)
---@field open fun(): any, string?, string?

local owners = setmetatable({}, WEAK_KEYS) ---@type table<lunode.task, lunode.node.resources>
local top_listeners = {} ---@type table<string, lunode.node.top_listener>  by address
local in_use = {} ---@type lunode.node.resources[]  the sets of code that has opened something
local used = setmetatable({}, WEAK_KEYS) ---@type table<table, lunode.node.resources[]>  by member
local receivers = setmetatable({}, WEAK_KEYS) ---@type table<lunode.udp_socket, function>
local streams = setmetatable({}, WEAK_KEYS) ---@type table<lunode.task, any>  of the tasks of `task.listen`
local in_timer ---@type lunode.node.resources?  the set whose timer is calling back

---@return lunode.node.resources
function M.new()
  return setmetatable({
    name = nil, is_loading = false, opened = {}, compact_at = MIN_PRUNED, tasks = {}, prune_at = MIN_PRUNED,
    taken = {}, files = {}, file_count = 0, is_displaced = false, listeners = {}, predecessors = {}, served = {},
    handlers = setmetatable({}, WEAK_KEYS), deadline = math.huge, is_rehearsal = false, is_retired = false,
    is_closed = false,
  }, metatable)
end

local function close(object)
  object:close()
end

-- As `close`, but what is stopped with this function or with `cancel` stays while its holder runs.
local function release(object)
  object:close()
end

local function cancel(one)
  one:cancel "the script is being replaced or stopped"
end

-- An RPC server reuses its tasks, so only the request tells when a handler has ended.
local function caller()
  local current = task.current()
  return current and rpc_handlers.context_of(current) or current
end

local function is_running(holder)
  if getmetatable(holder) == scheduler.metatable then
    return not (holder.cancelled or ENDED[holder:status()])
  end
  return holder and holder.worker
end

local function add(self, stop, object, ...)
  local holder = caller()
  if self.is_closed and object and stop then
    stop(object)
  end
  if #self.opened >= self.compact_at then
    local kept = {}
    for _, resource in ipairs(self.opened) do
      kept[#kept + 1] = resource.object and resource or nil
    end
    self.opened, self.compact_at = kept, math.max(MIN_PRUNED, 2 * #kept)
  end
  self.opened[#self.opened + 1] = object and setmetatable({
    object = object, stop = stop, holder = holder ~= object and holder or nil,
  }, WEAK_VALUES) or nil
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

local function adopt(self, one, stop)
  if owners[one] ~= self then
    if #self.tasks >= self.prune_at then
      self:running()
    end
    owners[one], self.tasks[#self.tasks + 1] = self, one
    add(self, stop or self.is_closed and cancel or nil, one)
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

local function drain(server, seconds)
  server:close(seconds or M.GRACE)
end

local function stop_listening(server)
  server:stop_listening()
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

local function stop_all(self, kept, seconds)
  self.is_retired = true
  for _, resource in ipairs(self.opened) do
    local object, stop = resource.object, resource.stop
    if kept[object] == "moved" then
      resource.object = nil
    elseif object and stop and not (kept[object] or (stop == release or stop == cancel) and is_running(resource.holder))
    then
      stop(object, seconds)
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
    if listener.heir and not listener.heir.inherit then
      socket_of(listener):take(socket_of(listener.heir))
    end
    listener.heir = nil
  end
end

-- Returns a function that tells whether a handler of the set is running. RPC requests that start later do not count,
-- because they may belong to a successor.
local function watch_handlers(self)
  local requests = {}
  for one in next, scheduler.live do -- the order does not show
    local ctx = rpc_handlers.context_of(one)
    requests[#requests + 1] = ctx and self.served[ctx.conn.methods] and ctx or nil
  end
  return function()
    while requests[1] and not is_running(requests[#requests]) do
      requests[#requests] = nil
    end
    for _, one in ipairs(requests[1] and {} or self:running()) do
      if self.handlers[one] and is_running(one) then
        return true
      end
    end
    return requests[1] ~= nil
  end
end

local function cancel_tasks(self, spares_handlers)
  for _, resource in ipairs(self.opened) do
    local one = resource.object
    if owners[one] == self and not (spares_handlers and (self.handlers[one] or is_running(resource.holder))) then
      cancel(one)
    end
  end
end

local function finish(self, has_handlers, last)
  local grace = loop.now() + M.GRACE
  while has_handlers() and loop.now() < self.deadline do
    task.sleep(POLL)
    if loop.now() >= grace and loop.now() < self.deadline then
      cancel_tasks(self, true)
      grace = loop.now() + M.GRACE
    end
  end
  task.with_deadline(math.min(grace, self.deadline), wait_for_tasks, self)
  if last then
    cancel_tasks(self)
    last()
    task.with_timeout(M.GRACE, wait_for_tasks, self)
  end
  self.is_closed = true
  close_all(self)
  task.spawn(function() -- a cancelled task may open more while it cleans up
    wait_for_tasks(self)
    close_all(self)
  end)
end

---Retires the set and frees its addresses now, lets it drain, and closes it.
---@param seconds? number  for its handlers (default: GRACE)
---@param last? fun()  runs in a task after the set has drained
---@return lunode.task  ends when all is closed
function methods:close(seconds, last)
  seconds = seconds or M.GRACE
  for address, listener in pairs(top_listeners) do -- only removes
    top_listeners[address] = listener.set ~= self and listener or nil
  end
  local kept = {}
  for _, listener in each_listener(self) do
    local heir = listener.heir
    if heir and heir.inherit then
      kept[listener.object] = "moved"
      heir.inherit()
    elseif heir and heir.stop == drain and listener.stop == drain then
      for _, one in ipairs(listener.object:hand_over(heir.object, M.GRACE)) do
        owners[one] = nil
      end
    end
  end
  self.listeners, self.predecessors, self.deadline = {}, {}, loop.now() + seconds
  stop_all(self, kept, seconds)
  self.is_closed = self.is_closed or self.is_rehearsal
  return task.spawn(finish, self, watch_handlers(self), last)
end

---Runs a script's `stop` hook as a task of the set, and waits for it for the grace period. It logs the hook's errors.
---@param hook function
---@param argument any
function methods:run_stop(hook, argument)
  local one = self:spawn(hook, argument)
  if not pcall(one.join, one, M.GRACE) then
    logger.traceback("stop failed: " .. scheduler.failure_text(one))
  elseif is_running(one) then
    logger.warn("stop did not return within %d seconds, and was cancelled", M.GRACE)
    cancel(one)
  end
end

---Closes the sets of a service's code that no member uses any more. A process may have several members.
---@param name string
---@param user? table  the member that calls; from now on it uses only the next two sets
---@param running? lunode.node.resources
---@param upcoming? lunode.node.resources
function M.close_unused(name, user, running, upcoming)
  if user then
    used[user] = { running, upcoming }
  end
  for i = #in_use, 1, -1 do
    local set, is_used = in_use[i], false
    for _, sets in next, used do -- the order does not show
      is_used = is_used or name ~= "" and (sets[1] == set or sets[2] == set)
    end
    if set.name == name and not is_used then
      table.remove(in_use, i):close()
    end
  end
end

-- ---------------------------------------------------------------- loading

---The code will not run: closes what it has opened, and gives back the listeners that it has taken.
function methods:discard()
  local taken = self.taken
  self.name, self.taken, self.is_retired, self.is_closed = "", {}, true, true
  for _, set in ipairs(self.predecessors) do
    set:reclaim()
  end
  if self.is_whole and self.opened[1] then
    self:close()
  end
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
  logger.warn("the script listens on %s at its top level, so each version takes the address as soon as it is read; "
    .. "open the listener in `serve = function(node) … end` instead", address)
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
  if self.is_rehearsal or before.address == listener.address and not before.address:find "^udp " then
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
    self.taken[#self.taken + 1] = before
    return open()
  end
  return object, err, code
end

local function listen(self, address, stop, open)
  local is_fixed = not address:find ":0$"
  if self.is_loading and is_fixed and not (self.is_whole or self.is_rehearsal) then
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
    logger.warn("the script cannot listen on %s: %s", address, err)
  elseif is_fixed then
    listener.object, self.listeners[address] = object, listener
    function listener.open()
      listener.object = add(self, stop, open())
      self.listeners[address] = listener.object and listener
    end
  end
  return add(self, stop, object, err, code)
end

local function digest(text)
  return text and hash.of(0, text) or false
end

local function note_file(self, path, text)
  self.file_count = self.file_count + (self.files[path] == nil and 1 or 0)
  if self.files[path] ~= nil or self.is_loading or self.file_count <= MAX_NOTED then
    self.files[path] = digest(text)
  end
end

---Whether a file that the code has read outside of its handlers is different now.
---@return boolean
function methods:has_stale_files()
  for path, noted in next, self.files do -- the result does not depend on the order
    if digest((file_io.read_now(path, MAX_FILE))) ~= noted then
      return true
    end
  end
  return false
end

local function note_certificates(self, options)
  local tls = not self.is_whole and type(options) == "table" and options.tls
  if type(tls) ~= "table" then
    return
  end
  for _, name in ipairs { "cert", "key", "ca" } do
    if type(tls[name]) == "string" then
      note_file(self, tls[name], (file_io.read_now(tls[name], MAX_FILE)))
    end
  end
end

local function listen_on_address(self, stop, fn, address, first, second)
  note_certificates(self, second)
  return listen(self, tostring(address), stop, function(is_spare)
    return fn(is_spare and (address:find "^unix:" and "127.0.0.1:0" or address:gsub("%d+$", "0")) or address, first,
      second)
  end)
end

local function listen_on_port(self, prefix, fn, host, port, first, second)
  note_certificates(self, first)
  local is_unix = tostring(host):find "^unix:"
  return listen(self, is_unix and host or ("%s%s:%s"):format(prefix, host, port), close, function(is_spare)
    return fn(is_spare and is_unix and "127.0.0.1" or host, is_spare and 0 or port, first, second)
  end)
end

local function receive(socket, ...)
  return receivers[socket](socket, ...)
end

-- A UDP port cannot have two sockets, so a successor gets the same one, and its datagrams once it has taken over.
local function bind(self, fn, host, port, options)
  local on_message = self.is_whole and type(options) == "table" and options.on_message
  if type(on_message) ~= "function" then
    return listen_on_port(self, "udp ", fn, host, port, options)
  end
  local address = ("udp %s:%s"):format(host, port)
  local before = predecessor_on(self, address)
  if before and before.address == address and receivers[before.object] and before.object:sock() then
    before.heir = { address = address, object = before.object, stop = close, inherit = function()
      receivers[add(self, close, before.object)] = on_message
    end }
    self.listeners[address] = before.heir
    return before.object
  end
  options = collections.merge({}, options)
  options.on_message = receive
  return listen_on_port(self, "udp ", function(...)
    local socket, err, code = fn(...)
    if socket then
      receivers[socket] = on_message
    end
    return socket, err, code
  end, host, port, options)
end

-- ---------------------------------------------------------------- the wrapped functions

local function in_set(self, handler, stop)
  return type(handler) == "function" and function(...)
    self.handlers[adopt(self, task.current(), stop)] = true
    return handler(...)
  end or handler
end

-- A connection that waits for input is idle, and ends at once. Any other may be answering a request.
local function cancel_idle(one)
  return streams[one].reader == one and cancel(one)
end

local function with_grace(self, handler)
  return type(handler) == "function" and function(stream)
    streams[task.current()] = stream
    adopt(self, task.current(), cancel_idle)
    return handler(stream)
  end or handler
end

-- A rehearsal ends before anything has an effect outside of the process.
local function outside(self, fn, ...)
  if self.is_rehearsal and not self.is_loading then
    scheduler.check_wait()
  end
  return fn(...)
end

local function client(self, fn, ...)
  return add(self, nil, outside(self, fn, ...))
end

local function callback(self, fn, ...)
  return add(self, release, fn(...))
end

local LEAVE_TIMER = setmetatable({}, { __close = function()
  in_timer = nil
end })

-- Closing a timer is not enough, because `again` restarts it, and because its callback may set the next one.
local function timer(self, fn, delay, on_time, ...)
  local holder = caller()
  return callback(self, fn, delay, type(on_time) == "function" and function(object)
    if self.is_closed or self.is_retired and not is_running(holder) then
      return object:close()
    end
    local _ <close> = LEAVE_TIMER
    in_timer = self
    on_time(object)
  end or on_time, ...)
end

local function defer(self, fn, deferred)
  return fn(type(deferred) == "function" and function()
    return not self.is_closed and deferred()
  end or deferred)
end

-- A script cannot wait while it loads, or in a rehearsal.
local function read_file(self, fn, path, options)
  local text, err, code
  if type(path) ~= "string" or options and options.callback then
    return outside(self, fn, path, options)
  elseif self.is_loading or self.is_rehearsal then
    text, err, code = file_io.read_now(path, options and options.max or MAX_FILE)
  else
    text, err, code = fn(path, options)
  end
  if self.is_loading or not (self.is_whole or self.handlers[task.current()]) then
    note_file(self, path, text)
  end
  return text, err, code
end

local WRAPPERS = {
  ["lunode.file"] = { read = read_file, write = outside },
  ["lunode.process"] = { run = outside, start = outside },
  ["lunode.etcd"] = { connect = client },
  ["lunode.loop"] = { timer = timer, defer = defer, before_sleep = callback, signal = callback },
  ["lunode.redis"] = { connect = client },
  ["lunode.service"] = { connect = client, shards = client },
  ["lunode.socket"] = { tcp = client },
  ["lunode.tcp_client"] = {
    connect = function(self, fn, host, port, options)
      if self.is_closed then -- without its callbacks, because `on_close` would connect again
        return add(self, close, fn(host, port, {}))
      end
      return add(self, not self.is_whole and release or nil, outside(self, fn, host, port, options))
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
    serve = function(self, fn, address, served, options)
      self.served[served or self] = true
      return listen_on_address(self, stop_listening, fn, address, served, options)
    end,
  },
  ["lunode.task"] = {
    connect = client,
    handler = function(self, fn, handler)
      return fn(in_set(self, handler))
    end,
    spawn = function(self, fn, ...)
      return adopt(self, fn(...), (self.is_loading or not self.is_whole) and cancel or nil)
    end,
    listen = function(self, fn, host, port, options, handler)
      return listen_on_port(self, "", fn, host, port, options, self.is_whole and with_grace(self, handler)
        or in_set(self, handler, cancel))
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
  ["lunode.udp"] = { bind = bind },
}

local function set_of_caller(self)
  local current = not self.is_loading and task.current()
  if self.is_whole then
    return self
  elseif current then
    return owners[current]
  elseif in_timer and not self.is_loading then
    return in_timer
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
