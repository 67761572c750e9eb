-- The order of one connection's commands: when the next one may start, and when a reply may leave. Runs no commands.
--
--   state       an arriving command   the state ends
--   ready       starts                -
--   draining    joins the backlog     when all requests are answered
--   suspended   joins the backlog     when the module that suspended it calls `resume` or `release`
--
-- A request has a number from `add` until `complete`. In between it is in flight (`launch` to `land`) or parked for a
-- retry, any number of times. A reply that arrives before those of earlier requests is buffered.
local buggify = require "lunode.buggify"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local resp = require "lunode.resp"

local M = {}

-- Unanswered commands; the connection is then paused until half of them are answered
local MAX_WAITING = buggify.value("kv waiting commands", 1024, 2)
-- Bytes of buffered replies, at which it is paused likewise
local MAX_BUFFERED = buggify.value("kv buffered replies", 1 << 20, 100)
local MAX_BACKLOG = 64 << 20 -- bytes, at which it is closed
local COMMAND_BYTES = 256 -- the cost of a command in the backlog, besides its arguments

---A command that does not run at once.
---@class lunode.kv.request
---@field session lunode.kv.session?
---@field entry lunode.kv.entry
---@field is_recorded boolean?  it names a custom command, so its entry will wait for a recording
---@field args string[]?  nil in a sequence (kv.cluster.sequences); a script's have its restricted `user` as a field
---@field count integer?  commands that it stands for (default 1)
---@field database integer?  (default 0)
---@field protocol integer?  of its reply (default 2)
---@field order lunode.kv.order?  that waits for it
---@field number integer?  in that order
---@field place integer?  among the parts of a request that is split
---@field on_done? fun(bytes: string, refusal: lunode.kv.refusal?)

---@class lunode.kv.order
---@field state "ready"|"draining"|"suspended"
---@field asked integer  the last number
---@field answered integer  the replies up to this number have been sent
---@field waiting integer  the difference
---@field flying integer  commands in flight
---@field parked lunode.kv.request[]
---@field route table?  the router's state, dropped when all requests are answered
---@field is_leaving boolean  the connection takes no more commands
---@field private session lunode.kv.session
---@field private replies table<integer, [string, integer]>  buffered bytes and their count of replies, by number
---@field private buffered integer  their bytes
---@field private muted table<integer, boolean>  numbers whose replies are dropped (CLIENT REPLY)
---@field private backlog table  a queue from `first` to `last`, of `bytes` in all
---@field private may_block boolean  it drains for a command that can wait indefinitely
---@field private is_crowded boolean
---@field private is_gated boolean
---@field private is_paused boolean
---@field private is_quitting boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.order" }

---@param session lunode.kv.session
---@return lunode.kv.order
function M.new(session)
  return setmetatable({
    session = session, state = "ready", asked = 0, answered = 0, waiting = 0, flying = 0, parked = {}, route = nil,
    replies = {}, buffered = 0, muted = {}, backlog = { first = 1, last = 0, bytes = 0 }, may_block = false,
    is_leaving = false, is_crowded = false, is_gated = false, is_paused = false, is_quitting = false,
  }, metatable)
end

-- A client that blocks is still read, because nothing else would show that it has disconnected.
---@private
function methods:update()
  local session = self.session
  local pauses = self.is_leaving or self.is_crowded or self.is_gated or self.state == "draining" and not self.may_block
  session:set_busy(self.waiting > 0 or self.state ~= "ready")
  if pauses ~= self.is_paused and session.conn and not session.closed then
    self.is_paused = pauses
    session.conn[pauses and "pause" or "resume"](session.conn)
  end
end

-- ---- requests

---Numbers the next command, or the next `count` commands.
---@param count integer
---@return integer number  of the first one
function methods:number(count)
  local session, asked, waiting = self.session, self.asked, self.waiting + count
  self.asked, self.waiting = asked + count, waiting
  if session.quiet then
    self.muted[asked + 1] = true
  end
  if waiting >= MAX_WAITING then
    self:crowd()
  elseif not session.is_busy then
    session:set_busy(true)
  end
  return asked + 1
end

---As `number`, and makes a request of them.
---@param entry lunode.kv.entry
---@param args string[]?
---@param count integer
---@return lunode.kv.request
function methods:add(entry, args, count)
  local session = self.session
  return {
    session = session, entry = entry, args = args, count = count, database = session.database,
    protocol = session.protocol, order = self, number = self:number(count),
    payload = nil, names = nil, -- so that it need not grow
  }
end

---@param count integer
function methods:launch(count)
  assert(not self.parked[1], "a command overtakes a retry")
  self.flying = self.flying + count
end

---@param count integer
function methods:land(count)
  assert(count <= self.flying, "a command returns twice")
  self.flying = self.flying - count
end

