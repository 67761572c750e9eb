-- OpenResty's TCP cosocket, on the TCP object of lunode.socket. As in nginx, a failed send ends only the sending side,
-- and a failed receive only the receiving side, unless it is a timeout.
---@diagnostic disable: invisible  -- it extends that object

local loop = require "lunode.loop"
local luasocket = require "lunode.socket.tcp"
local scheduler = require "lunode.task.scheduler"
local socket_bytes = require "lunode.socket_bytes"
local values = require "lunode.openresty.values"

local M = {}

local flatten, match = socket_bytes.flatten, socket_bytes.match

local DEFAULT_TIMEOUT = 60 -- seconds, also of an idle connection
local NO_OPTIONS = {}
local BUSY = { connect = "socket busy connecting", receive = "socket busy reading", send = "socket busy writing" }

---@class lunode.openresty.tcp
---@field pools lunode.openresty.pools
---@field lease lunode.openresty.lease|false  the latest one
---@field input lunode.socket.buffer|false  the connection's buffer while the latest receive has succeeded, so that the
---  next one may take its result without any other check
---@field connect_timeout number  seconds
---@field send_timeout number
---@field receive_timeout number
---@field has_timed_out boolean  the latest receive has, so its reply may still arrive
---@field failed "send"|"receive"|false  the side of the connection that has ended
local methods = {}
local metatable = { __index = methods, __name = "lunode.openresty.tcp" }

---@param pools lunode.openresty.pools
---@return lunode.openresty.tcp
function M.new(pools)
  return setmetatable({
    pools = pools, lease = false, input = false, has_timed_out = false, failed = false,
    connect_timeout = DEFAULT_TIMEOUT, send_timeout = DEFAULT_TIMEOUT, receive_timeout = DEFAULT_TIMEOUT,
  }, metatable)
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
  self.connect_timeout = seconds_of(connect)
  self.send_timeout = seconds_of(send)
  self.receive_timeout = seconds_of(receive)
end

function methods:settimeout(milliseconds)
  local seconds = seconds_of(milliseconds)
  self.connect_timeout, self.send_timeout, self.receive_timeout = seconds, seconds, seconds
end

---@param self lunode.openresty.tcp
---@return lunode.socket.tcp?  if it has a connection
local function open_socket(self)
  local lease = self.lease
  local socket = lease and not lease.is_closed and lease.socket
  return socket and socket.link and socket or nil
end

---@param self lunode.openresty.tcp
---@param operation "send"|"receive"
---@return lunode.socket.tcp? socket  nil if that operation cannot start
---@return string? err
local function socket_for(self, operation)
  local socket = open_socket(self)
  if not socket or self.failed == operation then
    return nil, "closed"
  end
  local link = socket.link --[[@as lunode.socket.link]]
  if link.waiting.connect then
    return nil, BUSY.connect
  elseif not link.waiting[operation] then
    return socket
  elseif operation == "receive" and link.senders[scheduler.current()] then -- its reply would go to the next caller
    self:close()
  end
  return nil, BUSY[operation]
end

---Ends one side of the connection, and returns the cause in nginx's words.
---@param self lunode.openresty.tcp
---@param link lunode.socket.link
---@param operation "send"|"receive"
---@param err string  in LuaSocket's words
---@return string
local function end_side(self, link, operation, err)
  local lease, is_first = self.lease --[[@as lunode.openresty.lease]], not self.failed
  local is_lost = link.code == "ECONNRESET" or link.code == "EPIPE"
  if is_first and (is_lost or link.ended or not link.failure) then
    self.failed = operation
    lease:leave_pool()
  else
    lease:close()
  end
  if link.code == "ECONNRESET" and is_first and not link.ended then -- the kernel reports a reset once
    return "connection reset by peer"
  elseif is_lost and operation == "send" then
    return "broken pipe"
  end
  return err
end

---Calls `fn(socket, …)`, and ends the lease if an interrupt has aborted the connection.
---@param self lunode.openresty.tcp
---@param socket lunode.socket.tcp
---@param seconds number  its timeout
---@param fn function
---@return any result, string? err, string? partial
local function call(self, socket, seconds, fn, first, second)
  local lease, link = self.lease, socket.link
  socket.timeouts.b = seconds
  local ok, result, err, partial = pcall(fn, socket, first, second)
  if ok then
    return result, err, partial
  elseif link.failure and not link.code then
    lease:close()
  end
  error(result, 0)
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
  options = options or NO_OPTIONS
  local name = options.pool and values.text_of(options.pool) or number and host .. ":" .. number or host
  local size, backlog = count_option(options, "pool_size", 1), count_option(options, "backlog", 0)
  if self.lease then
    self.lease:close()
  end
  local lease = self.pools:lease(name, size, backlog)
  self.lease, self.input, self.has_timed_out, self.failed = lease, false, false, false
  local is_done, ok, err = pcall(establish, lease, host, number, self.connect_timeout)
  if is_done and ok then
    return 1
  end
  lease:close()
  if not is_done then
    error(ok, 0)
  end
  return nil, err:lower()
end

