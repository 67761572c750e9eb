-- What the workload's clients have sent and received, and its comparison with the final journals (ledger.lua). Sends
-- nothing.
--
-- A journal orders all writes of its key, so linearizability needs no search: each reply must match the journal at its
-- position, and that position must not precede any that was returned before the call began.

local M = {}

M.KEYS = { "a", "b", "c" }

local TOLERANCE = 2 -- milliseconds: times are rounded
-- These would show a programming error, in the workload or in the product.
local IMPOSSIBLE = {
  EHANDLER = true, EINVAL = true, ELIMIT = true, EMSGSIZE = true, ENOMETHOD = true, ERESULT = true, EREUSED = true,
  EWAIT = true, EMOVED = true,
}

local methods = {}
local metatable = { __index = methods }

local function expect(condition, format, ...)
  if not condition then
    error(format:format(...), 0)
  end
end
M.expect = expect

function M.new(deployment)
  return setmetatable({
    deployment = deployment, world = deployment.world, calls = {}, by_token = {}, seen = { a = 0, b = 0, c = 0 },
    transactions = {}, pipelines = {}, exposed_seals = {}, retried = {},
  }, metatable)
end

local function describe(call)
  return ("%s %s (%s, from %.6f s)"):format(call.name, call.token or "of " .. call.key, call.via, call.began)
end

