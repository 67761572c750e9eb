-- What a member is asked: proposals, reads, changes, transfers. Each ends exactly once, and an error says whether it is
-- definite. Steps core with them once a turn; does not apply anything.

local buggify = require "lunode.buggify"
local election = require "lunode.raft.core.election"
local errors = require "lunode.rpc.errors"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local sorted = require "lunode.sorted"
local storage = require "lunode.raft.storage"

local M = {}

local CHANGE_HANDS = 2 -- election timeouts in which a transfer must come to an end
local BACK = 1000 -- milliseconds that a clock may be behind an earlier entry's without a word
local HAND_OVER = 10 -- election timeouts between two attempts of a leader with a full disk to let another one lead
local REPORTS = 3 -- heartbeats after which a leader knows whether the disks of the others are full, too
local ENTRY = 64 -- bytes that an entry takes in the log beside what is proposed, at most
-- Bytes of proposals in flight above which new ones are refused.
local IN_FLIGHT = buggify.value("raft bytes in flight", 16 << 20, 500)

---@class lunode.raft.requests
---@field driver lunode.raft.driver
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.requests" }

---@param driver lunode.raft.driver
---@param max_payload integer
---@param head string  format of clock, seed and the payload's own format, in front of a payload
---@return lunode.raft.requests
function M.new(driver, max_payload, head)
  return setmetatable({
    driver = driver,
    max_payload = max_payload,
    head = head,
    payloads = {}, -- of this turn's proposals
    is_awaited = nil, -- the state machine waits for one of them
    prefixes = {}, -- theirs
    callbacks = {}, -- theirs
    contexts = {}, -- theirs, by number
    announced = false, -- this turn's were, in the turn before
    in_flight = 0, -- bytes proposed, of which it is not told yet what became of them
    said_no = false, -- `room` did
    handed_over = -math.huge, -- when it was tried last
    handing_over = nil, -- a timer, while a leader with a full disk hands over
    clock_told = false, -- that the clock was set back
    readers = {}, -- this turn's
    batches = {}, -- id → { callbacks }: what core has been asked and has not answered yet
    last_id = 0,
    placed = {}, -- index → { term, fn, change, context }: in the log, and not applied yet
    readable = {}, -- list of { index, callbacks }: the state machine has to get there first
    transfer = nil, -- { to, fn, timer }
  }, metatable)
end

-- ---------------------------------------------------------------- callbacks

---Calls a function of the driver's owner. An error in it is reported, and harms nothing else.
---@param fn function?
---@param ... any
function M.call(fn, ...)
  if not fn then
    return
  end
  local ok, err = xpcall(fn, debug.traceback, ...)
  if not ok then
    loop.report(err)
  end
end

local call = M.call

local function call_all(list, ...)
  for i = 1, #list do
    call(list[i], ...)
  end
end

local function no_leader(code, reason, leader)
  local err = errors.definite(code, leader and ("%s; %s leads"):format(reason, leader) or reason)
  err.leader = leader
  return err
end

local function unknown(reason)
  return errors.indefinite("EUNKNOWN", reason .. ": it may have been executed, or may still be")
end

local function starting()
  return no_leader("ENOTLEADER", "this member is starting")
end

local function closed(self)
  return errors.definite("ECANCELED", self.driver.failed or "this member is closed")
end

-- ---------------------------------------------------------------- asked

local function later(fn, err)
  loop.defer(function()
    fn(nil, err)
  end)
end

-- A proposal under way is one the less.
local function landed(self, bytes)
  self.in_flight = self.in_flight - bytes
  assert(self.in_flight >= 0, "invariant: a proposal ends once")
  if self.said_no and self.in_flight <= IN_FLIGHT then
    self:has_room()
  end
end