---Keeps a request until `unpark`. No other command starts before then.
---@param request lunode.kv.request
function methods:park(request)
  self.parked[#self.parked + 1] = request
  self:drain()
end

---Returns the parked requests in their original order.
---@return lunode.kv.request[]
function methods:unpark()
  assert(self.flying == 0, "a retry starts while commands are in flight")
  local parked = self.parked
  self.parked = {}
  table.sort(parked, function(a, b)
    return a.number < b.number or a.number == b.number and a.place < b.place
  end)
  return parked
end

---Takes the replies of `count` commands.
---@param number integer  of the first one
---@param bytes string
---@param count integer
function methods:complete(number, bytes, count)
  local replies, muted, answered = self.replies, self.muted, self.answered
  assert(number > answered and number + count - 1 <= self.asked and not replies[number], "a second reply")
  if number > answered + 1 then
    replies[number], self.buffered = { bytes, count }, self.buffered + #bytes
    return self.buffered > MAX_BUFFERED and self:crowd() or nil
  end
  repeat
    if muted[number] then
      muted[number] = nil
    else
      self.session:write(bytes)
    end
    number = number + count
    local reply = replies[number]
    if reply then
      bytes, count, replies[number], self.buffered = reply[1], reply[2], nil, self.buffered - #reply[1]
    end
  until not reply
  self.answered, self.waiting = number - 1, self.asked - number + 1
  if self.is_crowded then
    self.is_crowded = self.waiting > MAX_WAITING // 2 or self.buffered > MAX_BUFFERED
  end
  if self.waiting == 0 then
    assert(self.flying == 0 and not self.parked[1], "a command is answered before it has returned")
    self.route = nil
    if self.is_quitting then
      self:quit()
    elseif self.state == "draining" then
      self:release()
    end
  end
  if self.is_paused or self.state ~= "ready" then
    self:update()
  elseif self.waiting == 0 then
    self.session:set_busy(false)
  end
end

-- ---- later commands

local NOTHING, NO_CLIENT = resp.raw "", resp.error("ERR this command blocks, so it needs a client connection")

---For a handler that asks others first. Its connection takes no more commands until `finish` is called.
---@param ctx lunode.kv.ctx
---@param start fun(finish: fun(reply: any))
---@return any reply  of the handler
function M.answer_later(ctx, start)
  local order = ctx.session and ctx.session.order
  if not order then
    return NO_CLIENT
  end
  local request = order:add(ctx.session.command, nil, 1)
  order:drain()
  start(function(reply)
    order:complete(request.number, resp.encode(reply, request.protocol), 1)
  end)
  return NOTHING
end

---Later commands wait until all requests are answered.
---@param may_block boolean?  the last request can wait indefinitely
function methods:drain(may_block)
  self.state, self.may_block = "draining", self.may_block or may_block or false
  self:update()
end

---Later commands wait until `resume`.
function methods:suspend()
  self.state = self.waiting > 0 and self.state == "draining" and "draining" or "suspended"
  self:update()
end

---Adds a command to the backlog.
---@param name string
---@param args string[]
---@param entry lunode.kv.entry?  if it is authorized already
function methods:postpone(name, args, entry)
  assert(self.state ~= "ready", "a command is postponed for nothing")
  local backlog, bytes = self.backlog, COMMAND_BYTES + #name
  for i = 1, #args do
    bytes = bytes + #args[i]
  end
  -- A command that `resume` has just taken out keeps its place.
  local at = backlog.is_running and backlog.first - 1 or backlog.last + 1
  backlog.first, backlog.last = math.min(backlog.first, at), math.max(backlog.last, at)
  backlog[at], backlog.bytes = { name = name, args = args, entry = entry, bytes = bytes }, backlog.bytes + bytes
  if backlog.bytes > MAX_BACKLOG and backlog.last > backlog.first then
    logger.warn("closed a connection that sent %d commands after a blocking one", backlog.last - backlog.first)
    self.session.conn:abort()
  end
end

---Whether the first command of the backlog has passed the authorize stage.
---@return boolean
function methods:is_next_authorized()
  local first = self.backlog[self.backlog.first]
  return first ~= nil and first.entry ~= nil
end

---Calls `resume` at the end of this event loop iteration.
function methods:release()
  if self.state ~= "ready" then
    self.session.node.blocking:release(self.session)
  end
end

---Runs the backlog, unless the connection still has to wait. Each stage suspends it again if its reason remains.
function methods:resume()
  local session, backlog = self.session, self.backlog
  if session.closed or session.blocked or self.state == "draining" and self.waiting > 0 then
    return
  end
  self.state, self.may_block = "ready", false
  while self.state == "ready" and backlog[backlog.first] and not (session.closed or self.is_quitting) do
    local one = backlog[backlog.first]
    backlog[backlog.first], backlog.first, backlog.bytes = nil, backlog.first + 1, backlog.bytes - one.bytes
    backlog.is_running = true
    session.node.dispatcher.receive(session, one.name, one.args, one.entry)
    backlog.is_running = false
  end
  self:update()
end

-- ---- backpressure and closing

---Pauses the connection until replies have been sent.
function methods:crowd()
  self.is_crowded = self.waiting > 0
  self:update()
end

---Pauses the connection for kv.node.gate, or ends that.
---@param is_gated boolean
function methods:gate(is_gated)
  self.is_gated = is_gated
  self:update()
end

---Takes no more commands.
function methods:leave()
  self.is_leaving = true
  self:update()
end

---Takes no more commands, and closes the connection after the last reply.
function methods:quit()
  self.is_quitting = true
  self:leave()
  if self.waiting == 0 then
    loop.defer(function()
      self.session.conn:close()
    end)
  end
end

return M
