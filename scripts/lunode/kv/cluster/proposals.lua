-- The proposals of a member on their way into the cluster's log, each with the commands of one turn of the loop: made
-- here where it leads, else told to the leader; in order, each applied once or given up. What that rests on is told in
-- replicated.lua. Knows no commands.
--
-- How a proposal that was sent finds its end. It is sent again only when it is certain that it was lost: commands must
-- not run twice.
--
--   what happens                              what that proves                            what follows
--   its entry is applied                      it is done                                  its clients are answered
--   the leader refuses it                     it is lost, and those behind it are         sent again, later
--   an entry of a later term is applied       no entry of its term can follow: lost       sent again
--   a marker sent behind it is applied        the log has it before the marker, or never  sent again if it is not done
--   a snapshot replaces the state             nothing: the state may have it              UNKNOWN
--   `deadline` passes before any of these     nothing                                     UNKNOWN
--
-- One that waits to be sent, or to be sent again, gets CLUSTERDOWN at its deadline, or why the leader has refused it.
-- It also gets CLUSTERDOWN if one of its clients has given up waiting: see `is_abandoned`.
local buggify = require "lunode.buggify"
local committed = require "lunode.kv.path.committed"
local errors = require "lunode.kv.errors"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local resp = require "lunode.resp"

local M = {}

-- In front of the batch: origin, number and term.
M.TAG = ">I8I8I8"
M.TAG_BYTES = 24
local TAG, TAG_BYTES = M.TAG, M.TAG_BYTES

local BYTES_IN_FLIGHT = buggify.value("kv bytes in flight", 8 << 20, 500)
local MOST_IN_FLIGHT = buggify.value("kv proposals in flight", 64, 1, 2)
local MARK_AGAIN = 0.5 -- seconds
-- Seconds after which the replies computed here are sent to the proposing member, if it still lacks the entry
local LATE = buggify.value("kv late reply", 0.3, 0.01)
local MOST_LATE = 1000 -- entries for which that is kept

---@class lunode.kv.proposal
---@field requests lunode.kv.request[]  of its commands, and of those that read between them; in order
---@field commands integer  in them
---@field payload string  the batch
---@field arrived integer  the last read that came before it was closed
---@field deadline number
---@field since number  the earliest time at which its clients may have sent it
---@field number integer?  under which it was sent last
---@field term integer?  and in which term
---@field behind lunode.kv.request[]?  reads that may run, but not before it is done
---@field done boolean
---@field frees boolean  all that its commands do is free space: a full disk has a reserve for that
---@field is_answered boolean?  by the leader, as this member lags; it is not applied here yet
---@field refusal any  it was refused, and nothing will change that soon: what to answer when it is the first

---@class lunode.kv.proposals
---@field first integer  proposals first to sent are in flight, those up to last wait for that
---@field sent integer
---@field last integer
---@field bytes integer  of all of them
local methods = {}
local metatable = { __name = "lunode.kv.proposals", __index = methods }

---@param driver lunode.raft.driver
---@param origin integer  drawn at the member's start
---@param knows fun(payload: string, position: integer): boolean?, string?  whether this node can run a batch: what none
---  can run would end them all
---@param on_given_up fun(proposal: lunode.kv.proposal, reply: any)  the first one will not be applied, or nobody knows;
---  what becomes of those behind it comes later
---@return lunode.kv.proposals
function M.new(driver, origin, knows, on_given_up)
  return setmetatable({
    driver = driver,
    origin = origin,
    knows = knows,
    on_given_up = on_given_up,
    number = 0, -- the last one given
    list = {},
    first = 1,
    sent = 0,
    last = 0,
    bytes = 0,
    in_flight = 0, -- bytes
    settling = false,
    marked = nil, -- { number, at }: the marker that was sent last
    flows = true, -- what is there to be sent is sent, or will be as soon as there is room
    pausing = false, -- the leader has refused something: until the next tick, or there is another one
    refusal = nil, -- what the next proposal is answered with, if it cannot be sent in time; DOWN where that is nil
    late = {}, -- others' proposals that are applied here, and perhaps not there; see `pass_on`
    awake = loop.now(), -- when this process was last seen running
    paused_at = 0, -- its last long pause began then,
    catches_up = 0, -- and what arrives until this time may have been sent during that pause
    disturbed = 0, -- when a pause, a new leader or a lost connection last delayed proposals
    taken = {}, -- member → number of the last proposal that it has sent here, and that was proposed
  }, metatable)