---@param _ any  a session to resume
---@param server_name string?
---@param verifies boolean?  the chain, and the name if there is one
function methods:sslhandshake(_, server_name, verifies)
  local socket, lease = open_socket(self), self.lease --[[@as lunode.openresty.lease]]
  if not socket or self.failed then
    return nil, "closed"
  end
  local link = socket.link --[[@as lunode.socket.link]]
  local options = { server_name = server_name or "", verify = verifies and true or false }
  if next(link.waiting) then
    return nil, BUSY[link.waiting.receive and "receive" or next(link.waiting)]
  elseif link.conn:tls() and verifies and link.verified_name ~= options.server_name then
    lease:close()
    return nil, "the pooled connection was not verified for this name; give it a pool of its own"
  elseif link.conn:tls() then
    return true
  end
  socket = assert(luasocket.take(socket))
  lease.socket, self.input, link.verified_name = socket, false, verifies and options.server_name or nil
  local conn, err = call(self, socket, self.connect_timeout, luasocket.handshake, options)
  if not conn then
    lease:close()
    return nil, err
  end
  return true
end

local OPTIONS = { keepalive = true, reuseaddr = true, ["tcp-nodelay"] = true }

function methods:setoption(name, value)
  local socket = open_socket(self)
  if not self.lease then
    error("socket is never created nor connected", 2)
  elseif name == nil or value == nil then
    return nil, ('missing the "%s" argument'):format(name == nil and "option" or "value")
  elseif not OPTIONS[name] then
    return nil, "unsupported option " .. tostring(name)
  elseif not socket then
    return nil, "closed"
  end
  socket:setoption(name, value ~= false and value ~= 0)
  return true
end

-- ---------------------------------------------------------------- sending and receiving

function methods:send(data)
  local socket, refusal = socket_for(self, "send")
  if not socket then
    return nil, refusal
  end
  local link = socket.link --[[@as lunode.socket.link]]
  local sent, err = call(self, socket, self.send_timeout, luasocket.methods.send, flatten(data))
  if not sent then
    return nil, end_side(self, link, "send", err --[[@as string]])
  end
  return sent
end

---Calls `fn(socket, first, second)`, which receives.
---@param self lunode.openresty.tcp
---@param fn function
---@return string? data, string? err, string? partial
local function receive_with(self, fn, first, second)
  local socket, refusal = socket_for(self, "receive")
  if not socket then
    return nil, refusal
  end
  local link = socket.link --[[@as lunode.socket.link]]
  self.input = false
  local data, err, partial = call(self, socket, self.receive_timeout, fn, first, second)
  self.has_timed_out = err == "timeout"
  if data then
    self.input = link.buffer
    return data
  elseif err ~= "timeout" then
    err = end_side(self, link, "receive", err --[[@as string]])
  end
  return nil, err, partial
end

function methods:receive(pattern)
  local input = self.input
  local data = input and match(input, pattern)
  if data then
    return data
  elseif pattern == 0 and socket_for(self, "receive") then -- it must not count as the arrival of a late reply
    return ""
  end
  return receive_with(self, luasocket.methods.receive, pattern)
end

---@param buffer lunode.socket.buffer
---@param limit integer
local function take_any(buffer, limit)
  local bytes = buffer:take(limit)
  return bytes, bytes ~= ""
end

function methods:receiveany(limit)
  limit = math.tointeger(tonumber(limit))
  if not (limit and limit > 0) and socket_for(self, "receive") then
    error("bad argument #1 to 'receiveany' (bad max argument)", 2)
  end
  return receive_with(self, luasocket.read, take_any, limit)
end

---@class lunode.openresty.search
---@field separator string
---@field is_inclusive boolean
---@field limit number  of the current call's result
---@field is_found boolean

---The number of bytes at the end of the buffer that may begin the separator.
---@param buffer lunode.socket.buffer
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

---@param buffer lunode.socket.buffer
---@param search lunode.openresty.search
---@param size integer  bytes of the result so far
local function take_until(buffer, search, size)
  local found = buffer:find(search.separator)
  local available = found or buffer:size() - overlap(buffer, search.separator)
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
    local data, err, partial = receive_with(self, luasocket.read, take_until, search)
    search.is_found = search.is_found and limit < math.huge
    return data, err, partial
  end
end

-- ---------------------------------------------------------------- ending

function methods:getreusedtimes()
  if not open_socket(self) then
    return nil, "closed"
  end
  return self.lease.uses
end

---@param milliseconds number?  for which the connection may be idle; 0: no limit
---@param size integer?
function methods:setkeepalive(milliseconds, size)
  local socket, seconds = open_socket(self), milliseconds ~= 0 and seconds_of(milliseconds)
  size = size and count_option({ pool_size = size }, "pool_size", 1)
  if not socket or self.failed then
    return nil, "closed"
  end
  local lease = self.lease --[[@as lunode.openresty.lease]]
  local link = socket.link --[[@as lunode.socket.link]]
  if next(link.waiting) then
    return nil, BUSY[link.waiting.receive and "receive" or next(link.waiting)]
  elseif link.buffer:size() > 0 then
    return nil, "unread data in buffer"
  elseif self.has_timed_out then -- nginx would keep it, and give the late reply to the next caller
    lease:close()
    return nil, "invalid connection"
  end
  local pending = link.conn:pending() -- a close that came with the reply is not read before the next caller connects
  if pending then
    lease:close()
    return nil, pending == "end" and "closed" or "connection in dubious state"
  end
  self.input, socket.input = false, false
  lease:keep(seconds, size)
  return 1
end

function methods:close()
  local was_open = open_socket(self)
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
