-- The calls and values that a custom node sends to one member, and their flow control.
--
-- A receiver never stops reading and starts every handler at once, so that replies and pings always get through and a
-- handler can call other members. The sender bounds the memory of both: it limits its unanswered calls, and further
-- ones wait. Calls made by a handler, or by its tasks, have a larger limit and their own queue, because the calls that
-- fill the ordinary limit may be waiting for them.
--
-- A request is encoded once, and has the same msgid on all links. The notification "$/timeout" sets the timeout of the
-- requests that follow it.

local deadlines = require "lunode.rpc.deadlines"
local errors = require "lunode.rpc.errors"
local list = require "lunode.task.list"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local scheduler = require "lunode.task.scheduler"
local wire = require "lunode.rpc.wire"

local null = msgpack.null

local M = {}

M.TIMEOUT = 1 -- seconds; the default of calls
M.MAX_MESSAGE = 16 << 20
M.MAX_CALLS, M.NESTED_FACTOR = 16384, 4 -- unanswered calls, and how many times more for calls made by handlers
M.ids = { next = 0 } -- the source of msgids
local MAX_BYTES = 64 << 20 -- of unanswered calls
local RESERVED = 1 << 20 -- bytes of unanswered calls that are sent even if the socket's queue is full
local MAX_HELD = 16 << 20 -- bytes of waiting calls that are kept encoded; others are encoded again in their turn
local OVERHEAD = 512 -- bytes that a waiting call takes, apart from its encoding

---@alias lunode.node.custom.on_end fun(request: table, id: string, value: any, err: lunode.rpc.error?, wake: function)

---@class lunode.node.custom.request
---@field id integer
---@field name string
---@field params table|false
---@field size integer  of its encoding
---@field deadline number
---@field timeout number
---@field on_end lunode.node.custom.on_end  called once for each link that has taken it, unless it is withdrawn
---@field unencoded? lunode.node.custom.link[]  the links that need `params`
---@field [string] any  the caller's own state

---@class lunode.node.custom.link
---@field id string
---@field connection lunode.rpc.connection
---@field incarnation string  identifies the member's process; "" in release 0.3.0
---@field calls lunode.rpc.deadlines  the requests, sent or waiting
---@field count integer  of unanswered calls
---@field private bytes integer  of unanswered calls
---@field private max_calls integer
---@field private timeout number  seconds that the receiver gives each handler
---@field private held table<integer, table>  the entries of the two queues, by msgid
---@field private held_bytes integer
---@field private nested table  the queue of calls made by handlers
---@field private queue table  the queue of other calls
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.link" }

---Raises if the arguments cannot be encoded.
---@param name string
---@param params table
---@param timeout number?
---@param on_end lunode.node.custom.on_end
---@return lunode.node.custom.request, string bytes
function M.request(name, params, timeout, on_end)
  local id = M.ids.next
  M.ids.next = (id + 1) & 0xffffffff
  local ok, bytes = pcall(wire.encode_request, id, name, params)
  if not ok then
    error(tostring(bytes):gsub("^[^\n]-:%d+: ", ""), 3)
  end
  timeout = timeout or M.TIMEOUT
  return {
    id = id, name = name, params = params, size = #bytes, deadline = loop.clock() + timeout, timeout = timeout,
    on_end = on_end, task = false, replies = false,
  }, bytes
end

local function too_large(what, size)
  return ("%s was not sent: it is %d bytes, but a message can have at most %d"):format(what, size, M.MAX_MESSAGE)
end

local function has_room(self, factor)
  return self.count < self.max_calls * factor
    and (self.bytes < RESERVED or not self.connection.full and self.bytes < MAX_BYTES * factor)
end

-- If the write fails, the connection is closing, and `lose` ends the call.
local function transmit(self, request, bytes, has_waited)
  local connection, is_other = self.connection, request.timeout ~= self.timeout
  if has_waited or is_other and self.incarnation == "" then
    connection:send_notification("$/deadline", { request.id, math.max(request.deadline - loop.clock(), 0) })
  elseif is_other then
    self.timeout = request.timeout
    connection:send_notification("$/timeout", { request.timeout })
  end
  self.count, self.bytes = self.count + 1, self.bytes + request.size
  if connection.conn:write(bytes) == false then
    connection.full = true
  end
end

