-- A register on a small Raft with leases and snapshots, into which one bug can be planted (see bank.lua).
-- Arguments: its own name, then the names of all members. Members talk on port 7001, clients on port 7000.

local buggify = require "lunode.buggify"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local rpc = require "lunode.rpc"
local store = require "lunode.store"
local task = require "lunode.task"
local tcp_client = require "lunode.tcp_client"
local tcp_server = require "lunode.tcp_server"

local BUG, OBSERVE = rawget(_G, "BUG"), rawget(_G, "OBSERVE")
local ELECTION, HEARTBEAT, LEASE = 0.3, 0.1, 0.25
local BATCH = buggify.value("entries per message", 64, 1, 2)
local SNAPSHOT = buggify.value("entries per snapshot", 10000, 2, 20)

local me, others = arg[1], {}
for i = 2, #arg do
  others[#others + 1] = arg[i] ~= me and arg[i] or nil
end
local QUORUM = (#others + 1) // 2 + 1
local now = BUG == "lease_by_wall_clock" and loop.time or loop.now

-- ---------------------------------------------------------------- storage

local db = assert(store.open("data", { group_commit = false })) -- one of the bugs is a commit without a sync
local function load(row, default)
  local bytes = db:get(row)
  return bytes and msgpack.decode(bytes) or default
end
local function save(row, value)
  if not pcall(db.put, db, row, msgpack.encode(value)) then -- the state in memory has changed already
    os.exit(1)
  end
end

local term, vote = table.unpack(load("state", { 0, false }))
local snapshot = load("snapshot", { index = 0, term = 0, value = "" })
local log, last = {}, snapshot.index -- an entry is { term, value }; the value is false if it changes nothing
while db:get("log/" .. last + 1) do
  last = last + 1
  log[last] = load("log/" .. last)
end

loop.before_sleep(function() -- messages leave after this
  if db:pending() > 0 and not pcall(db.commit, db, BUG ~= "not_synced") then
    os.exit(1)
  end
end)

local function term_at(index)
  return index == snapshot.index and snapshot.term or log[index] and log[index][1]
end

local function append(entry)
  last = last + 1
  log[last] = entry
  save("log/" .. last, entry)
end

local function drop(from, to)
  for index = from, to do
    log[index] = nil
    db:delete("log/" .. index)
  end
end

local function truncate(index)
  for i = index + 1, BUG == "truncation_not_stored" and last or 0 do
    log[i], last = nil, index
  end
  drop(index + 1, last)
  last = index
end

local function set_snapshot(new)
  drop(snapshot.index + 1, new.index)
  snapshot = new
  save("snapshot", new)
end

-- ---------------------------------------------------------------- messages

local links, received = {}, {}

local function send(to, message)
  local link = links[to]
  if link and link.asked and loop.now() > link.asked + 1 then -- the connection may be half-open
    link.conn:abort()
    link = nil
  end
  if not link then
    link = {}
    link.conn = tcp_client.connect(to, 7001, {
      on_close = function()
        links[to] = links[to] ~= link and links[to] or nil
      end,
    })
    links[to] = link
  end
  link.asked = link.asked or loop.now()
  message.from, message.term, message.hears = me, term, loop.now() < (received[to] or -math.huge) + 0.5
  msgpack.write(link.conn, message)
end

-- ---------------------------------------------------------------- the protocol

local role, votes, peers, waiting = "follower", {}, {}, {}
local applied, value = snapshot.index, snapshot.value
local heard = BUG == "restart_forgets_lease" and -math.huge or loop.now() -- from a leader
local election

local function wait_for_leader()
  election:again(ELECTION * loop.random(1000, 2000) / 1000)
end

local function commit(index)
  while applied < math.min(index, last) do
    applied = applied + 1
    local entry, waiter = log[applied], waiting[applied]
    value, waiting[applied] = entry[2] or value, nil
    OBSERVE("apply", applied, ("%s of term %d"):format(value, entry[1]))
    if waiter then
      waiter.event:resolve((waiter.term == entry[1] or BUG == "waiter_ignores_term") and value)
    end
  end
  if applied - snapshot.index >= SNAPSHOT then
    set_snapshot { index = applied, term = term_at(applied), value = value }
  end
end

local function replicate(name)
  local peer = peers[name]
  if peer.next <= snapshot.index then
    peer.next = snapshot.index + 1
    return send(name, { type = "install", snapshot = snapshot, sent = now() })
  end
  local previous, to = peer.next - 1, math.min(last, peer.next + BATCH - 1)
  peer.next = to + 1
  send(name, {
    type = "append", previous = previous, previous_term = term_at(previous), commit = applied, sent = now(),
    entries = table.move(log, previous + 1, to, 1, {}),
  })
end

local function broadcast()
  for _, name in ipairs(role == "leader" and others or {}) do
    replicate(name)
  end
end

-- The highest value of a peer's field that a quorum has reached, if this member has reached all.
local function reached(field)
  local list = {}
  for i, name in ipairs(others) do
    list[i] = peers[name][field]
  end
  table.sort(list)
  return list[#list - QUORUM + 2]
end

local handlers = {}

function handlers.vote(m)
  local own = term_at(last)
  local is_current = m.last_term > own or m.last_term == own and m.last >= last
  if BUG == "vote_by_length" then
    is_current = m.last >= last
  end
  if m.term == term and is_current and (not vote or vote == m.from) then
    vote = m.from
    save("state", { term, BUG ~= "vote_not_stored" and vote })
    wait_for_leader()
    send(m.from, { type = "voted" })
  end
end

function handlers.voted(m)
  if role ~= "candidate" or m.term ~= term and BUG ~= "old_vote_counts" then
    return
  end
  votes[m.from] = true
  local count = 0
  for _ in pairs(votes) do
    count = count + 1
  end
  if count >= QUORUM then
    role = "leader"
    OBSERVE("leader", term, me)
    for _, name in ipairs(others) do
      peers[name] = { next = last + 1, match = 0, confirmed = -math.huge }
    end
    append { term, false }
    broadcast()
  end
end

local function follow(m)
  if m.term < term then
    return send(m.from, { type = "appended" })
  end
  role, heard = "follower", loop.now()
  wait_for_leader()
  return true
end

function handlers.append(m)
  if not follow(m) then
    return
  elseif m.previous >= snapshot.index and term_at(m.previous) ~= m.previous_term then
    return send(m.from, { type = "appended", retry = applied + 1, sent = m.sent })
  elseif BUG == "append_always_truncates" and m.previous >= applied then
    truncate(m.previous)
  end
  for i, entry in ipairs(m.entries) do
    local index = m.previous + i
    if index > snapshot.index and term_at(index) ~= entry[1] then
      truncate(index - 1)
      append(entry)
    end
  end
  local match = m.previous + #m.entries
  commit(BUG == "commit_beyond_match" and m.commit or math.min(m.commit, match))
  send(m.from, { type = "appended", match = match, sent = m.sent })
end

function handlers.install(m)
  local new = m.snapshot
  if not follow(m) then
    return
  elseif new.index > applied then
    if term_at(new.index) ~= new.term then
      truncate(snapshot.index)
    end
    set_snapshot(new)
    applied, last = new.index, math.max(last, new.index)
    value = BUG == "snapshot_not_applied" and value or new.value
  end
  send(m.from, { type = "appended", match = new.index, sent = m.sent })
end

function handlers.appended(m)
  local peer = peers[m.from]
  if role ~= "leader" or m.term ~= term or not m.sent then
    return
  end
  peer.confirmed = BUG == "lease_from_reply" and now() or math.max(peer.confirmed, m.sent)
  peer.match = math.max(peer.match, m.match or 0)
  peer.next = m.retry and math.max(m.retry, peer.match + 1) or peer.next
  peer.next = math.min(peer.next, last + 1)
  if term_at(reached "match") == term or BUG == "commit_earlier_term" then
    commit(reached "match")
  end
  if peer.next <= last and (m.match or loop.now() > (peer.retried or -math.huge) + HEARTBEAT) then
    peer.retried = m.retry and loop.now() or peer.retried
    replicate(m.from)
  end
end

election = loop.timer(ELECTION, function()
  wait_for_leader()
  if role ~= "leader" then
    role, term, vote, votes = "candidate", term + 1, me, { [me] = true }
    save("state", { term, vote })
    for _, name in ipairs(others) do
      send(name, { type = "vote", last = last, last_term = term_at(last) })
    end
  end
end)
wait_for_leader()
loop.timer(HEARTBEAT, broadcast, HEARTBEAT)

assert(tcp_server.listen("0.0.0.0", 7001, {
  decoder = "msgpack",
  on_message = function(_, m)
    received[m.from] = loop.now()
    if links[m.from] and m.hears then -- a message alone does not show that the opposite direction works
      links[m.from].asked = nil
    end
    if m.type == "vote" and loop.now() < heard + ELECTION then -- the leader may hold a lease
      return
    elseif m.term > term then
      role, term, vote = "follower", m.term, false
      if BUG ~= "term_not_stored" then
        save("state", { term, vote })
      end
    end
    handlers[m.type](m)
  end,
}))

-- ---------------------------------------------------------------- clients

local function propose(new)
  if role ~= "leader" then
    error { code = "ENOTLEADER", message = "not the leader", definite = true }
  end
  local event = task.event()
  append { term, new }
  waiting[last] = { event = event, term = term }
  broadcast()
  return event:wait() or error { code = "ELOST", message = "another leader took over", definite = false }
end

assert(rpc.serve("0.0.0.0:7000", {
  write = function(_, new)
    return propose(new) and true
  end,
  read = function()
    local has_lease = role == "leader" and (now() < reached "confirmed" + LEASE or BUG == "read_without_lease")
    return has_lease and (term_at(applied) == term or BUG == "read_before_commit") and value or propose(false)
  end,
}))