end

-- Seconds of delay after which a client may have timed out and continued at another member.
local function long_delay(self)
  return self.driver:election_timeout() / 2
end

---Notices whether the process was paused. To be called several times in an election timeout.
function methods:note_pause()
  local now = loop.now()
  if now - self.awake > long_delay(self) then
    self.paused_at, self.catches_up = self.awake, now + self.driver:heartbeat()
    if not self.driver:is_leader() then -- a leader is delayed only if it turns out to be deposed
      self.disturbed = now
    end
  end
  self.awake = now
end

---The earliest time at which a command that is read now may have been sent.
---@return number
function methods:earliest()
  self:note_pause()
  return self.awake < self.catches_up and self.paused_at or self.awake
end

---@param proposal lunode.kv.proposal
function methods:add(proposal)
  self:note_pause()
  self.last = self.last + 1
  self.list[self.last] = proposal
  self.bytes = self.bytes + #proposal.payload
end

---@return integer
function methods:count()
  return self.last - self.first + 1
end

---How many commands are in them.
---@return integer
function methods:commands()
  local count = 0
  for i = self.first, self.last do
    count = count + self.list[i].commands
  end
  return count
end

-- ---------------------------------------------------------------- leaving

local function in_flight(self)
  return self.sent - self.first + 1
end

-- Takes the first proposal out of the queue.
local function take_first(self)
  local proposal = self.list[self.first]
  self.list[self.first] = nil
  self.bytes = self.bytes - #proposal.payload
  if self.sent >= self.first then
    self.in_flight = self.in_flight - #proposal.payload
  else
    self.sent = self.first
  end
  self.first = self.first + 1
  return proposal
end

local function give_up(self, reply)
  self.on_given_up(take_first(self), reply)
end

-- What is in flight has not been and will not be applied: it is to be sent again.
local function take_back(self, from)
  for i = from, self.sent do
    self.in_flight = self.in_flight - #self.list[i].payload
  end
  self.sent = from - 1
end

local function settled(self)
  self.settling, self.marked = false, nil
end

-- Something came between: what is in flight is to be settled before anything else is sent.
local function unsettle(self)
  if in_flight(self) > 0 then
    self.settling = true
  end
  self.marked, self.disturbed = nil, loop.now()
end

local function tag(self, term)
  self.number = self.number + 1
  return TAG:pack(self.origin, self.number, term)
end