local function release(self, entry)
  list.remove(entry)
  self.held[entry.request.id] = nil
  self.held_bytes = self.held_bytes - (entry.bytes and #entry.bytes + OVERHEAD or 0)
end

local function drain(self, queue, factor)
  while queue.first and has_room(self, factor) do
    local entry = queue.first
    local request, ok, bytes = entry.request, true, entry.bytes
    release(self, entry)
    if not bytes then
      ok, bytes = pcall(wire.encode_request, request.id, request.name, request.params)
    end
    if ok and #bytes <= M.MAX_MESSAGE then
      transmit(self, request, bytes, true)
    else
      self.calls.entries[request.id] = nil
      request:on_end(self.id, nil, errors.definite("EINVAL", "the arguments changed while the call waited"),
        scheduler.wake)
    end
  end
end

---Sends the waiting calls that have room.
function methods:pump()
  drain(self, self.nested, M.NESTED_FACTOR)
  drain(self, self.queue, 1)
end

---@param request lunode.node.custom.request
---@param bytes string
---@return lunode.rpc.error? refusal
function methods:send(request, bytes)
  local calls, id = self.calls, request.id
  if #bytes > M.MAX_MESSAGE then
    return errors.definite("EMSGSIZE", too_large(request.name, #bytes))
  elseif calls.entries[id] then
    return errors.definite("EBUSY", "the msgid is still in use, 2^32 calls later")
  end
  calls:add(id, request)
  if not (self.queue.first or self.nested.first) and has_room(self, 1) then
    return transmit(self, request, bytes, false)
  end
  local entry = { request = request, bytes = self.held_bytes + #bytes < MAX_HELD and bytes }
  if entry.bytes then
    self.held_bytes = self.held_bytes + #bytes + OVERHEAD
  else
    request.unencoded = request.unencoded or {}
    table.insert(request.unencoded, self)
  end
  self.held[id] = entry
  local caller = scheduler.current()
  list.append(caller and caller.origin == self.connection.gate and self.nested or self.queue, entry)
  self:pump()
end

---Forgets a request if it is still waiting.
---@param request lunode.node.custom.request
function methods:withdraw(request)
  if self.held[request.id] then
    release(self, self.held[request.id])
    self.calls.entries[request.id] = nil
  end
end

local function settle(self, request)
  self.count, self.bytes = self.count - 1, self.bytes - request.size
  if self.queue.first or self.nested.first then
    self:pump()
  end
end

---@param response any[]
---@return boolean is_taken  false if it does not answer a call of this link
function methods:on_response(response)
  local entries, id, err, value = self.calls.entries, response[2], response[3], response[4]
  local request = entries[id] --[[@as lunode.node.custom.request?]]
  if not request then
    return false
  end
  entries[id] = nil
  settle(self, request)
  if value == null or err ~= null then
    value = nil
  end
  request:on_end(self.id, value, err ~= null and errors.from_wire(err) or nil, scheduler.wake_now)
  return true
end

local function expire(self, request)
  local err
  if self.held[request.id] then
    release(self, self.held[request.id])
    err = errors.definite("ETIMEDOUT", ("%s was not sent in time: %s is congested"):format(request.name, self.id))
  else
    self.connection:send_notification("$/cancel", { request.id })
    settle(self, request)
    err = errors.indefinite("ETIMEDOUT", ("no answer to %s in time"):format(request.name))
  end
  request:on_end(self.id, nil, err, scheduler.wake)
end

---Fails all calls.
---@param why string
---@param code string
function methods:lose(why, code)
  local message = ("the connection to %s was lost: %s"):format(self.id, why)
  for _, request in ipairs(self.calls:clear()) do
    local entry = self.held[request.id]
    if entry then
      release(self, entry)
    end
    request:on_end(self.id, nil, (entry and errors.definite or errors.indefinite)(code, message), scheduler.wake)
  end
end

local data = { "data", false }

---@param value any
---@return boolean? room
---@return string? err, string? code
function methods:write(value)
  data[2] = value
  local room, err, code = msgpack.write(self.connection.conn, data, M.MAX_MESSAGE)
  data[2] = false
  if room then
    return room
  elseif room == false then
    self.connection.full = true
    return false
  end
  return nil, code == "EMSGSIZE" and too_large("the value", #msgpack.encode { "data", value }) or err, code
end

---@param connection lunode.rpc.connection
---@param incarnation string
---@return lunode.node.custom.link
function M.new(connection, incarnation)
  local self = setmetatable({
    id = connection.address, connection = connection, incarnation = incarnation, count = 0, bytes = 0,
    max_calls = incarnation == "" and 1024 or M.MAX_CALLS, -- release 0.3.0 stops reading if it gets more
    timeout = M.TIMEOUT, held = {}, held_bytes = 0,
    nested = { first = false, last = false }, queue = { first = false, last = false },
  }, metatable)
  self.calls = deadlines.new(function(_, request)
    expire(self, request)
  end)
  return self
end

return M
