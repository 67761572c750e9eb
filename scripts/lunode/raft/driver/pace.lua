-- Compares the voters' speeds, and replaces a leader that a majority finds slow. It only starts transfers and
-- elections, so safety does not depend on it. slowness.lua has the thresholds.
--
-- A healthy cluster sends nothing. After a slow sync or an irregular heartbeat, the voters probe each other about once
-- a second, until nobody has a doubt left. Each probe carries its sender's opinion.
--
-- The frames extend those of clock.lua:
--
--   {"clock", monotonic time of the sender, false, opinion, padding}      {"clock", that time, wall time, report}

local logger = require "lunode.logger"
local loop = require "lunode.loop"
local slowness = require "lunode.raft.driver.slowness"

local M = {}

local FLOOR = slowness.FLOOR
local MIN_INTERVAL, MAX_INTERVAL = 700, 1100 -- milliseconds; a fixed interval could keep missing a periodic stall
local ALERT = 3 -- seconds of probing after a doubt
local FRESH = 10 -- seconds for which an opinion counts
local PATIENCE = 2 -- seconds in which a slow leader can hand over by itself
local MAX_TRIAL, TRIAL_INTERVAL = 4 << 20, 5 -- bytes; seconds after the first trial, which then double
local MIN_REST, MAX_REST, REST_FACTOR = 60, 3600, 4 -- seconds between the replacements of different leaders

---@class lunode.raft.opinion
---@field doubts boolean  the others should probe too
---@field slow table<string, string>  the measurements of the slow members, by id
---@field replace integer?  the term whose leader should be replaced

---@class lunode.raft.paced_peer: lunode.raft.slowness
---@field id string
---@field asked number?  when the oldest unanswered probe was sent
---@field answered number?  the seconds that the last answer has taken
---@field reverse number?  the round trip of its own probes, which wait behind the data in the other direction
---@field opinion lunode.raft.opinion?
---@field heard number?  when that arrived
---@field beat { term: integer, transit: number, at: number }?  of its heartbeats, or its responses to them
---@field irregular_at number?  when one of those last caused a doubt

---A test of whether another link could carry the leader's traffic.
---@class lunode.raft.trial
---@field term integer
---@field bytes integer  exchanged with the leader, as of `counted`
---@field counted number
---@field rate number  the highest so far, in bytes a second
---@field due number
---@field interval number
---@field probe { to: string, sent: number, deadline: number }?
---@field has_passed boolean?

---@class lunode.raft.pace
---@field private is_active boolean
---@field private control lunode.raft.control
---@field private health lunode.raft.health
---@field private journal lunode.raft.journal
---@field private transport lunode.raft.transport
---@field private peers table<string, lunode.raft.paced_peer>
---@field private due number  the next sample
---@field private doubts_until number
---@field private helps_until number  another voter has a doubt
---@field private sync number  seconds, as of the last sample that had one
---@field private has_synced boolean  in the last sample
---@field private busy number  the most seconds of work between two ticks, since the last sample
---@field private was_busy number  the same before that sample
---@field private cpu number?  the CPU time at the last tick
---@field private trial lunode.raft.trial?
---@field private chosen { term: integer, at: number }?  a transfer whose target may have been slow already
---@field private replaced string?  the last leader that was replaced
---@field private rest number
---@field private rests_until number
---@field private elects_at number?
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.pace" }

---@param control lunode.raft.control
---@param health lunode.raft.health
---@param journal lunode.raft.journal
---@param transport lunode.raft.transport
---@return lunode.raft.pace
function M.new(control, health, journal, transport)
  return setmetatable({
    control = control, health = health, journal = journal, transport = transport, peers = {},
    is_active = false, due = 0, doubts_until = 0, helps_until = 0,
    sync = 0, has_synced = false, busy = 0, was_busy = 0, cpu = nil,
    trial = nil, chosen = nil, replaced = nil, rest = MIN_REST, rests_until = -math.huge, elects_at = nil,
  }, metatable)
end

-- ---------------------------------------------------------------- measuring

local function peer_of(self, id)
  if not self.peers[id] then
    self.peers[id] = slowness.new()
    self.peers[id].id = id
  end
  return self.peers[id]
end

local function own_trip(peer, now)
  return math.max(peer.answered or 0, now - (peer.asked or now))
end

local function doubt(self)
  self.doubts_until = loop.now() + ALERT
end

---Looks for a gap, or a change of the transit time. The clocks differ, so the time itself has a meaning only for a
---response, where it is the round trip.
---@param message table  a heartbeat or a response to one
function methods:note_heartbeat(message)
  local peer, now = self.peers[message.from] or peer_of(self, message.from), loop.now()
  local beat, transit = peer.beat, now - (tonumber(message.sent) or 0)
  if not beat or beat.term ~= message.term then
    peer.beat = { term = message.term, transit = transit, at = now }
    if message.type == "heartbeat_response" and transit > FLOOR then -- a link that stays slow will show no change
      doubt(self)
    end
    return
  elseif transit > beat.transit + FLOOR or transit < beat.transit - FLOOR
    or now > beat.at + 2 * self.control.options.heartbeat + FLOOR then
    beat.transit, peer.irregular_at = transit, now
    doubt(self)
  end
  beat.at = now
