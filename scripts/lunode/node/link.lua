-- The calls and values that a custom node sends to one member, and their flow control.
--
-- A receiver never stops reading and starts every handler at once, so that replies and pings always get through and a
-- handler can call other members. The sender bounds the memory of both: it limits its unanswered calls, and further
-- ones wait. Calls made by a handler, or by its tasks, have their own queue and limits, because the other calls may be
-- waiting for them. Neither kind can take the room of the other.
--
-- A request is encoded once, and has the same msgid on all links. The notification "$/timeout" sets the timeout of the
-- requests that follow it.

local congestion = require "lunode.rpc.congestion"
local deadlines = require "lunode.rpc.deadlines"
local errors = require "lunode.rpc.errors"
local list = require "lunode.task.list"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local scheduler = require "lunode.task.scheduler"
local wire = require "lunode.rpc.wire"

local null, wake_now = msgpack.null, scheduler.wake_now

local M = {}

M.TIMEOUT = 1 -- seconds; the default of calls
M.MAX_MESSAGE = 16 << 20
M.MAX_CALLS, M.NESTED_FACTOR = 16384, 4 -- unanswered calls, and how many times more for calls made by handlers
M.ids = { next = 0 } -- the source of msgids
local MAX_BYTES = 64 << 20 -- of unanswered calls
local RESERVED = 1 << 20 -- bytes of unanswered calls that are sent even if the socket's queue is full
local MAX_QUEUED = 2 * M.MAX_MESSAGE -- unless it has this many: calls that have timed out still occupy it
local MAX_HELD = 16 << 20 -- bytes of waiting calls that are kept encoded; others are encoded again in their turn
local DELAY = 1 / 2 -- of a timeout: the delay that calls have on an overloaded link
local OVERHEAD = 512 -- bytes that a waiting call takes, apart from its encoding

---@alias lunode.node.custom.on_end fun(request: table, id: string, value: any, err: lunode.rpc.error?, wake: function)

---@class lunode.node.custom.request
---@field id integer
---@field name string
---@field params table|false
---@field size integer  of its encoding
---@field deadline number
---@field timeout number
---@field kind "direct"|"nested"  its queue
---@field on_end lunode.node.custom.on_end  called once for each link that has taken it, unless it is withdrawn
---@field unencoded? lunode.node.custom.link[]  the links that need `params`
---@field [string] any  the caller's own state

---@class lunode.node.custom.link
---@field id string
---@field connection lunode.rpc.connection
---@field incarnation string  identifies the member's process
---@field calls lunode.rpc.deadlines  the requests, sent or waiting
---@field private congestion lunode.rpc.congestion
---@field private max_calls integer
---@field private timeout number  seconds that the receiver gives each handler
---@field private held table<integer, table>  the entries of the two queues, by msgid
---@field private held_bytes integer
---@field private nested table  calls made by handlers: a list of waiting ones, the `count` and `bytes` of those sent
---@field private direct table  the same for other calls
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.link" }

---Raises if the arguments cannot be encoded.
---@param name string
---@param params table
---@param timeout number?
---@param on_end lunode.node.custom.on_end
---@param is_nested? boolean
---@return lunode.node.custom.request, string bytes
function M.request(name, params, timeout, on_end, is_nested)
  local id = M.ids.next
  M.ids.next = (id + 1) & 0xffffffff
  local ok, bytes = pcall(wire.encode_request, id, name, params)
  if not ok then
    error(tostring(bytes):gsub("^[^\n]-:%d+: ", ""), 3)
  end
  timeout = timeout or M.TIMEOUT
  return {
    id = id, name = name, params = params, size = #bytes, deadline = loop.clock() + timeout, timeout = timeout,
    kind = is_nested and "nested" or "direct", on_end = on_end, task = false, replies = false,
  }, bytes
end

local function too_large(what, size)
  return ("%s was not sent: it is %d bytes, but a message can have at most %d"):format(what, size, M.MAX_MESSAGE)
end

local function has_room(self, queue)
  local connection = self.connection
  return queue.count < self.max_calls * queue.factor and queue.bytes < MAX_BYTES * queue.factor
    and (not connection.full or queue.bytes < RESERVED and connection.conn:stats().queued < MAX_QUEUED)
end

