-- What a member is asked: proposals, changes, transfers. Each ends exactly once, and an error says whether it is
-- definite. Steps core with them once a turn; does not apply anything.

local core = require "lunode.raft.core"
local election = require "lunode.raft.core.election"
local errors = require "lunode.rpc.errors"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local sorted = require "lunode.sorted"
local tracebacks = require "lunode.errors.traceback"

local M = {}

local CHANGE_HANDS = 2 -- election timeouts in which a transfer must come to an end
local BACK = 1000 -- milliseconds that a clock may be behind an earlier entry's without a word
local MAX_WAITING, REQUEST = 16 << 20, 256 -- bytes of the proposals that a leader holds, and of the record of each
local HEAD, MIN_SEED, MAX_SEED = core.HEAD, math.mininteger, math.maxinteger
local OTHER_CODE = "the cluster does not run the release that made this proposal, so it was not applied; the client "
  .. "can call again"
local pack = string.pack

M.ENTRY = 64 -- bytes that an entry takes in the log beside what is proposed, at most
M.MAX_PAYLOAD = 16 << 20

---@class lunode.raft.request
---@field fn fun(result: any, err: lunode.rpc.error?)
---@field term integer?  of its entry, once that is in the log
---@field bytes integer?  only a proposal has this and the following fields
---@field prefix string?
---@field context any
---@field origin string?

---@class lunode.raft.requests
---@field control lunode.raft.control
---@field payloads string[]
---@field placed table<integer, lunode.raft.request>
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.requests" }