-- Proposes to whoever leads. Returns whether it has left; (false, err, code) where there is no room for it here.
local function propose(self, payload, previous, frees)
  local driver = self.driver
  local leader, term = driver:leader(), driver:term()
  if not leader then
    return false
  elseif not driver:is_leader() and not frees and driver:is_full() then -- it might never learn the outcome
    return false, "the disk of this member is full", "ENOSPC"
  elseif not driver:is_leader() then
    return driver:tell(leader, { "forward", term, previous, tag(self, term) .. payload, frees or nil })
  end
  local ok, err, code = driver:room(#payload + TAG_BYTES, frees)
  if not ok then
    return false, err, code
  end
  local prefix = tag(self, term)
  local number = self.number
  driver:propose(payload, function(_, failure)
    if failure and failure.definite then
      self:was_refused(number)
    end
  end, nil, prefix)
  return true
end

-- Whether a client has closed its connection while a fault delayed its command. It may have continued at another
-- member, so the command would overwrite its later writes. Without a delay the command runs, because a client may close
-- without waiting for replies; but another group's node does that only when it has given up.
local function is_abandoned(self, proposal, leads)
  local is_late = proposal.since < self.disturbed and loop.now() - proposal.since > long_delay(self)
  for _, request in ipairs((is_late or not leads) and proposal.requests or {}) do
    local session = request.session
    if session and session.closed and (is_late or session.is_node) then
      return true
    end
  end
  return false
end

-- Sends the next proposal. False: not now.
local function send_next(self)
  local proposal = self.list[self.sent + 1]
  if self.driver:is_started() and is_abandoned(self, proposal, self.driver:is_leader()) then
    proposal.refusal, self.flows = errors.DOWN, false
    return false
  elseif proposal.since < self.disturbed and loop.now() < self.catches_up then
    return false -- the end of a connection is read later than its commands
  end
  local last = in_flight(self) > 0 and self.list[self.sent].number or 0
  local left, err, code = propose(self, proposal.payload, last, proposal.frees)
  if left then
    proposal.number, proposal.term = self.number, self.driver:term()
    self.sent = self.sent + 1
    self.in_flight = self.in_flight + #proposal.payload
    self.refusal = nil
    return true
  end
  self.flows = code == "EAGAIN" -- then there will be room
  self.refusal = err and errors.misconf(err)
  proposal.refusal = code ~= "EAGAIN" and self.refusal or nil
  return false
end

-- An empty proposal behind those in flight, in the term that they were sent in: when it is applied, they are, or are
-- lost.
local function send_marker(self)
  local now = loop.now()
  local again = not self.marked or now - self.marked.at >= MARK_AGAIN
  if again and self.driver:term() == self.list[self.sent].term and propose(self, "", 0, true) then
    self.marked = { number = self.number, at = now }
  end
end

local function try_to_settle(self)
  if in_flight(self) == 0 then
    settled(self)
  elseif self.driver:has_applied_beyond(self.list[self.sent].term) then
    take_back(self, self.first)
    settled(self)
  else
    send_marker(self)
  end
end

-- Answers those that were refused, in their turn.
local function answer_refused(self)
  while in_flight(self) == 0 and self.first <= self.last and self.list[self.first].refusal do
    give_up(self, self.list[self.first].refusal)
  end
end

---Sends what can be sent.
function methods:pump()
  if self.settling then
    try_to_settle(self)
  end
  answer_refused(self)
  self.flows = not (self.settling or self.pausing or self.driver:holds_writes())
  while self.flows and self.sent < self.last
    and self.in_flight < BYTES_IN_FLIGHT and in_flight(self) < MOST_IN_FLIGHT do
    if not send_next(self) then
      return answer_refused(self)
    end
  end
end

---The leader has refused a proposal, and so those behind it.
---@param number integer
---@param refusal? any  what to answer, should it never be taken
function methods:was_refused(number, refusal)
  for i = self.first, self.sent do
    if self.list[i].number == number then
      take_back(self, i)
      self.pausing, self.flows, self.refusal = true, false, refusal
      self.list[i].refusal = refusal
      return answer_refused(self)
    end
  end
end

-- ---------------------------------------------------------------- others' proposals

---Another member tells its leader a proposal.
---@param from string
---@param what any
---@param answer fun(what: any)
function methods:was_told(from, what, answer)
  local term, previous, payload = what[2], what[3], what[4]
  if math.type(term) ~= "integer" or math.type(previous) ~= "integer" or type(payload) ~= "string"
    or #payload < TAG_BYTES then
    logger.warn("kv: %s forwarded a malformed request", from)
    return
  end
  local _, number = TAG:unpack(payload)
  local driver = self.driver
  local function refuse(err, code)
    self.taken[from] = nil
    answer { "refused", number, code, err }
  end
  if not driver:is_leader() or driver:term() ~= term then
    return refuse("not the leader of that term", "ENOTLEADER")
  elseif previous ~= 0 and self.taken[from] ~= previous then
    return refuse("the previous request is missing", "EAGAIN")
  end
  local known, fault = self.knows(payload, TAG_BYTES + 1)
  if not known then
    logger.warn("kv: refused a request that %s forwarded: %s", from, fault)
    return refuse(fault, "EVERSION")
  end
  local ok, err, code = driver:room(#payload, what[5] == true)
  if not ok then
    return refuse(err, code)
  end
  self.taken[from] = number
  local replies = {}
  driver:propose(payload, function(index, failure)
    if failure and failure.definite then
      refuse(failure.message, failure.code)
    elseif not failure and #self.late < MOST_LATE then
      self.late[#self.late + 1] = {
        from = from, number = number, replies = replies, index = index, at = loop.now(), answer = answer,
      }
    end
  end, committed.listening(replies))
end

---Tells members that lag what the commands were answered that they have forwarded.
function methods:pass_on()
  local late, count = self.late, 0
  for i = 1, #late do
    local one = late[i]
    local match = self.driver:match_index(one.from) -- none: this member leads no more
    local is_missing = match and match < one.index
    if is_missing and loop.now() < one.at + LATE then
      break
    elseif is_missing then
      local bytes, replies, at = table.concat(one.replies), {}, 1
      while at <= #bytes do
        replies[#replies + 1], at = resp.split(bytes, at)
      end
      one.answer { "replies", one.number, replies }
    end
    count = i
  end
  if count > 0 then
    self.late = table.move(late, count + 1, #late, 1, {})
  end
end

-- ---------------------------------------------------------------- ends

---The proposal that an entry of this member's is, taken out of the queue; nil where it was answered with UNKNOWN, or is
---a marker.
---@param number integer
---@return lunode.kv.proposal?
function methods:take(number)
  if self.marked and self.marked.number == number then
    take_back(self, self.first)
    settled(self)
  end
  for i = self.first, self.sent do
    if self.list[i].number == number then
      while self.first < i do -- never sent so that this can be
        give_up(self, errors.DOWN)
      end
      return take_first(self)
    end
  end
  return nil
end

---A proposal in flight, all before which are answered.
---@param number integer
---@return lunode.kv.proposal?
function methods:next_to_answer(number)
  for i = self.first, self.sent do
    local proposal = self.list[i]
    if not proposal.is_answered then
      return proposal.number == number and proposal or nil
    end
  end
end

---Gives up what has waited for too long while nothing goes on.
---@param now number
---@param behind boolean  this member does not learn for now what is committed
function methods:expire(now, behind)
  while (self.settling or behind) and in_flight(self) > 0 and self.list[self.first].deadline <= now do
    give_up(self, errors.UNKNOWN)
  end
  while not self.flows and in_flight(self) == 0 and self.first <= self.last
    and self.list[self.first].deadline <= now do
    give_up(self, self.refusal or errors.DOWN)
  end
end

-- ---------------------------------------------------------------- what the driver tells

---A snapshot took the place of the state. What is in flight may be in it.
function methods:was_replaced()
  while in_flight(self) > 0 do
    give_up(self, errors.UNKNOWN)
  end
  settled(self)
end

---The role, the term or the leader has changed.
function methods:role_changed()
  self.taken, self.pausing = {}, false
  unsettle(self)
end

---The connection to a member stands, or is lost.
---@param id string
---@param up boolean
function methods:link_changed(id, up)
  if self.driver:leader() == id then
    unsettle(self)
    if up then
      self:pump()
    end
  end
end

---The leader has refused something that was forwarded to it.
---@param _ string
---@param what any[]
function methods:was_answered(_, what)
  local code, text = what[3], tostring(what[4])
  local refusal = (code == "ENOSPC" or code == "EDQUOT") and errors.misconf(text)
    or code == "EVERSION" and resp.error("ERR the leader cannot run this: " .. text) or nil
  self:was_refused(what[2], refusal)
end

return M