-- If the write fails, the connection is closing, and `lose` ends the call.
local function transmit(self, queue, request, bytes, has_waited)
  local connection = self.connection
  if has_waited then
    connection:send_notification("$/deadline", { request.id, math.max(request.deadline - loop.clock(), 0) })
  elseif request.timeout ~= self.timeout then
    self.timeout = request.timeout
    connection:send_notification("$/timeout", { request.timeout })
  end
  queue.count, queue.bytes = queue.count + 1, queue.bytes + request.size
  if connection.conn:write(bytes) == false then
    connection.full = true
  end
end

local function release(self, entry)
  list.remove(entry)
  self.held[entry.request.id] = nil
  self.held_bytes = self.held_bytes - (entry.bytes and #entry.bytes + OVERHEAD or 0)
end

local function drain(self, queue)
  while queue.first and has_room(self, queue) do
    local entry = queue.first
    local request, ok, bytes = entry.request, true, entry.bytes
    release(self, entry)
    if not bytes then
      ok, bytes = pcall(wire.encode_request, request.id, request.name, request.params)
    end
    if ok and #bytes <= M.MAX_MESSAGE then
      transmit(self, queue, request, bytes, true)
    else
      self.calls.entries[request.id] = nil
      request:on_end(self.id, nil, errors.definite("EINVAL", "the arguments changed while the call waited"),
        scheduler.wake)
    end
  end
end

---Sends the waiting calls that have room.
function methods:pump()
  drain(self, self.nested)
  drain(self, self.direct)
end

---@param request lunode.node.custom.request
---@param bytes string
---@return lunode.rpc.error? refusal
function methods:send(request, bytes)
  local calls, id, queue = self.calls, request.id, self[request.kind]
  if #bytes > M.MAX_MESSAGE then
    return errors.definite("EMSGSIZE", too_large(request.name, #bytes))
  elseif calls.entries[id] then
    return errors.definite("EBUSY", "the msgid is still in use, 2^32 calls later")
  elseif request.deadline - request.timeout >= self.congestion.next_look
    and self.congestion:refuses_bytes(self.connection.conn, self.held_bytes, request.timeout) then
    return errors.definite("EBUSY", ("%s was not sent: the link to %s is overloaded"):format(request.name, self.id))
  end
  calls:add(id, request)
  if not queue.first and has_room(self, queue) then
    return transmit(self, queue, request, bytes, false)
  end
  local entry = { request = request, bytes = self.held_bytes + #bytes < MAX_HELD and bytes }
  if entry.bytes then
    self.held_bytes = self.held_bytes + #bytes + OVERHEAD
  else
    request.unencoded = request.unencoded or {}
    table.insert(request.unencoded, self)
  end
  self.held[id] = entry
  list.append(queue, entry)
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
  local queue = self[request.kind]
  queue.count, queue.bytes = queue.count - 1, queue.bytes - request.size
  if queue.first then
    drain(self, queue)
  end
end

---@param id any
---@param value any
---@param err lunode.rpc.error?
---@return boolean is_taken  false if it does not answer a call of this link
function methods:on_response(id, value, err)
  local entries = self.calls.entries
  local request = entries[id] --[[@as lunode.node.custom.request?]]
  if not request then
    return false
  end
  entries[id] = nil
  settle(self, request)
  if value == null then
    value = nil
  end
  request:on_end(self.id, value, err, wake_now)
  return true
end

local function take_back(self, request)
  if self.held[request.id] then
    release(self, self.held[request.id])
  else
    self.connection:send_notification("$/cancel", { request.id })
    settle(self, request)
  end
end

---Ends a request on both sides, unless it has ended. Its `on_end` is not called.
---@param request lunode.node.custom.request
function methods:cancel(request)
  if self.calls.entries[request.id] == request then
    self.calls.entries[request.id] = nil
    take_back(self, request)
  end
end

local function expire(self, request)
  local err
  if self.held[request.id] then
    err = errors.definite("ETIMEDOUT", ("%s was not sent in time: %s is congested"):format(request.name, self.id))
  else
    err = errors.indefinite("ETIMEDOUT", ("no answer to %s in time"):format(request.name))
  end
  take_back(self, request)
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
    id = connection.address, connection = connection, incarnation = incarnation,
    max_calls = M.MAX_CALLS, timeout = M.TIMEOUT, held = {}, held_bytes = 0, congestion = congestion.new(DELAY),
    nested = { first = false, last = false, count = 0, bytes = 0, factor = M.NESTED_FACTOR },
    direct = { first = false, last = false, count = 0, bytes = 0, factor = 1 },
  }, metatable)
  self.calls = deadlines.new(function(_, request)
    expire(self, request)
  end)
  return self
end

return M
