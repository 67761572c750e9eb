-- OpenResty's TCP cosocket, on the TCP object of lunode.socket. As in nginx, any failure other than the timeout of a
-- receive closes the connection.
---@diagnostic disable: invisible  -- it extends that object

local flatten = require("lunode.socket_bytes").flatten
local loop = require "lunode.loop"
local luasocket = require "lunode.socket.tcp"
local values = require "lunode.openresty.values"

local M = {}

local DEFAULT_TIMEOUT = 60 -- seconds, also of an idle connection

---@class lunode.openresty.tcp
---@field pools lunode.openresty.pools
---@field lease lunode.openresty.lease?
---@field timeouts table<"connect"|"send"|"receive", number>  seconds
---@field has_timed_out boolean  the latest receive has, so its reply may still arrive
local methods = {}
local metatable = { __index = methods, __name = "lunode.openresty.tcp" }

---@param pools lunode.openresty.pools
---@return lunode.openresty.tcp
function M.new(pools)
  local timeouts = { connect = DEFAULT_TIMEOUT, send = DEFAULT_TIMEOUT, receive = DEFAULT_TIMEOUT }
  return setmetatable({ pools = pools, lease = nil, timeouts = timeouts, has_timed_out = false }, metatable)
end

---@param milliseconds any  0: the default
---@return number
local function seconds_of(milliseconds)
  local number = tonumber(milliseconds or 0)
  if not (number and number >= 0) then
    error("bad timeout value", 3)
  end
  return number > 0 and number / 1000 or DEFAULT_TIMEOUT
end

function methods:settimeouts(connect, send, receive)
  self.timeouts = { connect = seconds_of(connect), send = seconds_of(send), receive = seconds_of(receive) }
end

function methods:settimeout(milliseconds)
  local seconds = seconds_of(milliseconds)
  self.timeouts = { connect = seconds, send = seconds, receive = seconds }
end

---@param self lunode.openresty.tcp
---@return lunode.openresty.lease?  if it has a connection
local function open_lease(self)
  local lease = self.lease
  if lease and not lease.is_closed and lease.socket and lease.socket.link then
    return lease
  end
  return nil
end

---Calls `fn(socket, …)` with the operation's timeout, and ends the lease if the connection is lost.
---@param self lunode.openresty.tcp
---@param operation "connect"|"send"|"receive"
---@param fn function
---@return any result, string? err, string? partial
local function call(self, operation, fn, ...)
  local lease = open_lease(self)
  if not lease then
    return nil, "closed"
  end
  local link = lease.socket.link --[[@as lunode.socket.link]]
  lease.socket:settimeout(self.timeouts[operation])
  local ok, result, err, partial = pcall(fn, lease.socket, ...)
  if not ok then
    if link.failure then
      lease:close()
    end
    error(result, 0)
  end
  if operation == "receive" then
    self.has_timed_out = err == "timeout"
  end
  if result then
    return result
  elseif operation ~= "receive" or err ~= "timeout" then
    lease:close()
  end
  if link.code == "ECONNRESET" and not link.ended then
    err = "connection reset by peer"
  end
  if operation == "receive" then
    return nil, err, partial
  end
  return nil, err
end

-- ---------------------------------------------------------------- connecting

---@param options table
---@param name string
---@param minimum integer
---@return integer?
local function count_option(options, name, minimum)
  local count = options[name] and math.tointeger(options[name])
  if options[name] and not (count and count >= minimum) then
    error(('bad "%s" option value: %s'):format(name, tostring(options[name])), 3)
  end
  return count
end

---@param lease lunode.openresty.lease
---@param host string
---@param port integer?
---@param seconds number
local function establish(lease, host, port, seconds)
  local ok, err = lease:acquire(seconds)
  if not ok or lease.socket then
    return ok, err
  end
  lease.socket = luasocket.new()
  lease.socket.is_cosocket = true
  lease.socket:settimeout(seconds)
  return lease.socket:connect(host:match "^%[(.*)%]$" or host, port --[[@as integer]])
end

function methods:connect(host, port, options)
  if type(host) ~= "string" then
    error(("bad argument #1 to 'connect' (string expected, got %s)"):format(type(host)), 2)
  elseif type(port) == "table" then
    port, options = nil, port
  end
  local number = port and math.tointeger(tonumber(port))
  if port and not (number and number >= 0 and number <= 65535) then
    return nil, "bad port number: " .. tostring(port)
  elseif not port and not host:find "^unix:" then
    return nil, "missing the port number"
  end
  options = options or {}
  local name = options.pool and values.text_of(options.pool) or number and host .. ":" .. number or host
  local size, backlog = count_option(options, "pool_size", 1), count_option(options, "backlog", 0)
  self:close()
  local lease = self.pools:lease(name, size, backlog)
  self.lease, self.has_timed_out = lease, false
  local is_done, ok, err = pcall(establish, lease, host, number, self.timeouts.connect)
  if is_done and ok then
    return 1
  end
  lease:close()
  if not is_done then
    error(ok, 0)
  end
  return nil, err