end

-- The CPU time tells a member that is busy from one that is starved.
local function measure_work(self)
  local process = loop.process()
  local cpu = process.user + process.system
  self.busy, self.cpu = math.max(self.busy, cpu - (self.cpu or cpu)), cpu
end

---A member stands for election because of a transfer. If it is slow already, somebody wants it to lead anyway. If it
---replaces a slow leader and is slow at once, the load is the cause.
---@param id string
---@param term integer
function methods:note_transfer(id, term)
  local peer, now = peer_of(self, id), loop.now()
  local may_be_slow = peer.points > 0 or peer.irregular_at and now < peer.irregular_at + ALERT
  self.chosen = (may_be_slow or self.is_active and now < self.rests_until) and { term = term, at = now } or nil
end

---The probes on an earlier connection will get no answer.
---@param id string
function methods:note_connection(id)
  peer_of(self, id).asked = nil
end

---@param from string
---@param frame any[]
---@return table? report  for the answer
function methods:was_asked(from, frame)
  local opinion = frame[4]
  if type(opinion) ~= "table" or type(opinion.slow) ~= "table" then
    return nil
  end
  local peer = peer_of(self, from)
  peer.opinion, peer.heard = opinion, loop.now()
  if opinion.doubts then
    self.helps_until = loop.now() + ALERT
  end
  return {
    sync = self.sync, has_synced = self.has_synced, busy = math.max(self.busy, self.was_busy),
    trip = own_trip(peer, loop.now()),
  }
end

---@param from string
---@param frame any[]
function methods:was_answered(from, frame)
  local peer, now, sent, report = peer_of(self, from), loop.clock(), tonumber(frame[2]) or 0, frame[4]
  local probe = self.trial and self.trial.probe
  if probe and probe.to == from and probe.sent == sent then
    self.trial.has_passed = now < probe.deadline
  end
  peer.answered, peer.distance = now - sent, math.min(peer.distance, now - sent)
  if peer.asked and sent >= peer.asked then
    peer.asked = nil
  end
  if type(report) == "table" then
    peer.sync, peer.has_synced, peer.busy = tonumber(report.sync) or 0, report.has_synced, tonumber(report.busy) or 0
    peer.reverse = tonumber(report.trip)
  end
end

local function measure_self(self)
  local sync = self.journal:take_sync_time()
  self.sync, self.has_synced = sync or self.sync, sync ~= nil
  if sync and sync > FLOOR then
    doubt(self)
  end
  self.was_busy, self.busy = self.busy, 0
end