---@param payload string
---@param fn fun(result: any, err: lunode.rpc.error?)
---@param context any
---@param prefix? string  of the payload
function methods:propose(payload, fn, context, prefix)
  if type(payload) ~= "string" or type(fn) ~= "function" then
    error("propose needs a string and a function", 3)
  end
  local driver = self.driver
  if driver.closed then
    return later(fn, closed(self))
  elseif not driver.core then
    return later(fn, starting())
  end
  prefix = prefix or ""
  if #prefix + #payload > self.max_payload then
    return later(fn, errors.definite("EMSGSIZE", ("a payload must be at most %d bytes"):format(self.max_payload)))
  end
  local at, bytes = #self.payloads + 1, #prefix + #payload
  self.in_flight = self.in_flight + bytes
  self.payloads[at], self.prefixes[at], self.contexts[at] = payload, prefix, context
  self.callbacks[at] = function(result, err)
    landed(self, bytes)
    fn(result, err)
  end
  self:wake()
end

-- Whether the disk takes so many bytes.
local function disk_room(self, bytes)
  local driver = self.driver
  if driver.backlog[1] then
    return nil, "the disk is full", "ENOSPC"
  elseif driver.health.causes.deleted then
    return nil, driver.health.causes.deleted, "ENOENT"
  end
  local ok, err, code = driver.storage.log:room(bytes)
  if storage.is_full(code) then
    driver.state:make_room()
  end
  return ok, err, code
end

local function lacks_room(peer, need)
  return peer.full or need and peer.free and peer.free < need
end

-- Whether more can be committed: a majority needs room, with something in reserve for what frees space.
---@param need? integer  free bytes that each member of that majority must have
local function cluster_room(driver, need)
  local core = driver.core
  if not driver:is_leader() then
    return true
  elseif driver:is_full() or need and (driver:scarce_bytes() or need) < need then
    return nil, "the disk is full", "ENOSPC"
  end
  local lacking = 0
  for _, peer in ipairs(core.peer_list) do
    lacking = lacking + (peer.voter and lacks_room(peer, need) and 1 or 0)
  end
  if lacking == 0 then -- an unreachable majority is not a matter of space
    return true
  end
  local count = core.config:is_voter(core.id) and 1 or 0
  for _, peer in ipairs(core.peer_list) do
    count = count + (peer.voter and not lacks_room(peer, need) and driver:is_reachable(peer.id) and 1 or 0)
  end
  if count < core.config.quorum then
    return nil, lacking < core.config.quorum and "a majority of the members is unreachable or has a full disk"
      or "the disks of a majority of the members are full", "ENOSPC"
  end
  return true
end

