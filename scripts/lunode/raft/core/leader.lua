-- What a leader does: replicate its log, commit, keep in touch with a quorum, hand over. Part of core.lua: methods of
-- a raft.

local log = require "lunode.raft.core.log"
local progress = require "lunode.raft.core.progress"

local M = {}

local COMMAND = 1
local MAX_BUSY = require("lunode.raft.core.election").MAX_BUSY
local BYTES_A_SECOND = require("lunode.raft.core.election").BYTES_A_SECOND
local NONE = {} -- no entries; never changed

-- ---------------------------------------------------------------- peers and quorums

local function new_progress(self, id, voter)
  self.session = self.session + 1
  return progress.new(id, voter, self.session, self.log.last, self.now)
end

---Makes a progress for each peer that the configuration has; what is known of those that stay is kept.
function M:update_peers()
  local peers, list = {}, {}
  for _, id in ipairs(self.config.ids) do
    if id ~= self.id then
      local p = self.peers[id] or new_progress(self, id, false)
      p.voter = self.config.members[id].voter
      peers[id] = p
      list[#list + 1] = p
    end
  end
  self.peers, self.peer_list = peers, list
end

---The highest value that a majority of the voters has reached. A leader that is no voter (any more) does not count
---(4.2.2).
---@param field string  of a progress
---@param own number  this server's
---@return number
function M:quorum_value(field, own)
  local values, list, n = self.matches, self.peer_list, 0
  if self.config:is_voter(self.id) then
    n = n + 1
    values[n] = own
  end
  for i = 1, #list do
    local p = list[i]
    if p.voter then
      local value, at = p[field], n
      while at > 0 and values[at] > value do -- an insertion sort, because there are few
        values[at + 1], at = values[at], at - 1
      end
      values[at + 1], n = value, n + 1
    end
  end
  return values[n - self.config.quorum + 1]
end

-- ---------------------------------------------------------------- sending

local function send_snapshot(self, p)
  if self.now - p.heard >= self.options.election_timeout then
    p:become_probe(p.next)
    p.paused = true -- to one that is not there it would be lost; when it answers a heartbeat, this is tried again
    return
  end
  p:become_snapshot(self.applied)
  self:send("snapshot", p.id, {
    session = p.session, index = self.applied, log_term = self.log:term(self.applied),
    config = self:applied_config():encode(),
  })
end

local function send_append(self, p, without_entries)
  assert(p.match < p.next and p.match <= self.log.last, "invariant: a peer matches only entries that were sent")
  local prev_index = p.next - 1
  local prev_term = self.log:term(prev_index)
  local entries, bytes = NONE, 0
  if prev_term and prev_index < self.log.last and not without_entries then
    entries, bytes = self.log:entries(p.next, self.options.max_message_bytes)
  end
  if not (prev_term and entries) then
    return send_snapshot(self, p) -- chapter 5: what it lacks was cut off here
  end
  local count = #entries
  p.commit_sent = self.commit
  self:send("append", p.id, {
    session = p.session, prev_index = prev_index, prev_term = prev_term, entries = entries, commit = self.commit,
    type = nil, from = nil, to = nil, term = nil, -- so that it need not grow
  })
  if count > 0 or p.state == "probe" then
    p:sent(prev_index + count, bytes)
    p.sent_at = self.now
  end
end

---Sends a peer what it has not been sent, as far as the limits allow.
---@param p lunode.raft.progress
function M:replicate(p)
  while p.next <= self.log.last and p:may_send(self.options.max_inflight, self.options.max_inflight_bytes) do
    send_append(self, p)
  end
end

function M:broadcast_append()
  for i = 1, #self.peer_list do
    self:replicate(self.peer_list[i])
  end
end

---Empty appends, for a leader that will take no further step. Unlike a heartbeat, an append also tells the commit index
---to a follower whose answer is still on its way.
---@return table[] messages
function M:last_appends()
  local messages = {}
  for _, p in ipairs(self.peer_list) do
    local prev_term = p.state == "replicate" and self.log:term(p.next - 1)
    if prev_term then
      messages[#messages + 1] = {
        type = "append", from = self.id, to = p.id, term = self.term, session = p.session, prev_index = p.next - 1,
        prev_term = prev_term, entries = NONE, commit = self.commit,
      }
    end
  end
  return messages
end

-- Never more than is known to agree: the follower takes it without looking at its log.
local function send_heartbeat(self, p, is_notice)
  p.commit_sent = math.min(p.match, self.commit)
  self:send("heartbeat", p.id, {
    session = p.session, commit = p.commit_sent, round = self.round, sent = self.now,
    busy = self.busy_until > self.now and self.busy_until - self.now or nil, notice = is_notice,
    type = nil, from = nil, to = nil, term = nil,
  })
end

function M:broadcast_heartbeat()
  for i = 1, #self.peer_list do
    send_heartbeat(self, self.peer_list[i])
  end
  self.heartbeat_due = self.now + self.options.heartbeat
end

-- A peer that has all entries is told at once that they are committed; the others learn it with the next entries. It
-- has just answered an append, so another answer would only wake the leader, unless its handicap is unknown.
local function tell_commit(self, p)
  if p.match == self.log.last and p.commit_sent < self.commit then
    send_heartbeat(self, p, p.handicap and true)
  end
end

-- ---------------------------------------------------------------- appending and committing

---@param type integer
---@param payload string
---@return lunode.raft.entry
function M:append_entry(type, payload)
  assert(self.role == "leader", "invariant: only a leader creates entries")
  local entry = { index = self.log.last + 1, term = self.term, type = type, payload = payload }
  self.log:append(entry)
  self.uncommitted_bytes = self.uncommitted_bytes + log.size(entry)
  return entry
end

---Long entries will be proposed next. They keep every member busy: each copies, writes and applies them, and says
---nothing meanwhile. So the leader tells the others before, and for a time nobody is missed for being silent.
---@param event { bytes: integer, is_early: boolean? }  is_early: the entries, if any, will be announced again
function M:announce(event)
  if self.role == "leader" then
    local from = event.is_early and self.now or math.max(self.busy_until, self.now)
    self.busy_until = math.max(self.busy_until, math.min(from + event.bytes / BYTES_A_SECOND, self.now + MAX_BUSY))
    self:broadcast_heartbeat()
  end
end

---@param event { entries: string[], id: any, is_awaited: boolean? }  is_awaited: nothing is applied without one of them
function M:propose(event)
  local entries = event.entries
  local count = type(entries) == "table" and #entries or 0
  for i = 1, math.max(count, 1) do
    if count == 0 or type(entries[i]) ~= "string" then
      error("raft: propose needs entries, a list of strings", 3)
    end
  end
  if self.role ~= "leader" then
    return self:refuse("propose", event.id, "not the leader")
  elseif self.transferee then
    return self:refuse("propose", event.id, "the leadership is being transferred")
  elseif self.uncommitted_bytes >= self.options.max_uncommitted_bytes and not event.is_awaited then
    return self:refuse("propose", event.id, "too much data is waiting to be committed")
  end
  local first = self.log.last + 1
  for i = 1, count do
    self:append_entry(COMMAND, entries[i])
  end
  self.update.proposed = { first = first, last = self.log.last, term = self.term, id = event.id }
  self:broadcast_append()
end

---3.6.2: only an entry of its own term is committed by counting; all before it are committed with it. The leader is one
---of those counted, for what it has persisted itself (10.2.1).
function M:maybe_commit()
  local index = self:quorum_value("match", self.log.persisted)
  if index > self.commit and self.log:term(index) == self.term then
    self.commit = index
    for i = 1, #self.peer_list do
      tell_commit(self, self.peer_list[i])
    end
    self:start_round()
  end
  -- 4.2.2: it leads until its removal is committed; and durable here, too, so that it can tell who asked for it.
  if not self.config:is_voter(self.id) and self.config_index <= math.min(self.commit, self.log.persisted) then
    self:become_follower(self.term, nil)
  end
end

-- ---------------------------------------------------------------- time

---6.2: a leader that no quorum answers steps down, so that its clients look for another.
function M:tick_leader()
  local heard = self:quorum_value("excused_until", self.now)
  if math.max(heard, self.busy_until) <= self.now - self.options.election_timeout then
    return self:become_follower(self.term, nil)
  end
  if self.transferee and self.now >= self.transfer_deadline then
    self.transferee = nil -- 3.10: it goes on as leader
  end
  if self.now >= self.heartbeat_due then
    self:broadcast_heartbeat()
  end
end

-- ---------------------------------------------------------------- handing over

-- Only a server that has the whole log can win.
local function transfer_if_ready(self, p)
  if self.transferee == p.id and not self.transferee_told and p.match == self.log.last then
    self.transferee_told = true
    self:send("timeout_now", p.id, { handicap = (p.handicap or 0) > 0 and p.handicap or nil })
  end
end

---Compares two equally sound voters. Any suspicion counts, because the voters take a transfer to a member that may be
---slow for an operator's choice, and never replace that leader.
---@param p lunode.raft.progress
---@param other lunode.raft.progress
---@return boolean
function M:is_better_successor(p, other)
  local suspicion = self.health.suspicion or {}
  local difference = (suspicion[p.id] or 0) - (suspicion[other.id] or 0)
  if difference ~= 0 then
    return difference < 0
  end
  -- In an idle cluster, a member that has just failed differs from the others only in its missed heartbeats.
  return p.match > other.match or p.match == other.match and p.heard > other.heard + self.options.heartbeat
end

---The best voter to hand over to: the soundest of those that answer, then a fast one, then the most up to date.
---@param max_handicap integer
---@param excluded? table<string, true>  by id
---@return string? id
function M:successor(max_handicap, excluded)
  local best
  for _, p in ipairs(self.peer_list) do
    local can_catch_up = not self.health.is_wrong or p.match + 1 >= self.log.first -- wrong data make no snapshot
    if p.voter and p.handicap and p.handicap <= max_handicap and self.now - p.heard < 2 * self.options.election_timeout
      and can_catch_up and not (excluded and excluded[p.id]) and (not best or p.handicap < best.handicap
        or p.handicap == best.handicap and self:is_better_successor(p, best)) then
      best = p
    end
  end
  return best and best.id
end

---@param event { to: string, id: any, replaces: boolean? }  `replaces`: it ends a transfer that is in progress
function M:transfer(event)
  local to = event.to
  if self.role ~= "leader" then
    return self:refuse("transfer", event.id, "not the leader")
  elseif to == self.id then
    return self:refuse("transfer", event.id, "it is already the leader")
  elseif not self.config:is_voter(to) then
    return self:refuse("transfer", event.id, ("%s is not a voter"):format(tostring(to)))
  elseif (self.peers[to].handicap or 0) > self.health.handicap then
    return self:refuse("transfer", event.id, ("%s is not sound; see `lunode cluster status`"):format(to))
  elseif self.transferee and not event.replaces then
    return self:refuse("transfer", event.id, ("a transfer to %s is in progress"):format(self.transferee), true)
  end
  self.transferee, self.transferee_told = to, false
  self.transfer_deadline = self.now + self.options.election_timeout
  local p = self.peers[to]
  transfer_if_ready(self, p)
  self:replicate(p)
end

-- ---------------------------------------------------------------- messages

local on = {}

-- A follower refuses an append when it lacks the entry before the new ones, or has one of another term there. Then the
-- leader looks for the last entry that both have. To go back one entry at a time would take a message for each; so both
-- sides skip all entries that cannot agree (5.3 of the Raft paper). An example, with the terms of the entries:
--
--   index       1 2 3 4 5 6 7 8 9
--   leader      1 1 1 3 3 3 5 5 5
--   follower    1 1 1 2 2 2 2           a leader of term 2 wrote these four, and no majority had them
--
--   append: from 9 on, behind entry 8 of term 5     the follower has no entry 8, and refuses. Its hint is 7, of term 2:
--                                                   the last of its entries that could agree
--   append: from 4 on, behind entry 3 of term 1     3 is the last entry up to 7 that is not newer than term 2. The
--                                                   follower has it, too: it takes 4 to 9 in the place of its 4 to 7
function on:append_response(m, p)
  if m.reject then
    -- Messages may overtake each other. A refusal behind which the follower has acknowledged more, or which answers an
    -- earlier attempt, would send the leader back to where it has been.
    if not (m.hint_index and m.hint_term and m.index > p.match and p:is_current_refusal(m.index)) then
      return self:drop(m, "it rejects entries that it has since acknowledged")
    end
    local index = self.log:last_at_most(math.min(m.hint_index, m.index - 1), m.hint_term)
    p:become_probe(index + 1) -- one message until it is taken: what is sent ahead would be refused, too
    return self:replicate(p)
  elseif m.index > self.log.last then
    return self:drop(m, "it acknowledges entries that do not exist")
  end
  local advanced = p:acknowledged(m.index)
  if m.free then
    p:report_space(m)
  end
  -- The logs agree up to there, so entries may be sent ahead of the answers; after a snapshot only if the leader still
  -- has what follows it.
  if p.state == "probe" or p.state == "snapshot" and p.match + 1 >= self.log.first then
    p:become_replicate()
  end
  if advanced then
    self:maybe_commit()
  end
  if self.role == "leader" then
    self:replicate(p)
    tell_commit(self, p)
    transfer_if_ready(self, p)
  end
end

function on:heartbeat_response(m, p)
  if m.sent > self.now or m.round > self.round then
    return self:drop(m, "it answers a heartbeat that was never sent")
  end
  p.round = math.max(p.round, m.round)
  p.handicap = m.handicap or 0
  p:report_space(m)
  self:confirm_round()
  if m.ahead then
    return -- it says nothing of entries that were sent before
  elseif p.state == "probe" and p.paused and m.sent < p.sent_at then
    return -- on a slow link many heartbeats wait behind a probe, and each answer would send it again
  end
  p.paused = false
  if p.match < self.log.last and p.state ~= "snapshot" then
    local next_index = p.next
    self:replicate(p)
    -- The answer to an empty append shows whether what was sent has arrived. So does that to entries that were sent
    -- after the heartbeat.
    local is_covered = p.state == "replicate" and p.next == next_index and m.sent < p.sent_at
    if not is_covered and (p.state == "replicate" and p.next == next_index or p.next > self.log.last) then
      send_append(self, p, true)
    end
  end
end

-- One that was not needed any more.
function on:vote_response() end
on.pre_vote_response = on.vote_response

function on:read_request(m)
  self:take_read { from = m.from, context = m.context }
end

---@param m table
---@return boolean taken
function M:step_leader(m)
  local handler, p = on[m.type], self.peers[m.from]
  if not handler then
    return false
  elseif not p then
    self:drop(m, "its sender is not a member")
    return true
  end
  if m.session then
    if m.session ~= p.session then
      self:drop(m, "it comes from an earlier connection")
      return true
    end
    local busy = m.type == "heartbeat_response" and m.busy or 0
    p.heard, p.excused_until = self.now, self.now + math.min(busy, MAX_BUSY)
  end
  handler(self, m, p)
  return true
end

---What was on the way to a peer may be lost, and answers that are on the way back do not count any more.
---@param id string
function M:probe_anew(id)
  local p = self.role == "leader" and self.peers[id]
  if p then
    self.session = self.session + 1
    p.session = self.session
    -- A peer that has not answered in this term has no match yet. Starting there would send it the whole log.
    p:become_probe(math.max(p.state == "probe" and p.next or p.snapshot_index + 1, self.log.first))
    self:replicate(p)
  end
end

---The driver has sent a snapshot, or has failed to. Whether it was installed, the peer's answers will tell.
---@param event { peer: string, session: integer, ok: boolean }
function M:snapshot_sent(event)
  local p = self.role == "leader" and self.peers[event.peer]
  if not (p and p.state == "snapshot" and p.session == event.session) then
    return self:drop(event, "that transfer is obsolete")
  end
  p:become_probe(event.ok and p.snapshot_index + 1 or self.log.first)
  p.paused = true -- until it answers a heartbeat
end

return M
