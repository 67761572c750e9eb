-- Follows commands on one key through a cluster, as one member sees them: RAFT TRACE. `lunode trace` puts together what
-- all members have seen.
--
-- While a trace runs, its functions stand in front of those methods of this node that a command goes through; when it
-- ends they are gone, so that it costs nothing then. A command is known everywhere by the proposal that it is in:
-- (origin, number), see cluster/replicated.lua.

local batch = require "lunode.batch"
local getkeys = require "lunode.kv.getkeys"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local options = require "lunode.net.options"
local proposals = require "lunode.kv.cluster.proposals"

local M = {}

local TAG, TAG_BYTES = proposals.TAG, proposals.TAG_BYTES
local MOST_SEEN = 20 -- commands
local MOST_EVENTS = 50 -- of each
local MOST_MARKS = 1000
local MOST_TEXT = 64 -- bytes of a command that are told

---@class lunode.kv.trace
---@field seen { id: string, events: { [1]: number, [2]: string }[] }[]  what became of commands: when, and what
---@field private key string
---@field private by_id table<string, table>
---@field private waiting table[]  commands that came here, and are on no way yet
---@field private reads table[]    those that wait for the leader's word
---@field private synced table[]   entries that are not on the disk here yet
---@field private commit integer   the last entry that is known to be committed
---@field private marks table<string, table>  how far the log was: rings of { time, index }
---@field private undo function[]
---@field private timer lunode.timer
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.trace" }