---Why the disks cannot take so many more bytes, in any number of entries; nil if they can.
---@param bytes integer
---@return string? err
---@return integer spare  bytes that may still be taken from the reserve of full logs
function methods:lack_of_space(bytes)
  local reserve = self.driver.reserve -- each log that is not full has allocated this much
  local ok, err, code = disk_room(self, math.min(bytes, reserve // 2) + ENTRY)
  if ok then -- more needs new segments, and as much again in the store
    ok, err, code = cluster_room(self.driver, bytes > reserve // 2 and 2 * (bytes + reserve) or nil)
  end
  return not ok and storage.is_full(code) and err or nil, reserve // 4
end

---Whether so many bytes can be proposed now.
---@param bytes integer
---@param frees? boolean  what they say frees space
---@return true? room
---@return string? err, lunode.code? code
function methods:room(bytes, frees)
  local driver = self.driver
  local ok, err, code = true, nil, nil
  if self.in_flight > IN_FLIGHT then
    ok, err, code = nil, "too much data is waiting to be committed", "EAGAIN"
  elseif driver.store and not frees then
    ok, err, code = driver.state:room()
  end
  if ok then
    ok, err, code = disk_room(self, bytes + ENTRY)
  end
  if ok and not frees then
    ok, err, code = cluster_room(driver)
  end
  if storage.is_full(code) and self:hand_over() then -- the next leader can take what this one would refuse
    err, code = "the leader's disk is full, and another member is taking over", "EAGAIN"
  end
  self.said_no = self.said_no or code == "EAGAIN"
  return ok and true or nil, err, code
end

-- The most up-to-date voter with free disk space, if a majority has some. Otherwise a new leader would refuse writes
-- too, and might not even commit the entry that it needs to serve reads.
local function successor(core)
  local best, count = nil, 0
  for _, peer in ipairs(core.peer_list) do
    if peer.voter and not peer.full then
      count = count + 1
      best = peer.state == "replicate" and (peer.handicap or 0) == 0
        and (not best or peer.match > best.match) and peer or best
    end
  end
  return count >= core.config.quorum and best or nil
end

local function end_hand_over(self)
  if self.handing_over then
    self.handing_over:close()
    self.handing_over = nil
    self:has_room() -- the proposals that waited are forwarded or refused now
  end
end

local function transfer_to_successor(self)
  local driver = self.driver
  local best = driver:is_full() and successor(driver.core)
  if not best then
    return end_hand_over(self)
  end
  self.handing_over:close()
  self.handing_over = loop.timer(driver.options.election_timeout, function()
    end_hand_over(self)
  end)
  logger.warn("raft: the disk is full: transferring leadership to %s", best.id)
  driver:step { type = "transfer", to = best.id }
end

---Starts to transfer the leadership of a leader whose disk is full, if a majority of the voters has free space.
---@return boolean in_progress  `on_room` is called when the attempt ends
function methods:hand_over()
  local driver = self.driver
  local options, core = driver.options, driver.core
  if not self.handing_over and loop.now() >= self.handed_over + HAND_OVER * options.election_timeout
    and driver:is_leader() and driver:is_full() and successor(core) then
    self.handed_over = loop.now()
    self.handing_over = loop.timer(REPORTS * options.heartbeat, function()
      transfer_to_successor(self)
    end)
  end
  return self.handing_over ~= nil
end

---There may be room again: who was told that there is none hears of it.
function methods:has_room()
  if self.said_no then
    self.said_no = false
    call(self.driver.options.on_room)
  end
end

---@param _ nil
---@param fn fun(ok: true?, err: lunode.rpc.error?)
function methods:read(_, fn)
  if type(fn) ~= "function" then
    error("read needs a function", 3)
  elseif self.driver.closed then
    return later(fn, closed(self))
  elseif not self.driver.core then
    return later(fn, starting())
  elseif self.driver.health.is_halted then
    return later(fn, no_leader("ENOLEADER", self.driver.health.refusal))
  end
  self.readers[#self.readers + 1] = fn
  self:wake()
end

-- The driver's hook submits at the end of the turn. Who asks behind it, in a hook of his own, needs another turn.
function methods:wake()
  if loop.now() <= self.driver.turn_ended then
    loop.defer(function() end)
  end
end

local function new_batch(self, kind, callbacks, contexts)
  self.last_id = self.last_id + 1
  self.batches[self.last_id] = { kind = kind, callbacks = callbacks, contexts = contexts or {} }
  return self.last_id
end

---A change of membership, or a transfer.
---@param event table
---@param fn fun(ok: true?, err: lunode.rpc.error?)
function methods:other(event, fn)
  if type(fn) ~= "function" then
    error(event.type .. " needs a function", 3)
  elseif self.driver.closed or not self.driver.core then
    return later(fn, self.driver.closed and closed(self) or starting())
  end
  loop.defer(function()
    if self.driver.closed then
      return fn(nil, closed(self))
    end
    event.id = new_batch(self, event.type, { fn })
    self.driver:step(event)
    if event.type == "transfer" and self.batches[event.id] and not self.driver.closed then
      self:await_transfer(event, fn)
    end
  end)
end

-- ---------------------------------------------------------------- submitted, once a turn

-- The clock and the seed of an entry, the only time and chance that applying it has; and which format it is of.
local function stamp(self, prefix, payload)
  local now = self.driver.clock:now()
  local behind = self.driver.time - now
  if behind > BACK ~= self.clock_told then
    self.clock_told = not self.clock_told
    if self.clock_told then
      logger.warn("raft: the clock is %d s behind the time of an earlier entry: one of the two clocks is or was wrong",
        behind // 1000)
    end
  end
  return self.head:pack(now, loop.random(math.mininteger, math.maxinteger), self.driver:format()) .. prefix .. payload
end

local function submit_proposals(self)
  local payloads, callbacks, contexts, driver = self.payloads, self.callbacks, self.contexts, self.driver
  local prefixes, is_awaited = self.prefixes, self.is_awaited
  self.payloads, self.prefixes, self.callbacks, self.contexts, self.is_awaited = {}, {}, {}, {}, nil
  if driver.core.role ~= "leader" then
    return call_all(callbacks, nil, no_leader("ENOTLEADER", "not the leader", driver.core.leader))
  end
  local bytes = 0
  for i = 1, #payloads do
    payloads[i] = stamp(self, prefixes[i], payloads[i])
    bytes = bytes + #payloads[i] + ENTRY
  end
  local ok, err, code = disk_room(self, bytes)
  if not ok then
    return call_all(callbacks, nil, errors.definite(code or "ENOSPC", err or "the disk is full"))
  end
  local id = new_batch(self, "propose", callbacks, contexts)
  driver:step { type = "propose", entries = payloads, id = id, is_awaited = is_awaited }
end

-- What keeps the leader busy for long is announced a turn before, as nothing leaves until it is done.
local function announce(self)
  local bytes = 0
  for i = 1, #self.payloads do
    bytes = bytes + #self.payloads[i]
  end
  self.announced = not self.announced and bytes >= election.LONG
  if self.announced then
    self.driver:step { type = "announce", bytes = bytes }
  end
  return self.announced
end

---Steps core with what was asked in this turn.
---@param is_held? boolean  the time is in doubt. Proposals still never outlast the leadership in which they were made
function methods:submit(is_held)
  if #self.payloads > 0 and not (is_held and self.driver.core.role == "leader") and not announce(self) then
    submit_proposals(self)
  end
  if #self.readers > 0 and not is_held and not self.driver.closed then
    local readers = self.readers
    self.readers = {}
    self.driver:step { type = "read", id = new_batch(self, "read", readers) }
  end
end

---@return boolean
function methods:is_waiting()
  return #self.payloads > 0 or #self.readers > 0
end

-- ---------------------------------------------------------------- answered

---@param proposed { first: integer, last: integer, term: integer, id: any }
function methods:were_proposed(proposed)
  local batch = self.batches[proposed.id]
  if batch then
    self.batches[proposed.id] = nil
    assert(#batch.callbacks == proposed.last - proposed.first + 1, "invariant: each proposal is one entry")
    assert(not self.placed[proposed.first], "invariant: the proposals of an earlier leadership have ended")
    for i, fn in ipairs(batch.callbacks) do
      self.placed[proposed.first + i - 1] = {
        term = proposed.term, fn = fn, change = batch.kind == "change", context = batch.contexts[i],
      }
    end
  end
end

---@param list { event: string, id: any, reason: string, leader: string?, passing: boolean? }[]
function methods:were_refused(list)
  for _, refusal in ipairs(list) do
    local batch = self.batches[refusal.id]
    if batch then
      self.batches[refusal.id] = nil
      local code = refusal.event ~= "read" and refusal.leader ~= self.driver.id and "ENOTLEADER" or "EREFUSED"
      local err = no_leader(code, refusal.reason, refusal.leader)
      err.passing = refusal.passing
      call_all(batch.callbacks, nil, err)
    end
  end
end

---What this very entry was proposed with here.
---@param entry lunode.raft.entry
---@return any
function methods:context_of(entry)
  local placed = self.placed[entry.index]
  return placed and placed.term == entry.term and placed.context or nil
end

---@param entry lunode.raft.entry
---@param result any
function methods:was_applied(entry, result)
  local placed = self.placed[entry.index]
  if not placed then
    return
  end
  self.placed[entry.index] = nil
  if placed.term ~= entry.term then
    call(placed.fn, nil, no_leader("ELOST", "another leader's entry replaced it"))
  elseif placed.change then
    call(placed.fn, true)
  else
    call(placed.fn, result)
  end
end

-- In the order in which they were proposed.
local function end_placed(self, last, err)
  for _, index in ipairs(sorted.keys(self.placed)) do
    local placed = self.placed[index]
    if index <= last then
      self.placed[index] = nil
      call(placed.fn, nil, err)
    end
  end
end

---A snapshot took the place of entries up to an index: what became of them is in it, and nobody can tell.
---@param index integer
function methods:were_skipped(index)
  end_placed(self, index, unknown "a snapshot replaced it")
  self:answer_reads(index)
end

---@param reads { id: any, index: integer }[]
---@param applied integer
function methods:may_read(reads, applied)
  for _, read in ipairs(reads) do
    local batch = self.batches[read.id]
    if batch then
      self.batches[read.id] = nil
      self.readable[#self.readable + 1] = { index = read.index, callbacks = batch.callbacks }
    end
  end
  self:answer_reads(applied)
end

---@param applied integer
function methods:answer_reads(applied)
  local waiting = self.readable
  if #waiting == 0 then
    return
  end
  self.readable = {}
  for _, read in ipairs(waiting) do
    if read.index <= applied then
      call_all(read.callbacks, true)
    else
      self.readable[#self.readable + 1] = read
    end
  end
end

-- ---------------------------------------------------------------- leadership

local function end_transfer(self, ...)
  local transfer = self.transfer
  self.transfer = nil
  self.batches[transfer.id] = nil
  transfer.timer:close()
  call(transfer.fn, ...)
end

function methods:await_transfer(event, fn)
  local function time_out()
    end_transfer(self, nil, errors.indefinite("ETIMEDOUT", ("%s has not become leader yet"):format(self.transfer.to)))
  end
  if self.transfer then -- the core gives a transfer up, and accepts the next one, before this timer ends
    time_out()
  end
  local timer = loop.timer(CHANGE_HANDS * self.driver.options.election_timeout, time_out)
  self.transfer = { to = event.to, id = event.id, fn = fn, timer = timer }
end

---A leader that leads no more does not learn what becomes of its entries.
---@param role { role: string, term: integer, leader: string? }
function methods:role_changed(role)
  local transfer = self.transfer
  if transfer and role.leader == transfer.to then
    end_transfer(self, true)
  elseif transfer and role.leader and role.leader ~= self.driver.id then
    end_transfer(self, nil, no_leader("EREFUSED", "another member was elected", role.leader))
  end
  if role.role ~= "leader" then
    end_placed(self, math.maxinteger, unknown "the leadership was lost")
    end_hand_over(self)
  end
end

---@param failure string?
function methods:close(failure)
  local reason = failure or "this member was closed"
  if self.handing_over then
    self.handing_over:close()
  end
  if self.transfer then
    end_transfer(self, nil, unknown(reason))
  end
  end_placed(self, math.maxinteger, unknown(reason))
  local err = errors.definite("ECANCELED", reason)
  call_all(self.callbacks, nil, err)
  call_all(self.readers, nil, err)
  self.payloads, self.prefixes, self.callbacks, self.contexts, self.readers = {}, {}, {}, {}, {}
  for _, id in ipairs(sorted.keys(self.batches)) do
    local batch = self.batches[id]
    self.batches[id] = nil
    call_all(batch.callbacks, nil, batch.kind == "read" and err or unknown(reason))
  end
  for _, read in ipairs(self.readable) do
    call_all(read.callbacks, nil, err)
  end
  self.readable = {}
end

return M
