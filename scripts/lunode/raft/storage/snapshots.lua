-- Moves the state of the machine to members that lag behind the log, piece by piece, so that no more than a few pieces
-- are under way. Does not decide who needs it (core does), nor what the pieces are (pieces.lua and copies.lua do).
--
--   {"snapshot", number, meta}          →   {"have", number, n, done, key}: n pieces are here, up to that key
--   {"chunk", number, n, last, data}    →   the same
--   {"message", …, name}                    once all is there
--
-- A number is of one transfer: what belongs to an earlier one is not heard.

local buggify = require "lunode.buggify"
local collections = require "lunode.util.collections"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"
local storage = require "lunode.raft.storage"

local M = {}

local WINDOW = buggify.value("raft snapshot window", 16, 1, 2) -- chunks in flight to a peer
local AT_ONCE = 2 -- pieces sent in one turn

---@class lunode.raft.snapshots_parts
---@field storage lunode.raft.storage
---@field state lunode.raft.state
---@field health lunode.raft.health
---@field applier lunode.raft.applier
---@field patience number  seconds after which a transfer counts as slow, and a silent one as lost
---@field step fun(event: table)

---@class lunode.raft.snapshots: lunode.raft.snapshots_parts
---@field private core lunode.raft
---@field private peers lunode.raft.peers
---@field transfers table<string, table>  by peer
---@field incoming table?  { from, number, n, meta, since }: the transfer to here
---@field is_rebuilding boolean  no entry is applied until a snapshot has replaced the state: see repair/rebuild.lua
---@field private last_number integer
---@field private refusal string?  why the last snapshot could not be made
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.snapshots" }

---@param parts lunode.raft.snapshots_parts
---@return lunode.raft.snapshots
function M.new(parts)
  return setmetatable(collections.merge({
    transfers = {}, incoming = nil, refusal = nil, last_number = loop.random(0, 1 << 40), is_rebuilding = false,
  }, parts), metatable)
end

---Nothing is sent or received before Raft has started.
---@param core lunode.raft
---@param peers lunode.raft.peers
function methods:start(core, peers)
  self.core, self.peers = core, peers
end

-- ---------------------------------------------------------------- sent

local function end_transfer(self, transfer, ok)
  if self.transfers[transfer.to] == transfer then
    self.transfers[transfer.to] = nil
    transfer.source:close()
    self.step { type = "snapshot_sent", peer = transfer.to, session = transfer.message.session, ok = ok }
  end
end

---Sends what the message asks for, and then the message.
---@param message table  core's, of type "snapshot"
function methods:send(message)
  local to = message.to
  if self.transfers[to] then -- if the core were told, it would take that for the end of the new transfer
    self.transfers[to].source:close()
    self.transfers[to] = nil
  end
  local source, err
  if self.health.is_wrong then
    err = "this member is " .. self.health.state
  elseif self.peers.transport:is_ready(to) then
    source, err = self.state:source()
  end
  if not source then
    if err and err ~= self.refusal then -- the core asks again with each heartbeat
      self.refusal = err
      logger.warn("raft: no snapshot can be sent to %s: %s", to, err)
    end
    return self.step { type = "snapshot_sent", peer = to, session = message.session, ok = false }
  end
  local meta = source.meta
  self.refusal = nil
  message.index, message.log_term, message.config = meta.index, meta.term, meta.config
  self.last_number = self.last_number + 1
  self.transfers[to] = {
    to = to, message = message, source = source, number = self.last_number, moved = loop.now(),
    started = false, ended = false, pumping = false,
    sent = 0, acknowledged = 0, -- pieces
  }
  self.peers.transport:send(to, { "snapshot", self.last_number, meta })
end

---Sends a snapshot to a member that is being rebuilt. The member asks again if that is not possible yet.
---@param to string
---@param index integer  the last entry that the member has applied
---@param name any  of the snapshot that it has stored
function methods:send_for_rebuild(to, index, name)
  local peer = self.core.peers[to]
  if self.applier.applies_on then -- a busy leader is within an entry at nearly every request
    self.applier.after_entry = function()
      self:send_for_rebuild(to, index, name)
    end
  elseif peer and self.applier.applied >= index and not self.transfers[to]
    and self.state:prepare_source(index, name) then
    self:send { type = "snapshot", from = self.core.id, to = to, term = self.core.term, session = peer.session }
  end
end

-- Sends as many pieces as may be under way, few a turn: others have their say in between.
local function pump(self, transfer)
  local count = 0
  while count < AT_ONCE and not transfer.ended and transfer.sent < transfer.acknowledged + WINDOW do
    local bytes, last, err = transfer.source:next()
    if not bytes then
      if err ~= self.read_error then -- the core begins another transfer with each heartbeat
        self.read_error = err
        logger.warn("raft: the snapshot that is being sent to %s is lost: %s", transfer.to, err)
      end
      return end_transfer(self, transfer, false)
    end
    count, transfer.sent, transfer.ended = count + 1, transfer.sent + 1, last
    local frame = { "chunk", transfer.number, transfer.sent, last, msgpack.bin(bytes) }
    if not self.peers.transport:send(transfer.to, frame) then
      return end_transfer(self, transfer, false)
    end
  end
  if count == AT_ONCE and not transfer.pumping then
    transfer.pumping = true
    loop.unowned_defer(function()
      transfer.pumping = false
      if not self.storage.is_closed and self.transfers[transfer.to] == transfer then
        pump(self, transfer)
      end
    end)
  end
