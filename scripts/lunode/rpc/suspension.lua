-- Lets the new calls of a server wait in their queues for a while. The server still reads, so pings are answered, and
-- running handlers get their input.
--
-- A client that leaves drops its queued calls, which would have run if they had not waited. So the end of its
-- connection is postponed too, and its calls get the time that it has stayed for them.

local handlers = require "lunode.rpc.handlers"
local loop = require "lunode.loop"
local wire = require "lunode.rpc.wire"

local M = {}

local MAX_STAY = 1 -- seconds after the resumption, from which a connection ends without a delay

---@class lunode.rpc.suspension
---@field package gate table
---@field package limit integer  of the gate, while it is open
---@field package timer lunode.timer?  while calls wait
---@field package resumed_at number
---@field package queued_at table<lunode.rpc.connection, number>  of the first call that waited until then
---@field package ends { stay: number, finish: function }[]  of the connections that have ended while calls wait
local methods = {}
local metatable = { __index = methods, __name = "lunode.rpc.suspension" }

local function end_in_turn(self, conn, fn)
  local connection, now = wire.by_conn[conn], loop.clock()
  local first = self.timer and connection.queue.first
  local queued_at = first and first.queued_at or self.queued_at[connection]
  local stay = queued_at and math.min(now - queued_at, MAX_STAY)
  if not first and not (stay and now < self.resumed_at + stay) then
    return fn()
  end
  local function finish()
    self.queued_at[connection], connection.is_lingering = nil, false
    fn()
  end
  connection.is_lingering = true
  if first then
    table.insert(self.ends, { stay = stay, finish = finish })
  else
    loop.timer(self.resumed_at + stay - now, finish)
    handlers.start_queued(connection)
  end
end

local function resume(self)
  local gate, ends = self.gate, self.ends
  self.timer, self.ends, self.resumed_at, gate.limit = nil, {}, loop.clock(), self.limit
  self.queued_at = setmetatable({}, { __mode = "k" })
  local connection = gate.waiting.first
  while connection do
    self.queued_at[connection] = connection.queue.first and connection.queue.first.queued_at or nil
    connection = connection.next
  end
  for _, one in ipairs(ends) do
    loop.timer(one.stay, one.finish)
  end
  if gate.waiting.first then
    handlers.start_queued(gate.waiting.first)
  end
end

---@param gate table  of a server
---@param callbacks table  of that server's listener; this changes them
---@return lunode.rpc.suspension
function M.new(gate, callbacks)
  local self = setmetatable({ gate = gate, limit = gate.limit, resumed_at = 0, queued_at = {}, ends = {} }, metatable)
  local on_close = callbacks.on_close
  function callbacks.on_end(conn)
    end_in_turn(self, conn, function() conn:close() end)
  end
  function callbacks.on_close(conn, err, code)
    end_in_turn(self, conn, function() on_close(conn, err, code) end)
  end
  return self
end

---Queues new calls from now on.
---@param seconds number  at most
function methods:begin(seconds)
  if self.timer then
    self.timer:close()
  end
  self.gate.limit, self.timer = 0, loop.timer(seconds, function() resume(self) end)
end

---Starts the calls that wait, in a later callback.
function methods:finish()
  if self.timer then
    self.timer:again(0)
  end
end

---@return boolean
function methods:is_active()
  return self.timer ~= nil
end

return M