end

---@param _ any  a session to resume
---@param server_name string?
---@param verifies boolean?  the chain, and the name if there is one
function methods:sslhandshake(_, server_name, verifies)
  local lease = open_lease(self)
  if not lease then
    return nil, "closed"
  end
  local link = lease.socket.link --[[@as lunode.socket.link]]
  local options = { server_name = server_name or "", verify = verifies and true or false }
  if link.conn:tls() and verifies and link.verified_name ~= options.server_name then
    lease:close()
    return nil, "the pooled connection was not verified for this name; give it a pool of its own"
  elseif link.conn:tls() then
    return true
  end
  lease.socket, link.verified_name = luasocket.take(lease.socket), verifies and options.server_name or nil
  local conn, err = call(self, "connect", luasocket.handshake, options)
  return conn and true, err
end

-- ---------------------------------------------------------------- sending and receiving

function methods:send(data)
  return call(self, "send", luasocket.methods.send, flatten(data))
end

function methods:receive(pattern)
  return call(self, "receive", luasocket.methods.receive, pattern)
end

---@param buffer lunode.task.buffer
---@param limit integer
local function take_any(buffer, limit)
  local bytes = buffer:take(math.min(buffer.size, limit))
  return bytes, bytes ~= ""
end

function methods:receiveany(limit)
  limit = math.tointeger(tonumber(limit))
  if not limit or limit < 1 then
    error("bad argument #1 to 'receiveany' (bad max argument)", 2)
  end
  return call(self, "receive", luasocket.read, take_any, limit)
end

---@class lunode.openresty.search
---@field separator string
---@field is_inclusive boolean
---@field limit number  of the current call's result
---@field is_found boolean

---The number of bytes at the end of the buffer that may begin the separator.
---@param buffer lunode.task.buffer
---@param separator string
---@return integer
local function overlap(buffer, separator)
  local last = buffer:last(#separator - 1)
  for length = #last, 1, -1 do
    if last:sub(-length) == separator:sub(1, length) then
      return length
    end
  end
  return 0
end

---@param buffer lunode.task.buffer
---@param search lunode.openresty.search
---@param size integer  bytes of the result so far
local function take_until(buffer, search, size)
  local found = buffer:find(search.separator)
  local available = found or buffer.size - overlap(buffer, search.separator)
  if size + available >= search.limit then
    return buffer:take(search.limit - size), true
  end
  local bytes = buffer:take(available)
  if not found then
    return bytes, false
  end
  search.is_found = true
  local separator = buffer:take(#search.separator)
  return search.is_inclusive and bytes .. separator or bytes, true
end

function methods:receiveuntil(separator, options)
  if separator == "" then
    return nil, "pattern is empty"
  end
  local search = { separator = separator, is_inclusive = options and options.inclusive, limit = 0, is_found = false }
  return function(limit)
    limit = limit and limit > 0 and math.floor(limit) or math.huge
    if search.is_found then -- the end of a part that was read in chunks
      search.is_found = false
      return nil, nil, nil
    end
    search.limit = limit
    local data, err, partial = call(self, "receive", luasocket.read, take_until, search)
    search.is_found = search.is_found and limit < math.huge
    return data, err, partial
  end
end

-- ---------------------------------------------------------------- ending

function methods:getreusedtimes()
  local lease = open_lease(self)
  if not lease then
    return nil, "closed"
  end
  return lease.uses
end

---@param milliseconds number?  for which the connection may be idle; 0: no limit
---@param size integer?
function methods:setkeepalive(milliseconds, size)
  local lease, seconds = open_lease(self), milliseconds ~= 0 and seconds_of(milliseconds)
  size = count_option({ pool_size = size }, "pool_size", 1)
  if not lease then
    return nil, "closed"
  end
  local link = lease.socket.link --[[@as lunode.socket.link]]
  if next(link.waiting) then
    return nil, link.waiting.receive and "socket busy reading" or "socket busy writing"
  elseif link.buffer.size > 0 then
    return nil, "unread data in buffer"
  elseif self.has_timed_out then -- nginx would keep it, and give the late reply to the next caller
    lease:close()
    return nil, "invalid connection"
  elseif link.ended or link.failure then
    lease:close()
  else
    lease:keep(seconds, size)
  end
  return 1
end

function methods:close()
  local was_open = open_lease(self)
  if self.lease then
    self.lease:close()
  end
  if not was_open then
    return nil, "closed"
  end
  return 1
end
metatable.__close = methods.close

-- A task that runs for long may drop many sockets.
function metatable:__gc()
  local lease = self.lease
  if lease and not lease.is_closed then
    loop.defer(function() lease:close() end)
  end
end

M.seconds_of, M.finalize = seconds_of, metatable.__gc

return M