end

---A peer has the first n pieces.
---@param from string
---@param frame any[]
function methods:on_have(from, frame)
  local transfer = self.transfers[from]
  local _, number, n, done, key = table.unpack(frame, 1, 5)
  if not transfer or transfer.number ~= number or math.type(n) ~= "integer" or n < 0 then
    return
  end
  transfer.moved = loop.now()
  if done == true then
    self.peers:send_message(transfer.message, transfer.source.meta.name)
    return end_transfer(self, transfer, true)
  elseif not transfer.started then
    transfer.started, transfer.sent, transfer.acknowledged = true, n, n
    transfer.source:start(n, type(key) == "string" and key or nil)
  end
  transfer.acknowledged = math.min(math.max(transfer.acknowledged, n), transfer.sent)
  if not transfer.pumping then
    pump(self, transfer)
  end
end

---Gives up transfers that do not get on: the peer has another one under way, or no room.
---@param patience number  seconds; 0: all, as this member leads no more
function methods:tick(patience)
  if next(self.transfers) == nil then
    return
  end
  for _, to in ipairs(sorted.keys(self.transfers)) do
    if self.transfers[to] and loop.now() - self.transfers[to].moved >= patience then
      self:abort(to)
    end
  end
end

---The connection to a peer is lost.
---@param to string
function methods:abort(to)
  local transfer = self.transfers[to]
  if transfer then
    end_transfer(self, transfer, false)
  end
end

---Ends all transfers, in both directions.
function methods:abort_all()
  self.incoming = nil
  self:tick(0)
end

function methods:close()
  for _, transfer in pairs(self.transfers) do -- nothing of it can be seen
    transfer.source:close()
  end
  self.transfers, self.incoming = {}, nil
end

-- ---------------------------------------------------------------- received

---The index up to which a snapshot is of no use. A rebuild also takes one at the very index that the state has.
---@return integer
function methods:covered()
  return self.applier.applied - (self.is_rebuilding and 1 or 0)
end

local function answer(incoming, have, reply)
  reply { "have", incoming.number, have.n, have.done, have.key and msgpack.bin(have.key) or nil }
end

---@param from string
---@param frame any[]
---@param reply fun(frame: any[])
function methods:on_offer(from, frame, reply)
  local number, meta = frame[2], frame[3]
  if not storage.is_meta(meta) or meta.index == 0 or math.type(number) ~= "integer" then
    return logger.debug("raft: %s offered an invalid snapshot", from)
  elseif self.core.installing or self.core.leader and self.core.leader ~= from then
    return -- a leader that is new may offer one before it has said that it leads
  elseif self.applier.gate and not self.applier.gate(meta) then
    return -- the leader offers it again
  elseif (meta.data ~= nil) ~= (self.applier.machine.attach ~= nil) then
    return logger.warn("raft: %s offered a snapshot of another kind of state machine", from)
  end
  local have, err = { n = 0, done = true }, nil ---@type table?, string?
  if meta.index > self:covered() then -- otherwise core will say that it is here
    have, err = self.state:begin_receiving(meta)
  end
  if have then
    self.incoming = { from = from, number = number, n = have.n, meta = meta, since = loop.now() }
    answer(self.incoming, have, reply)
  elseif not self.storage.is_closed then
    logger.warn("raft: no snapshot can be received: %s", err)
  end
end

---@param from string
---@param frame any[]
---@param reply fun(frame: any[])
function methods:on_chunk(from, frame, reply)
  local incoming = self.incoming
  local _, number, n, last, bytes = table.unpack(frame, 1, 5)
  if not incoming or self.core.installing or incoming.from ~= from or incoming.number ~= number
    or n ~= incoming.n + 1 or type(bytes) ~= "string" then
    return -- of another transfer
  end
  incoming.n = n
  if loop.now() - incoming.since > self.patience then -- who asks here need not wait to its end
    self.peers.behind_at = loop.now()
  end
  local ok, err = self.state:put(bytes, last == true, function(have)
    if self.incoming == incoming then
      answer(incoming, have, reply)
    end
  end)
  if not ok then
    self.incoming = nil
    logger.warn("raft: the snapshot that %s sends is refused: %s", from, err)
  end
end

---Whether all that a message speaks of is here, so that core may hear of it. Marks the message with `rebuild` if the
---snapshot is to replace the state even though the log could bring it.
---@param message table  core's, of type "snapshot"
---@param name any
---@return boolean
function methods:is_complete(message, name)
  local state = self.state
  local meta = state:complete()
  local is_here = meta ~= nil and meta.name == name and meta.index == message.index and meta.term == message.log_term
    and meta.config == message.config
  message.rebuild = is_here and self.is_rebuilding and meta.index > self:covered() or nil
  return is_here or self.storage.snapshot.name == name and name ~= ""
    or message.index <= self.applier.applied -- core will say that it has all of it
end

return M