---Records the start of a call. A write gets a token. All attempts with one idempotency key are one call.
---@param call table  key, name, via; is_write, is_stale
function methods:begin(call)
  call.began, call.floor, call.replies = self.world.now, call.is_stale and 0 or self.seen[call.key], {}
  self.calls[#self.calls + 1] = call
  if call.is_write then
    call.token = "t" .. #self.calls
    self.by_token[call.token] = call
  end
  return call
end

---Records the outcome of an attempt.
function methods:finish(call, result, err)
  local now = self.world.now
  if err then
    expect(not IMPOSSIBLE[err.code], "unexpected error: %s got %s: %s", describe(call), err.code, err.message)
    call.is_uncertain, call.err = call.is_uncertain or not err.definite, err
  end
  if not result then
    return
  end
  local position, token, time, detail, seal = table.unpack(result)
  local earliest, latest = self.deployment:clock_range(call.began, now)
  expect(position >= call.floor + (call.is_write and 1 or 0),
    "not linearizable: %s returned position %d after %d had been returned", describe(call), position, call.floor)
  expect(time >= earliest - TOLERANCE and time <= latest + TOLERANCE,
    "ctx.now is outside of the call: %s ended at %.6f s, and got %+d ms from its start and %+d ms from its end",
    describe(call), now, (time - earliest) // 1, (time - latest) // 1)
  self:check_seal(call, seal)
  table.insert(call.replies, { position = position, token = token, time = time, detail = detail, latest = latest })
  if not call.is_stale then
    self.seen[call.key] = math.max(self.seen[call.key], position)
  end
end

-- Nobody can keep a corrupt row from being read before it is found. From then on, no call may run on it.
function methods:check_seal(call, seal)
  expect(call.began <= (self.exposed_seals[seal] or math.huge),
    "a diverged member has served: %s read a corrupt row that was found at %.6f s", describe(call),
    self.exposed_seals[seal])
end

-- ---------------------------------------------------------------- the final comparison

-- The visible leases must be those that the journal has granted, and that have not expired at `time`. A read may also
-- miss those that a leader with another clock has deleted, up to `latest`.
local function check_leases(state, visible, time, latest, who)
  local found = {}
  for token in visible:gmatch "%S+" do
    found[token] = true
  end
  for _, lease in ipairs(state.leases) do
    if not lease.is_replaced then
      expect(not found[lease.token] or lease.expiry > time - TOLERANCE, "wrong expiry: %s saw the expired lease %s",
        who, lease.token)
      expect(found[lease.token] or lease.expiry < latest + TOLERANCE, "wrong expiry: %s missed the lease %s", who,
        lease.token)
      found[lease.token] = nil
    end
  end
  expect(not next(found), "wrong expiry: %s saw a lease that was replaced or never granted: %s", who, visible)
end

local steps = {}

function steps.lease(state, entry)
  local slot, ttl = entry.detail:match "(%d+) (%d+)"
  for _, lease in ipairs(state.leases) do
    lease.is_replaced = lease.is_replaced or lease.slot == slot
  end
  table.insert(state.leases, { slot = slot, token = entry.token, expiry = entry.time + ttl })
end

function steps.schedule(state, entry)
  state.pending[entry.token] = entry.time + math.max(tonumber(entry.detail), 0)
end

function steps.fire(state, entry)
  local due = state.pending[entry.detail]
  expect(due, "a scheduled call has run although it was cancelled or rolled back: %s", entry.token)
  expect(entry.time >= due - 1, "a scheduled call has run %d ms early: %s", due - entry.time, entry.token)
  state.pending[entry.detail] = nil
end

function steps.cancel(state, entry)
  state.pending[entry.detail] = nil
end

function steps.notify(state, entry)
  state.pending[entry.token] = entry.detail
end

function steps.delivered(state, entry, places)
  local token, position = entry.detail:match "(%S+) (%d+)"
  local place = places[token .. "+"]
  expect(place and place.key == state.pending[token] and place.position == tonumber(position),
    "an effect has a wrong result: %s", entry.detail)
  state.pending[token] = nil
end

function steps.transfer(state, entry)
  state.pending[entry.token] = true
  state.outbox[#state.outbox + 1] = entry.detail == "out" and not state.retried[entry.token] and entry.token or nil
end
steps.post = steps.transfer

-- A send or a post has ended. Work that the operator has retried has lost its place in the queue.
local function conclude(state, token)
  expect(state.pending[token], "%s has an outcome, but is not pending", token)
  state.pending[token] = nil
  for at, queued in ipairs(state.outbox) do
    expect(queued ~= token or at == 1, "a queue is out of order: %s has ended before %s", token, state.outbox[1])
  end
  return state.outbox[1] == token and table.remove(state.outbox, 1)
end

function steps.credit(_, entry, places)
  expect(places[entry.detail], "a send that was rolled back has run: %s", entry.token)
end

function steps.credited(state, entry, places)
  local token, position = entry.detail:match "(%S+) (%d+)"
  expect((places[token .. "+"] or {}).position == tonumber(position), "a send has a wrong result: %s", entry.detail)
  if conclude(state, token) then
    expect(tonumber(position) > state.credited, "a queue is out of order: %s has run too early", token)
    state.credited = tonumber(position)
  end
end

-- "later" fails once for each load of the script, without a code, so many reloads can use up its attempts.
local FAILURES = { declines = "EDECLINED", crashes = "EWAIT", fails = "EPOST", later = "nil" }

function steps.returned(state, entry, places)
  local token, mode, code = entry.detail:match "(%S+) (%S+) (%S+)"
  expect(not places[token .. "+"], "a send has run although it has failed: %s", token)
  expect(code == FAILURES[mode] or code == "EPOST", "work has failed without cause: %s", entry.detail)
  conclude(state, token)
end

function steps.posted(state, entry)
  local token, violation = entry.detail:match "(%S+) (%S+)"
  expect(violation == "none", "effects have ignored their %s", violation)
  conclude(state, token)
end

-- Each group has its own timers, so a key that moves may see two runs close together.
function steps.tick(state, entry)
  expect(state.has_groups or entry.time >= (state.ticked or 0) + 1300, "a timer has run early: %s", entry.token)
  state.ticked = state.is_upgraded and entry.time or nil
end

function steps.chime(state, entry)
  local time = entry.detail * 1000
  expect(time % 60000 == 0 and entry.time >= time and (state.has_groups or time > (state.chimed or 0)),
    "a calendar has run at a wrong time: %s for %s", entry.token, entry.detail)
  state.chimed = entry.time
end

function steps.push(state, entry)
  table.insert(state.queue, entry.token)
end

function steps.pop(state, entry)
  expect(table.remove(state.queue, 1) == entry.detail, "%s has popped %s out of order", entry.token, entry.detail)
end

local function check_origin(self, key, entry)
  local call = self.by_token[entry.token]
  if call then
    expect(call.key == key and call.name ~= "refuse" and (call.replies[1] or call.is_uncertain),
      "a failed call took effect: %s got %s", describe(call), call.err and call.err.message or "no result")
    expect(entry.time >= self.deployment:clock_range(call.began, call.began) - TOLERANCE,
      "ctx.now is outside of the call: %s ran before it was sent", describe(call))
    self:check_seal(call, entry.seal)
  end
end

local function replay(self, key, entries, places, reads)
  local state, last = { leases = {}, pending = {}, queue = {} }, { token = "", time = 0, id = "" }
  state.outbox, state.credited, state.retried, state.has_groups = {}, 0, self.retried, self.deployment.groups ~= nil
  for position = 0, #entries do
    local entry = entries[position]
    if entry then
      expect(entry.previous == last.token, "a write was lost: %s follows %s, but saw %s", entry.token, last.token,
        entry.previous)
      expect(entry.time >= last.time, "ctx.now went back from %s to %s", last.token, entry.token)
      expect(entry.id > last.id, "ctx:id() went back from %s to %s", last.token, entry.token)
      expect(entry.version == self.deployment.version, "%s was not migrated", entry.token)
      check_origin(self, key, entry)
      state.is_upgraded = state.is_upgraded or self.by_token[entry.token] ~= nil -- the clients wait for that
      check_leases(state, entry.leases, entry.time, entry.time, entry.token)
      if steps[entry.kind] then
        steps[entry.kind](state, entry, places)
      end
      last = entry
    end
    for _, read in ipairs(reads[key .. position] or {}) do
      check_leases(state, read.detail, read.time, read.latest, read.who)
    end
  end
end

---The entries among the rows of a key.
function M.entries(key, rows)
  local entries = {}
  for position = 1, rows[key .. "/head"] or 0 do
    entries[position] = rows[("%s/log/%05d"):format(key, position)]
    expect(entries[position], "a write was lost: the journal of %s has no entry %d", key, position)
  end
  return entries
end

---Remembers how long the journals were at the end of the load.
function methods:end_load()
  self.seen_at_end = { a = self.seen.a, b = self.seen.b, c = self.seen.c }
end

local BEGINS = { schedule = true, notify = true, transfer = true, post = true }
local ENDS = { fire = true, cancel = true, delivered = true, credited = true, returned = true, posted = true }

---Names deferred work that has not run yet, or the timer if it has not run after a position.
function M.unfinished(entries, position)
  local open, has_ticked = {}, not entries[1] -- a sharded service does not know a key without rows
  for at, entry in ipairs(entries) do
    has_ticked = has_ticked or entry.kind == "tick" and at > position
    if BEGINS[entry.kind] then
      open[entry.token] = entry.kind
    elseif ENDS[entry.kind] then
      open[entry.detail:match "%S*"] = nil
    end
  end
  local token = require("lunode.sorted").keys(open)[1]
  return token and ("%s %s is pending"):format(open[token], token) or not has_ticked and "the timer does not run" or nil
end

local function locate(self, journals)
  local places = {}
  for _, key in ipairs(M.KEYS) do
    for position, entry in ipairs(journals[key]) do
      local call, first = self.by_token[entry.token], places[entry.token]
      expect(not first, "a call took effect twice: %s is at %s and %d", call and describe(call) or entry.token,
        first and first.position, position)
      places[entry.token] = { key = key, position = position }
    end
  end
  return places
end

local function check_replies(self, journals)
  local reads = {}
  for _, call in ipairs(self.calls) do
    for _, reply in ipairs(call.replies) do
      local entry = journals[call.key][reply.position] or { token = "" }
      expect(entry.token == reply.token and reply.token == (call.token or reply.token)
        and (not call.is_write or entry.time == reply.time and entry.detail == reply.detail),
        "a write was lost: %s returned %q at position %d, where the journal has %q", describe(call), reply.token,
        reply.position, entry.token)
      if call.name == "peek" then
        local at = call.key .. reply.position
        reply.who, reads[at] = describe(call), reads[at] or {}
        table.insert(reads[at], reply)
      end
    end
  end
  return reads
end

local function check_sequences(self, places)
  for _, calls in ipairs(self.transactions) do
    local first = places[calls[1].token]
    for i, call in ipairs(calls) do
      local place = places[call.token]
      expect((place and place.position) == (first and first.position + i - 1), "a transaction is not atomic: %s",
        describe(call))
    end
  end
  for _, calls in ipairs(self.pipelines) do
    local last = 0
    for _, call in ipairs(calls) do
      local position = call.replies[1] and call.replies[1].position
      expect(not position or position >= last, "a pipeline is out of order: %s", describe(call))
      last = position or last
    end
  end
end

---@param journals table<string, table[]>  the entries of each key, once no work is pending
function methods:check(journals)
  local places = locate(self, journals)
  local reads = check_replies(self, journals)
  for _, key in ipairs(M.KEYS) do
    replay(self, key, journals[key], places, reads)
  end
  check_sequences(self, places)
end

return M