local function add(seen, what, time)
  if seen and time and #seen.events < MOST_EVENTS then
    seen.events[#seen.events + 1] = { time, what }
  end
end

local function new_seen(self, id)
  if #self.seen >= MOST_SEEN then
    return nil
  end
  local seen = { id = id, events = {} }
  self.seen[#self.seen + 1] = seen
  return seen
end

-- What is known of the command that a proposal has, by what stands in front of that.
local function seen_of(self, origin, number)
  local id = ("%016x-%d"):format(origin, number)
  self.by_id[id] = self.by_id[id] or new_seen(self, id)
  return self.by_id[id]
end

-- Whether a batch has a command on the key.
local function has_key(self, bytes, position)
  if not bytes:find(self.key, position, true) then
    return false
  end
  local function look(next_position, _, first, ...)
    for _, word in ipairs(type(first) == "table" and first or { first, ... }) do
      if word == self.key then
        return true
      end
    end
    return next_position and look(batch.next(bytes, next_position)) or false
  end
  return look(batch.next(bytes, position))
end

-- ---------------------------------------------------------------- how far the log is

local function mark(self, what, index)
  local ring = self.marks[what]
  ring.next = ring.next % MOST_MARKS + 1
  ring[ring.next] = { loop.time(), index }
end

-- When the log was as far as an index.
local function time_of(self, what, index)
  local first
  for _, one in ipairs(self.marks[what]) do
    if one[2] >= index and (not first or one[1] < first) then
      first = one[1]
    end
  end
  return first
end

local function was_synced(self, index)
  mark(self, "durable", index)
  for i = #self.synced, 1, -1 do
    if self.synced[i].index <= index then
      add(table.remove(self.synced, i).seen, "durable", loop.time())
    end
  end
end

-- ---------------------------------------------------------------- what stands in front of the node's methods

-- fn(original, object, ...) instead of a method, until the trace ends.
local function stand_before(self, object, name, fn)
  local before, original = rawget(object, name), assert(object[name], name)
  object[name] = function(...)
    return fn(original, ...)
  end
  self.undo[#self.undo + 1] = function()
    object[name] = before
  end
end

local function describe(session, entry, args)
  local host, port
  if session and session.conn then
    host, port = session.conn:peer()
  end
  local text = logger.escape((entry.name:upper():gsub("|", " ") .. " " .. table.concat(args, " ")):sub(1, MOST_TEXT))
  return ("received from %s: %s"):format(host and port and options.join(host, port) or "the node itself", text)
end

local function uses_key(self, entry, args)
  for _, found in ipairs(getkeys.has_keys(entry) and getkeys.find(entry, args) or {}) do
    if args[found.at] == self.key then
      return true
    end
  end
  return false
end

-- A command comes from a client.
local function on_submit(self, submit, writes, request)
  local args = request.args
  if not (args and request.session and uses_key(self, request.entry, args)) then
    return submit(writes, request)
  end
  local time, text = loop.time(), describe(request.session, request.entry, args)
  submit(writes, request)
  local proposal = writes.filling
  proposal = proposal and proposal.requests[#proposal.requests] == request and proposal or nil
  local seen = { events = { { time, text } } }
  if proposal or writes.reads:last() == request then
    local on_done = request.on_done or function() end
    request.on_done = function(...)
      add(seen, "answered", loop.time())
      on_done(...)
    end
  else
    add(seen, "answered from local state", loop.time())
  end
  if proposal then
    seen.proposal = proposal
    self.waiting[#self.waiting + 1] = seen
  elseif #self.seen < MOST_SEEN then
    seen.id = ("read-%d"):format(#self.seen)
    self.seen[#self.seen + 1] = seen
    self.reads[#self.reads + 1] = seen
  end
end

-- Reads ask how far the log is, all of a moment together.
local function on_read(self, read, driver, fn, seconds)
  local reads = self.reads
  self.reads = {}
  for _, seen in ipairs(reads) do
    add(seen, "requested a read index from " .. (driver:leader() or "an unknown leader"), loop.time())
  end
  return read(driver, function(ok, err)
    for _, seen in ipairs(reads) do
      add(seen, ok and "caught up with the read index" or "no leader has answered", loop.time())
    end
    fn(ok, err)
  end, seconds)
end

-- Proposals leave: each has its number then, and another one where it is sent again.
local function on_pump(self, pump, list)
  pump(list)
  for i = #self.waiting, 1, -1 do
    local seen = self.waiting[i]
    local proposal, driver = seen.proposal, list.driver
    if proposal.number and proposal.number ~= seen.number then
      seen.number = proposal.number
      local id = ("%016x-%d"):format(list.origin, proposal.number)
      if not seen.id and #self.seen < MOST_SEEN then
        self.seen[#self.seen + 1] = seen
      end
      seen.id, self.by_id[id] = id, seen
      add(seen, driver:is_leader() and "proposed" or "forwarded to " .. driver:leader(), loop.time())
    end
    if proposal.done then
      table.remove(self.waiting, i)
    end
  end
end

-- Another member forwards to this one, which leads.
local function on_forwarded(self, take, list, from, what, ...)
  local payload = what[4]
  if type(payload) == "string" and #payload > TAG_BYTES and has_key(self, payload, TAG_BYTES + 1) then
    local origin, number = TAG:unpack(payload)
    add(seen_of(self, origin, number), "received from " .. from, loop.time())
  end
  return take(list, from, what, ...)
end

local function on_step(self, commit, event, update)
  if event.type == "persisted" then
    was_synced(self, event.index)
  end
  if update.proposed then
    mark(self, "in the log", update.proposed.last)
  end
  if commit > self.commit then
    self.commit = commit
    mark(self, "committed", commit)
  end
end

-- Once for each entry, however long a script in it lasts.
local function on_apply(self, apply, entry)
  if not has_key(self, entry.bytes, entry.at + TAG_BYTES) then
    return apply(entry)
  end
  local origin, number = TAG:unpack(entry.bytes, entry.at)
  local seen, index = seen_of(self, origin, number), entry.index
  add(seen, ("in the log, entry %d of term %d"):format(index, entry.term), time_of(self, "in the log", index))
  local durable = time_of(self, "durable", index)
  add(seen, "durable", durable)
  if seen and not durable then
    self.synced[#self.synced + 1] = { seen = seen, index = index }
  end
  add(seen, "committed", time_of(self, "committed", index))
  apply(entry)
  add(seen, "applied", loop.time())
end

-- ---------------------------------------------------------------- its life

---Ends it; what it has seen stays.
function methods:close()
  self.timer:close()
  for i = #self.undo, 1, -1 do
    self.undo[i]()
  end
  self.undo = {}
end

---@param node lunode.kv.node  a member of a cluster that has read its log
---@param key string
---@param seconds number
---@return lunode.kv.trace
function M.start(node, key, seconds)
  local self = setmetatable({
    key = key, seen = {}, by_id = {}, waiting = {}, reads = {}, synced = {}, undo = {}, timer = nil,
    commit = node.cluster:commit_index(),
    marks = { ["in the log"] = { next = 0 }, durable = { next = 0 }, committed = { next = 0 } },
  }, metatable)
  local function before(object, name, fn)
    stand_before(self, object, name, function(...)
      return fn(self, ...)
    end)
  end
  before(node.writes, "submit", on_submit)
  before(node.writes, "runs_now", function() end) -- every command has to pass `submit`, with its arguments
  before(node.writes.sequences, "accepts", function() end)
  before(node.writes.applier, "run", on_apply)
  before(node.writes.proposals, "pump", on_pump)
  before(node.writes.proposals, "was_told", on_forwarded)
  before(node.cluster, "read_index", on_read)
  node.cluster:trace_steps(function(event, update)
    on_step(self, node.cluster:commit_index(), event, update)
  end)
  self.undo[#self.undo + 1] = function()
    node.cluster:trace_steps(nil)
  end
  self.timer = loop.timer(seconds, function()
    self:close()
  end)
  node.timers.trace = self.timer -- it does not keep the node from its end
  return self
end

return M
