-- A connection to a node of another group: sends commands in a pipeline, and hands out their replies as they are. When
-- it is lost, it says so for each command without a reply, and whether that was sent; it is not made again. Knows
-- neither slots nor sessions. A connection may also be for listening: then all that comes is handed out.
local encryption = require "lunode.raft.links.encryption"
local logger = require "lunode.logger"
local peers = require "lunode.kv.groups.peers"
local resp = require "lunode.resp"
local options_of = require "lunode.net.options"

local M = {}

local MOST_REPLY = 512 << 20 -- bytes: as the decoder's own bound
local CAP = 1 << 30 -- bytes queued for one node, past which the connection is given up
local KEEPALIVE = 10 -- seconds

---@class lunode.kv.link_call
---@field request string?  the bytes to send
---@field entry lunode.kv.entry
---@field size integer?

---@class lunode.kv.link
---@field address string
---@field protocol 2|3
---@field bytes integer      of commands without a reply
---@field quiet number       seconds without any reply, while one is due: `tick` counts them
---@field closed boolean
---@field was_heard boolean  a message has arrived since kv.groups.liveness last checked
---@field private ready boolean    the other side knows who we are
---@field private calls table      first, last; in the order in which they are sent
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.link" }

local function lose(self)
  if self.closed then
    return
  end
  self.closed = true
  local calls = self.calls
  for i = calls.first, calls.last do
    local call = calls[i]
    calls[i] = nil
    self.on_lost(call, self.ready, self.address)
  end
end

local function take(self, bytes)
  if self.on_told then
    return self.on_told(bytes)
  end
  local calls = self.calls
  local call = calls[calls.first]
  if not call then
    return self.conn:abort() -- it speaks unasked
  end
  calls[calls.first] = nil
  calls.first, self.bytes, self.quiet = calls.first + 1, self.bytes - call.size, 0
  assert(self.bytes >= 0, "invariant: a call is answered once")
  self.on_reply(call, bytes, self)
end

local function become_ready(self)
  self.ready = true
  local calls = self.calls
  for i = calls.first, calls.last do
    self.conn:write(calls[i].request)
    calls[i].request = nil
  end
  self.conn:write(self.unsaid)
  self.unsaid = ""
end

---@param node lunode.kv.node
---@param address string   "HOST:PORT", where clients that know Redis Cluster come
---@param protocol 2|3
---@param on_reply fun(call: lunode.kv.link_call, bytes: string, link: lunode.kv.link)
---@param on_lost fun(call: lunode.kv.link_call, was_sent: boolean, address: string)
---@param on_told? fun(bytes: string)  all that comes; then there are no calls
---@return lunode.kv.link
function M.new(node, address, protocol, on_reply, on_lost, on_told)
  local self = setmetatable({
    address = address, protocol = protocol, bytes = 0, quiet = 0, closed = false, ready = false, was_heard = false,
    calls = { first = 1, last = 0 }, on_reply = on_reply, on_lost = on_lost, on_told = on_told, conn = nil,
    unsaid = "", -- until it is ready
  }, metatable)
  local host, port = options_of.address(address, "groups")
  local greeting = peers.greeting(node, address, protocol)
  local fault
  self.conn, fault = encryption.connect(node.cluster:tls(), false, host, port, {
    connect_timeout = node.writes.patience, keepalive = KEEPALIVE, user_timeout = node.writes.patience,
    decoder = resp.split, max_message = MOST_REPLY, cap = CAP,
    on_connect = function(conn, err)
      if not err then
        conn:write(greeting:begin())
      end
    end,
    on_message = function(conn, bytes)
      self.was_heard = true
      if self.ready then
        return take(self, bytes)
      end
      local next_words = greeting:step(bytes)
      if next_words then
        conn:write(next_words)
      elseif greeting.is_done then
        become_ready(self)
      else
        conn:close()
      end
    end,
    on_bad_message = function() end, -- it closes
    on_close = function()
      lose(self)
    end,
  })
  if not self.conn then
    logger.warn("groups: no connection to %s: %s", address, fault)
    self.closed = true
  end
  node.groups.liveness:add(self)
  return self
end

---@param call lunode.kv.link_call
function methods:send(call)
  if self.closed then
    return self.on_lost(call, false, self.address)
  end
  local calls = self.calls
  local request = call.request
  calls.last = calls.last + 1
  calls[calls.last] = call
  call.size = #request
  self.bytes = self.bytes + call.size
  if self.ready then
    call.request = nil
    self.conn:write(request)
  end
end

---Sends a command that has no reply, or none of its own.
---@param request string
function methods:say(request)
  if self.closed then
    return
  elseif self.ready then
    self.conn:write(request)
  else
    self.unsaid = self.unsaid .. request
  end
end

---The call that has waited longest.
---@return lunode.kv.link_call?
function methods:first()
  return self.calls[self.calls.first]
end

---Whether the other node owes a reply, or may have to send a message.
---@return boolean
function methods:is_waiting()
  return self.on_told ~= nil or self:first() ~= nil
end

---Gives it up: what is under way is lost.
function methods:abort()
  if self.conn then
    self.conn:abort()
  end
end

return M
