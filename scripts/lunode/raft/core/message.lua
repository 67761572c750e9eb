-- The messages between servers: which there are, and whether what came from a peer is one. Only shape is checked here,
-- so that the rest may rely on types and ranges; whether a message makes sense now, its handler decides.
--
-- Every message: type, from, to, term (the sender's, but for pre-votes: the one that the candidate would have).
--
-- pre_vote_request, vote_request      last_index, last_term: where the candidate's log ends; transfer: it was told to
-- pre_vote_response, vote_response    granted
-- append             session, prev_index, prev_term, entries, commit       (AppendEntries)
-- append_response    session, index: its log agrees up to here, and is durable; or
--                    session, index, reject, hint_index, hint_term: it does not hold the entry at `index`
-- heartbeat          session, commit, round, sent: the leader's time       (no entries, checks nothing); ahead: it may
--                    have passed entries that were sent before it; committed: all that is, also what the
--                    receiver has not; busy: for so many seconds the leader may be silent; notice: it needs no response
-- heartbeat_response session, round, sent, ahead: all as they came; full: its disk soon takes no more entries; busy:
--                    for so many seconds the follower may be silent
-- snapshot           session, index, log_term, config                      (InstallSnapshot: the driver moves the data)
-- timeout_now        the leader asks for an election at once (3.10)
-- read_request       context                                               (a follower asks for a read index)
-- read_response      context, index; or context, reject
--
-- Heartbeats, their responses and pre-vote requests carry the sender's `handicap` (health.lua), and timeout_now the one
-- that the leader accepts. A heartbeat also has `match` and `match_term`: the last entry that the receiver has
-- acknowledged.
--
-- A member with little disk space adds `free`, in bytes, and `full` to both kinds of response.
--
-- `session` is the leader's number for its progress of one peer over one connection, given back with each answer.

local config = require "lunode.raft.core.config"

local M = {}

-- Integers of a peer stay where adding to them cannot wrap.
local MAX <const> = 1 << 53

local number_type, type = math.type, type

local function index(value)
  return number_type(value) == "integer" and value >= 0 and value < MAX
end

local function time(value)
  return type(value) == "number" and value == value
end

local function optional_time(value)
  return value == nil or time(value)
end

local function flag(value)
  return value == nil or type(value) == "boolean"
end

local function optional_index(value)
  return value == nil or index(value)
end

local vote_request = { last_index = index, last_term = index, transfer = flag, handicap = optional_index }
local vote_response = { granted = flag }

M.fields = {
  pre_vote_request = vote_request,
  pre_vote_response = vote_response,
  vote_request = vote_request,
  vote_response = vote_response,
  append = { session = index, prev_index = index, prev_term = index, commit = index },
  append_response = {
    session = index, index = index, reject = flag, hint_index = optional_index, hint_term = optional_index,
    full = flag, free = optional_index,
  },
  heartbeat = {
    session = index, commit = index, round = index, sent = time, ahead = flag, committed = optional_index,
    busy = optional_time, handicap = optional_index, match = optional_index, match_term = optional_index, notice = flag,
  },
  heartbeat_response = {
    session = index, round = index, sent = time, ahead = flag, full = flag, handicap = optional_index,
    free = optional_index, busy = optional_time,
  },
  snapshot = { session = index, index = index, log_term = index, config = config.decode },
  timeout_now = { handicap = optional_index },
  read_request = { context = index },
  read_response = { context = index, index = optional_index, reject = flag },
}

-- Terms and indices of a log never go down, and no entry is newer than its leader.
local function entries_fault(message)
  local entries, term = message.entries, message.prev_term
  if type(entries) ~= "table" then
    return "its entries are not a list"
  end
  for i = 1, #entries do
    local entry = entries[i]
    if type(entry) ~= "table" or entry.index ~= message.prev_index + i or number_type(entry.term) ~= "integer" then
      return ("its entry %d has the wrong index"):format(i)
    elseif entry.term < term or entry.term > message.term then
      return ("the term of its entry %d is out of order"):format(i)
    elseif type(entry.payload) ~= "string" then
      return ("its entry %d has no payload"):format(i)
    elseif entry.type == 3 and not config.decode(entry.payload) then
      return ("its entry %d is a malformed configuration"):format(i)
    elseif entry.type ~= 1 and entry.type ~= 2 and entry.type ~= 3 then
      return ("its entry %d is of an unknown type"):format(i)
    end
    term = entry.term
  end
end

-- Every message is checked, so each type's fields are also kept as lists: the required indexes, and the others.
local indexes_of, others_of = {}, {}
for kind, fields in pairs(M.fields) do
  indexes_of[kind], others_of[kind] = {}, {}
  for name, check in pairs(fields) do
    table.insert(check == index and indexes_of[kind] or others_of[kind], name)
  end
  table.sort(indexes_of[kind])
  table.sort(others_of[kind])
end

local ENTRY_TERM = {
  append = "prev_term", snapshot = "log_term", vote_request = "last_term", pre_vote_request = "last_term",
}
local REQUIRED = { sent = true, config = true } -- of the others

---@param message any  as a peer sent it
---@param to string  the id of this server
---@param members? table<string, any>  ids that are known to be valid
---@return string?  what is wrong with it
function M.fault(message, to, members)
  if type(message) ~= "table" then
    return "it is not a message"
  end
  local kind, from, term = message.type, message.from, message.term
  local indexes, others, entry_term = indexes_of[kind], others_of[kind], ENTRY_TERM[kind]
  if not indexes then
    return "its type is unknown"
  elseif not (members and members[from] or config.is_id(from)) or from == to then
    return "its sender is invalid"
  elseif message.to ~= to then
    return "it is for another server"
  elseif not index(term) or term == 0 then
    return "its term is out of range"
  end
  for i = 1, #indexes do
    local value = message[indexes[i]]
    if number_type(value) ~= "integer" or value < 0 or value >= MAX then
      return ("its %s is not valid"):format(indexes[i])
    end
  end
  for i = 1, #others do
    local name = others[i]
    if (message[name] ~= nil or REQUIRED[name]) and not M.fields[kind][name](message[name]) then
      return ("its %s is not valid"):format(name)
    end
  end
  if entry_term and message[entry_term] > term then
    return "it refers to an entry of a future term"
  elseif kind == "append" then
    return entries_fault(message)
  end
end

return M