-- Returns the other voters.
local function measure_voters(self, core, now)
  local voters = {}
  for _, id in ipairs(core.config.voters) do
    if id ~= core.id then
      local peer = peer_of(self, id)
      if not self.transport:is_ready(id) then
        peer.trip, peer.opinion = math.huge, nil
      else
        peer.trip = math.max(own_trip(peer, now), peer.reverse or 0)
      end
      if peer.opinion and now > peer.heard + FRESH then
        peer.opinion = nil
      end
      voters[#voters + 1] = peer
    end
  end
  if now > core.busy_until then -- otherwise the leader has announced long work
    slowness.judge(voters, core.config.quorum, self.sync)
  end
  return voters
end

-- ---------------------------------------------------------------- the trial of another link

local function count_traffic(self, core, now)
  local bytes, trial = self.transport:carried_bytes(core.leader), self.trial
  if trial and trial.term == core.term then
    trial.rate = math.max(trial.rate, (bytes - trial.bytes) / (now - trial.counted))
    trial.bytes, trial.counted = bytes, now
  else
    self.trial = { term = core.term, bytes = bytes, counted = now, rate = 0, due = now, interval = TRIAL_INTERVAL }
  end
end

-- An idle link answers quickly even if it is as narrow as the leader's. So the best one must carry the leader's
-- traffic to all followers twice as fast.
local function start_trial(self, voters, now)
  local trial, best = self.trial, voters[1]
  for _, peer in ipairs(voters) do
    best = peer.trip < best.trip and peer or best
  end
  local seconds = math.min(1, MAX_TRIAL / trial.rate)
  trial.probe = { to = best.id, sent = now, deadline = now + seconds / (2 * #voters) + 2 * best.trip }
  trial.due, trial.interval = now + trial.interval, math.min(2 * trial.interval, MIN_REST)
  self.transport:send(best.id, { "clock", now, false, false, ("\0"):rep(math.floor(seconds * trial.rate)) })
end

-- Whether another member would probably be a faster leader.
local function is_leader_slow(self, core, voters, now)
  local leader = self.peers[core.leader]
  if not leader or leader.points == 0 then
    self.trial = nil
    if self.chosen and now > self.chosen.at + ALERT then
      self.chosen = nil
    end
    return false
  end
  count_traffic(self, core, now)
  if not leader.is_suspect then
    return false
  elseif leader.finding.what == "syncs" or self.trial.has_passed then
    return true
  elseif now > self.trial.due then
    start_trial(self, voters, now)
  end
  return false
end

-- ---------------------------------------------------------------- deciding

local function may_replace(self, core, now)
  if self.control.options.replace_slow_leader == false or self.chosen and self.chosen.term == core.term then
    return false
  end
  return now > self.rests_until or self.replaced == core.leader
end

local function form_opinion(self, core, voters, now)
  local opinion, blames_leader = { slow = {} }, is_leader_slow(self, core, voters, now)
  for _, peer in ipairs(voters) do
    if peer.points > 0 then
      doubt(self)
    end
    if peer.is_suspect and (peer.id ~= core.leader or blames_leader) then
      opinion.slow[peer.id] = slowness.describe(peer.finding)
    end
  end
  opinion.doubts = now < self.doubts_until
  opinion.replace = blames_leader and may_replace(self, core, now) and core.term or nil
  return opinion
end

local function is_named(id, voters)
  for _, peer in ipairs(voters) do
    if peer.opinion and peer.opinion.slow[id] then
      return true
    end
  end
  return false
end

local function inform_health(self, core, voters)
  local findings, slow_peers, suspicion = {}, {}, {}
  for _, peer in ipairs(voters) do
    findings[#findings + 1] = peer.opinion and peer.opinion.slow[core.id]
    slow_peers[peer.id] = peer.is_suspect or nil
    -- A leader needs the others' opinions to choose a successor, because its own slowness hides theirs.
    suspicion[peer.id] = is_named(peer.id, voters) and math.huge or peer.points
  end
  self.health:set_slow(findings[core.config.quorum], slow_peers, suspicion)
end

local function is_leader_outvoted(core, voters, opinion)
  local votes = opinion.replace and 1 or 0
  for _, peer in ipairs(voters) do
    if peer.opinion and peer.opinion.replace == core.term then
      votes = votes + 1
    end
  end
  return core.leader ~= nil and votes >= core.config.quorum
end

-- If the next leader is slow too, the load may be the cause, and elections would only add to it.
local function begin_rest(self, leader, now)
  if now > self.rests_until + MAX_REST then
    self.rest = MIN_REST
  elseif leader ~= self.replaced then
    self.rest = math.min(REST_FACTOR * self.rest, MAX_REST)
  end
  self.replaced, self.rests_until = leader, now + self.rest
end

local function replace_leader(self, core, opinion, now)
  self.elects_at = self.elects_at or now + PATIENCE
  if core.role == "leader" then
    local successor = self.control.options.replace_slow_leader ~= false and core:successor(self.health.handicap)
    if successor and not core.transferee then
      self.control.step { type = "transfer", to = successor }
    end
  elseif opinion.replace and now >= self.elects_at and self.health.handicap == 0 and not self.health.slow then
    -- The transfer may wait behind the data on the leader's link.
    logger.warn("raft: starting an election, because the leader %s is slow: %s", core.leader, opinion.slow[core.leader])
    self.control.step { type = "depose" }
  end
end

local function compare(self, core, now)
  local voters = measure_voters(self, core, now)
  local opinion = form_opinion(self, core, voters, now)
  local sent = now + 1e-6 -- the answer must differ from a trial's
  for _, peer in ipairs(voters) do
    peer.asked = peer.asked or sent
    self.transport:send(peer.id, { "clock", sent, false, opinion })
  end
  inform_health(self, core, voters)
  local is_outvoted = is_leader_outvoted(core, voters, opinion)
  if is_outvoted or opinion.replace then -- the transfer can end before a follower has counted the votes
    begin_rest(self, core.leader, now)
  end
  if is_outvoted then
    replace_leader(self, core, opinion, now)
  else
    self.elects_at = nil
  end
end

---To be called several times a second. It may fail the member.
function methods:tick()
  if self.is_active then
    measure_work(self)
  end
  if loop.now() < self.due then
    return
  end
  local core, now, was_active = self.control.core, loop.clock(), self.is_active
  measure_self(self)
  self.is_active = now < math.max(self.doubts_until, self.helps_until)
    and #core.config.voters >= 3 and core.config:is_voter(core.id)
  self.due = now + (self.is_active and loop.random(MIN_INTERVAL, MAX_INTERVAL) or MAX_INTERVAL) / 1000
  if self.is_active then
    compare(self, core, now)
  elseif was_active then
    self.chosen, self.cpu = nil, nil
    self.health:set_slow(nil, {}, {})
  end
end

return M