---@param control lunode.raft.control
---@param space lunode.raft.space
---@param clock lunode.raft.clock
---@param format fun(): integer  of new proposals
---@return lunode.raft.requests
function M.new(control, space, clock, format)
  return setmetatable({
    control = control, space = space, clock = clock, format = format,
    payloads = {}, -- of this turn's proposals
    is_awaited = nil, -- the state machine waits for one of them
    proposals = {}, -- their requests
    announced = false, -- this turn's were, in the turn before
    clock_told = false, -- that the clock was set back
    batches = {}, -- id → requests: what core has been asked and has not answered yet
    last_id = 0,
    placed = {}, -- index → request: in the log, and not applied yet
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
  local ok, err = xpcall(fn, tracebacks.add, ...)
  if not ok then
    loop.report(tostring(err), err)
  end
end

local call = M.call

local function finish(self, request, result, err)
  if request.bytes then
    self.space:release(request.bytes)
  end
  call(request.fn, result, err)
end

local function fail_all(self, list, err)
  for i = 1, #list do
    finish(self, list[i], nil, err)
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

---@param control lunode.raft.control
---@return lunode.rpc.error?
function M.not_running(control)
  return control.closed and errors.definite("ECANCELED", control.failed or "this member is closed")
    or not control.core and no_leader("ENOTLEADER", "this member is starting") or nil
end

-- ---------------------------------------------------------------- asked

local function later(fn, err)
  loop.unowned_defer(function()
    fn(nil, err)
  end)
end

M.refusal, M.later = no_leader, later

---@param payload string
---@param fn fun(result: any, err: lunode.rpc.error?)
---@param context any
---@param prefix? string  of the payload
---@param origin? string  the release whose code has made it; nil: any code may apply it
function methods:propose(payload, fn, context, prefix, origin)
  if type(payload) ~= "string" or type(fn) ~= "function" then
    error("propose needs a string and a function", 3)
  end
  local control, space = self.control, self.space
  if control.closed or not control.core then
    return later(fn, M.not_running(control))
  end
  prefix = prefix or ""
  if #prefix + #payload > M.MAX_PAYLOAD then
    return later(fn, errors.definite("EMSGSIZE", ("a payload must be at most %d bytes"):format(M.MAX_PAYLOAD)))
  end
  local at, bytes = #self.payloads + 1, #prefix + #payload
  space.in_flight = space.in_flight + bytes
  self.payloads[at] = payload
  self.proposals[at] = { fn = fn, term = nil, bytes = bytes, prefix = prefix, context = context, origin = origin }
  if at == 1 then
    control.wake()
  end
end

local function new_batch(self, list)
  self.last_id = self.last_id + 1
  self.batches[self.last_id] = list
  return self.last_id
end

---A change of membership, or a transfer.
---@param event table
---@param fn fun(ok: true?, err: lunode.rpc.error?)
function methods:other(event, fn)
  if type(fn) ~= "function" then
    error(event.type .. " needs a function", 3)
  elseif M.not_running(self.control) then
    return later(fn, M.not_running(self.control))
  end
  loop.unowned_defer(function()
    if self.control.closed then
      return fn(nil, M.not_running(self.control))
    end
    event.id = new_batch(self, { { fn = fn } })
    self.control.step(event)
    if event.type == "transfer" and self.batches[event.id] and not self.control.closed then
      self:await_transfer(event, fn)
    end
  end)
end

-- ---------------------------------------------------------------- submitted, once a turn

local function read_clock(self)
  local now = self.clock:now()
  local behind = self.control.time() - now
  if behind > BACK ~= self.clock_told then
    self.clock_told = not self.clock_told
    if self.clock_told then
      logger.warn("raft: the clock is %d s behind the time of an earlier entry: one of the two clocks is or was wrong",
        behind // 1000)
    end
  end
  return now
end

-- Fails the proposals that the release at the end of the log may not understand, and removes them from the lists.
local function refuse_foreign(self, accepts, payloads, proposals)
  local kept = 0
  for i = 1, #proposals do
    local payload, proposal = payloads[i], proposals[i]
    payloads[i], proposals[i] = nil, nil
    if not proposal.origin or accepts(proposal.origin) then
      kept = kept + 1
      payloads[kept], proposals[kept] = payload, proposal
    else
      self.space:release(proposal.bytes)
      later(proposal.fn, errors.definite("ECANCELED", OTHER_CODE))
    end
  end
end

local function submit_proposals(self)
  local payloads, proposals, is_awaited, control = self.payloads, self.proposals, self.is_awaited, self.control
  self.payloads, self.proposals, self.is_awaited = { nil }, { nil }, nil -- with room for one
  if control.is_stuck() then
    local refusal = errors.definite("ENOLEADER", control.refusal())
    refusal.passing = true -- a follower that is healthy asks the next leader
    return fail_all(self, proposals, refusal)
  elseif control.core.role ~= "leader" then
    return fail_all(self, proposals, no_leader("ENOTLEADER", "not the leader", control.core.leader))
  end
  local node = control.options.node
  if node and node.accepts then
    refuse_foreign(self, node.accepts, payloads, proposals)
    if not payloads[1] then
      return
    end
  end
  local bytes, now, format = 0, read_clock(self), self.format()
  for i = 1, #payloads do -- an entry's clock and seed are the only time and randomness that applying it has
    payloads[i] = pack(HEAD, now, loop.random(MIN_SEED, MAX_SEED), format) .. proposals[i].prefix .. payloads[i]
    bytes = bytes + #payloads[i] + M.ENTRY
  end
  local ok, err, code = self.space:disk_room(bytes)
  if not ok then
    local refusal = errors.definite(code or "ENOSPC", err or "the disk is full")
    refusal.passing = self.space:hand_over() or nil -- the next leader can take them
    return fail_all(self, proposals, refusal)
  end
  control.step { type = "propose", entries = payloads, id = new_batch(self, proposals), is_awaited = is_awaited }
end

-- What keeps the leader busy for long is announced a turn before, as nothing leaves until it is done.
local function announce(self)
  local bytes = 0
  for i = 1, #self.payloads do
    bytes = bytes + #self.payloads[i]
  end
  self.announced = not self.announced and bytes >= election.LONG
  if self.announced then
    self.control.step { type = "announce", bytes = bytes }
  end
  return self.announced
end

---Whether the proposals that have gathered are few enough to stay in memory for longer.
---@return boolean
function methods:can_wait()
  return self.space.in_flight + #self.payloads * REQUEST <= MAX_WAITING
end

---Steps core with what was asked in this turn.
---@param is_held? boolean  the time is in doubt. Proposals still never outlast the leadership in which they were made
function methods:submit(is_held)
  if not (is_held and self.control.core.role == "leader") and not announce(self) then
    submit_proposals(self)
  end
end

-- ---------------------------------------------------------------- answered

---@param proposed { first: integer, last: integer, term: integer, id: any }
function methods:were_proposed(proposed)
  local batch = self.batches[proposed.id]
  if batch then
    self.batches[proposed.id] = nil
    assert(#batch == proposed.last - proposed.first + 1, "invariant: each proposal is one entry")
    assert(not self.placed[proposed.first], "invariant: the proposals of an earlier leadership have ended")
    local placed, before, term = self.placed, proposed.first - 1, proposed.term
    for i = 1, #batch do
      placed[before + i], batch[i].term = batch[i], term
    end
  end
end

---@param refusal { id: any, reason: string, leader: string?, passing: boolean? }
function methods:was_refused(refusal)
  local batch = self.batches[refusal.id]
  if batch then
    self.batches[refusal.id] = nil
    local err = no_leader(refusal.leader ~= self.control.id and "ENOTLEADER" or "EREFUSED", refusal.reason,
      refusal.leader)
    err.passing = refusal.passing
    fail_all(self, batch, err)
  end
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
    finish(self, placed, nil, no_leader("ELOST", "another leader's entry replaced it"))
  elseif placed.bytes then
    finish(self, placed, result)
  else
    call(placed.fn, true)
  end
end

-- In the order in which they were proposed.
local function end_placed(self, last, err)
  for _, index in ipairs(sorted.keys(self.placed)) do
    local placed = self.placed[index]
    if index <= last then
      self.placed[index] = nil
      finish(self, placed, nil, err)
    end
  end
end

---The member applies no entry for now. Changes keep waiting, because a deploy may be the remedy.
---@param reason string
function methods:abandon(reason)
  for _, index in ipairs(sorted.keys(self.placed)) do
    local placed = self.placed[index]
    if placed.bytes then
      self.placed[index] = nil
      self.space:release(placed.bytes)
      later(placed.fn, unknown(reason))
    end
  end
end

---A snapshot took the place of entries up to an index: what became of them is in it, and nobody can tell.
---@param index integer
function methods:were_skipped(index)
  end_placed(self, index, unknown "a snapshot replaced it")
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
  local timer = loop.unowned_timer(CHANGE_HANDS * self.control.options.election_timeout, time_out)
  self.transfer = { to = event.to, id = event.id, fn = fn, timer = timer }
end

---A leader that leads no more does not learn what becomes of its entries.
---@param role { role: string, term: integer, leader: string? }
function methods:role_changed(role)
  local transfer = self.transfer
  if transfer and role.leader == transfer.to then
    end_transfer(self, true)
  elseif transfer and role.leader and role.leader ~= self.control.id then
    end_transfer(self, nil, no_leader("EREFUSED", "another member was elected", role.leader))
  end
  if role.role ~= "leader" then
    end_placed(self, math.maxinteger, unknown "the leadership was lost")
  end
end

---@param reason string
function methods:close(reason)
  if self.transfer then
    end_transfer(self, nil, unknown(reason))
  end
  end_placed(self, math.maxinteger, unknown(reason))
  fail_all(self, self.proposals, errors.definite("ECANCELED", reason))
  self.payloads, self.proposals = {}, {}
  for _, id in ipairs(sorted.keys(self.batches)) do
    local batch = self.batches[id]
    self.batches[id] = nil
    fail_all(self, batch, unknown(reason))
  end
end

return M
