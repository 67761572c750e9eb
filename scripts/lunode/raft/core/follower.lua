-- What a follower does: take entries, commits and snapshots from the leader. Part of core.lua: methods of a raft.

local config = require "lunode.raft.core.config"

local M = {}

local MAX_BUSY = require("lunode.raft.core.election").MAX_BUSY

-- The leader vouches for this index: it agrees with its log up to there.
local function commit_to(self, index)
  if index > self.commit then
    self.commit = index
  end
end

-- Takes those entries that are not here, and drops what stands in their way. An entry that is here is left alone,
-- with all that follows it: messages may be older than the log (5.3 of the Raft paper: only a conflict truncates).
local function take_entries(self, entries, from)
  for i = from, #entries do
    local entry = entries[i]
    local term = self.log:term(entry.index)
    if term ~= entry.term then
      if term then
        assert(entry.index > self.commit, "invariant: a committed entry is never replaced")
        self.log:truncate(entry.index)
        self:roll_back_configs(entry.index)
      end
      for j = i, #entries do
        self.log:append(entries[j])
        self:note_entry(entries[j])
      end
      return
    end
  end
end

local function refuse(self, m)
  local index, term = self.log:last_at_most(m.prev_index - 1, m.prev_term)
  self:send_after("append_response", m.from, {
    session = m.session, index = m.prev_index, reject = true, hint_index = index, hint_term = term,
  })
end

-- Whether the leader's entry cannot be the one that is committed here. Terms never decrease along a log, which also
-- bounds those of entries that were cut off.
local function contradicts(self, index, term)
  if index > self.commit or not term then
    return false
  end
  local own = self.log:term(index)
  return own and own ~= term or not own and term > self.log:term(self.log.first - 1)
end

-- Every leader has all committed entries (3.6.3), unless a majority has lost data. Returns the index that proves it.
local function find_fork(self, m)
  if m.type == "heartbeat" then
    return m.match and contradicts(self, m.match, m.match_term) and m.match
  elseif m.type == "snapshot" then
    return contradicts(self, m.index, m.log_term) and m.index
  elseif m.type == "append" and contradicts(self, m.prev_index, m.prev_term) then
    return m.prev_index
  end
  for i = 1, m.type == "append" and math.min(#m.entries, self.commit - m.prev_index) or 0 do
    if contradicts(self, m.entries[i].index, m.entries[i].term) then
      return m.entries[i].index
    end
  end
end

local on = {}

-- 3.5 with what of the message is committed here left out: that agrees with the leader's log, and may have been cut
-- off.
function on:append(m)
  if self.installing then
    return self:drop(m, "a snapshot is being installed") -- what was taken now would go with the old log
  end
  local last = m.prev_index + #m.entries
  local skip = math.max(0, self.commit - m.prev_index)
  if skip == 0 and self.log:term(m.prev_index) ~= m.prev_term then
    return refuse(self, m)
  end
  take_entries(self, m.entries, skip + 1)
  commit_to(self, math.min(m.commit, last)) -- behind `last` are entries that nobody has compared
  self:send_after("append_response", m.from, { session = m.session, index = math.max(last, self.commit) })
end

function on:heartbeat(m)
  -- An older copy of the log may also be long enough, with entries of an earlier term in the place of those lost.
  local match = m.match or m.commit
  if match > self.log.last or m.match_term and match > self.commit and self.log:term(match) ~= m.match_term then
    self.update.lost = match
    return self:drop(m, "entries that the leader has replicated here are missing: this server has lost its log")
  elseif m.commit > match then
    return self:drop(m, "it commits entries that were not replicated here")
  end
  self.leader_handicap = m.handicap or 0
  if not self.installing then -- what is committed meanwhile comes with the new log
    commit_to(self, m.commit)
  end
  if not m.notice then
    self:send("heartbeat_response", m.from, { session = m.session, round = m.round, sent = m.sent, ahead = m.ahead })
  end
end

-- Chapter 5. The driver has received all of it. A snapshot that only holds what is here already is answered at once,
-- unless the driver wants to rebuild the state from it. Then the log stays: entries after the snapshot may have been
-- acknowledged.
function on:snapshot(m)
  local in_log = m.index <= self.commit or self.log:term(m.index) == m.log_term
  if self.installing then
    return self:drop(m, "a snapshot is being installed")
  elseif in_log and m.rebuild and m.index > self.log.persisted then
    return self:drop(m, "the state would be ahead of the log after a crash") -- the driver asks again
  elseif in_log and not m.rebuild then
    commit_to(self, m.index)
    self:drop(m, "this server already has all of its entries")
    self:send_after("append_response", m.from, { session = m.session, index = m.index })
    return
  end
  self.installing = {
    index = m.index, log_term = m.log_term, config = m.config, term = m.term, from = m.from, session = m.session,
    keeps_log = in_log,
  }
  self.update.install = { index = m.index, log_term = m.log_term, config = m.config, keeps_log = in_log or nil }
end

function on:timeout_now(m)
  if not self:is_promotable() or self.health.handicap > (m.handicap or 0) then
    return self:drop(m, "this server cannot be leader now")
  end
  self:start_election(true)
end

function on:read_response(m)
  self:forwarded_answer(m)
end

local from_leader = { append = true, heartbeat = true, snapshot = true, timeout_now = true }

---@param m table
---@return boolean taken
function M:step_follower(m)
  local handler = on[m.type]
  if not handler then
    return false
  end
  if from_leader[m.type] then
    if self.leader and self.leader ~= m.from then
      self:drop(m, ("%s leads this term"):format(self.leader))
      return true
    end
    local fork = not self.installing and find_fork(self, m)
    if fork then
      self.update.forked = { index = fork, leader = m.from }
      self:drop(m, "it contradicts an entry that is committed here")
      return true
    end
    self.leader, self.heard = m.from, self.now
    if m.type == "heartbeat" then
      self.busy_until = self.now + math.min(m.busy or 0, MAX_BUSY)
    end
    self:reset_election_timer(math.max(0, self.busy_until - self.now))
  end
  handler(self, m)
  return true
end

---The snapshot has taken the place of log and state machine, or could not. Terms and leaders may have changed
---meanwhile: what it holds is committed all the same.
---@param event { index: integer, log_term: integer, ok: boolean }
function M:snapshot_installed(event)
  local installing = self.installing
  if not installing or event.index ~= installing.index or event.log_term ~= installing.log_term then
    return self:drop(event, "no such snapshot is being installed")
  end
  self.installing = nil
  if not event.ok then
    return
  end
  commit_to(self, installing.index)
  self.handed, self.applied, self.applying_bytes = installing.index, installing.index, 0
  if installing.keeps_log then
    self:forget_configs(installing.index)
  else
    self.log:reset(installing.index, installing.log_term)
    self:reset_configs(installing.index, assert(config.decode(installing.config)))
  end
  if self.term == installing.term and self.leader == installing.from then
    self:send("append_response", installing.from, { session = installing.session, index = installing.index })
  end
end

return M
