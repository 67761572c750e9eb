-- What goes to the other members of a cluster and comes from them, and who is believed to be one. Part of driver.lua:
-- methods of a driver.

local barrier = require "lunode.barrier"
local configs = require "lunode.raft.core.config"
local events = require "lunode.raft.links.events"
local founding = require "lunode.raft.admin.founding"
local join = require "lunode.raft.admin.join"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local requests = require "lunode.raft.driver.requests"
local storage = require "lunode.raft.storage"
local transport = require "lunode.raft.links.transport"

local M = {}

local call_owner = requests.call

M.MAX_PAYLOAD = 16 << 20
local MAX_MESSAGE = M.MAX_PAYLOAD + (4 << 20)
local MUCH = 256 << 10 -- bytes
local PLENTY = 2 << 30 -- free bytes that suffice for any one command
local WAS_REMOVED = "%s was removed from the cluster"
local REMOVED = "this member was removed from the cluster; stop its process"
local LAG = 3 -- seconds for which a member may lack something that is committed

-- What keeps a leader in office and elects one does not wait behind data: it goes ahead of them, too.
local ELECTION = {
  pre_vote_request = true, pre_vote_response = true, vote_request = true, vote_response = true,
}

-- Whether so much is on the way to a peer that a heartbeat would come late.
local function is_busy(self, id)
  local progress = self.core.peers[id]
  return progress and (progress.state ~= "replicate" or progress.inflight_bytes > MUCH) or false
end

---@param message table
---@param name? string  of the snapshot that was sent before it
function M:send_message(message, name)
  local to, type = message.to, message.type
  local handicap = self.health.handicap > 0 and self.health.handicap or nil
  if type == "heartbeat_response" then
    message.full, message.handicap, message.free = self:is_full() or nil, handicap, self:scarce_bytes()
  elseif type == "append_response" then -- a new leader gets one before it sends its first heartbeat
    message.free = self:scarce_bytes()
    message.full = message.free and self:is_full() or nil
  elseif type == "heartbeat" then
    local progress = self.core.peers[to]
    message.committed, message.handicap, message.match = self.core.commit, handicap, progress and progress.match
    message.match_term = progress and self.core.log:term(progress.match)
  end
  -- Heartbeats depend on no write of `self.store`. But a stalled leader must fall silent: it cannot hand over.
  local passes = (type == "heartbeat_response" or type == "heartbeat" and not self.health.causes["own stalled"])
    and barrier.is_holding()
  if message.ahead and self.transport:send_ahead(to, events.frame(message), passes) then -- the answer to one that was
    return
  end
  local entries = message.entries
  self.transport:send(to, events.frame(message, name), entries and #entries == 1 and #entries[1].payload or 0)
  if ELECTION[type] then
    self.transport:send_ahead(to, events.frame(message))
  elseif passes or type == "heartbeat" and is_busy(self, to) then
    message.ahead = true
    self.transport:send_ahead(to, events.frame(message), passes)
  end
end

---@param messages table[]
function M:send_all(messages)
  for i = 1, #messages do
    local message = messages[i]
    if message.type == "snapshot" then
      self.snapshots:send(message)
    else
      self:send_message(message)
    end
  end
end

local function says_full(_, _, code)
  return code ~= nil and storage.is_full(code)
end

---Whether the disk soon takes no more entries: the store cannot flush, or the reserve of the log is all that is left.
---@return boolean
function M:is_full()
  if self.closed then -- its owner's timers may still ask after a failure has closed the log and the store
    return false
  end
  local store = self.store
  local receiving = store and self.state.copies.receiving
  return self.backlog[1] ~= nil or store and says_full(store:room()) or receiving and says_full(receiving.store:room())
    or says_full(self.storage.log:room(self.reserve, false))
end

---The free bytes of the disk; nil if there are plenty.
---@return integer?
function M:scarce_bytes()
  if self.closed or loop.now() < self.plenty_until then -- saves a system call for each response
    return nil
  end
  local free = self.storage.log:free_bytes()
  self.plenty_until = free < PLENTY and 0 or loop.now() + self.options.heartbeat
  return free < PLENTY and free or nil
end

---Whether this member does not learn for now what is committed: its disk has no room for it, or it is slow, or lags so
---far behind that it is being sent a copy of the state, and that takes long.
---@return boolean
function M:is_behind()
  local now = loop.now()
  return self.health.is_halted or now < self.behind_at + self.options.election_timeout
    or self.core ~= nil and self.core.applied < self.lacks and now > self.lacks_since + LAG
end

---Reports that the entry being applied has used a later one. One entry can wait for many others, also on the leader, so
---a member that keeps up with them does not lag, although its applied index stays the same.
---@param index integer  of the later entry
function M:note_progress(index)
  if index >= self.lacks then
    self.lacks = 0
  end
end

-- The leader has told what is committed. What is not here yet is remembered until it is.
local function note_lag(self, message)
  local applied = self.core.applied
  if message.type == "heartbeat" and applied >= self.lacks and (message.committed or 0) > applied then
    self.lacks, self.lacks_since = message.committed, loop.now()
  end
end

local function deliver(self, message)
  if self.health.causes.forked then -- the leader's entries or snapshot would replace the only copy of its own
    return
  elseif self.health.floor or not self.health.causes.outdated then -- else it does not know yet what it has promised
    note_lag(self, message)
    self:step { type = "message", message = message }
  end
end

-- What a full disk cannot take counts as lost on the way: its sender tries again. The log's reserve is for what was
-- proposed before the leader knew, for a new leader's first entry, and for what frees space.
local function has_room(self, message)
  local entries = message.type == "append" and message.entries
  if type(entries) ~= "table" or #entries == 0 then
    return true
  elseif self.backlog[1] or self.health.causes.deleted then
    return false
  end
  local bytes = 0
  for i = 1, #entries do
    local payload = entries[i].payload
    bytes = bytes + (type(payload) == "string" and #payload or 0) + 64
  end
  return self.storage.log:room(bytes)
end

---Tells another member something that is no matter of Raft's. It comes in the order in which it was told, or it is lost
---with the connection, and `on_link` tells that.
---@param id string
---@param what any  that MessagePack can carry
---@return boolean sent  false: there is no connection to it
function M:tell(id, what)
  return not self.closed and self.transport:send(id, { "told", what })
end

-- Nodes have always sent admin requests with `tell`. The owner of a bare driver may tell anything, so there they have
-- frames of their own, which older releases ignore.
local function is_admin(self, kind, what)
  return (kind == "admin" or self.options.tells_admin and (kind == "told" or kind == "answer"))
    and type(what) == "table" and what[1] == "admin"
end

---Internal: sends a request of admin.lua.
---@param id string
---@param what any[]
---@return boolean sent
function M:tell_admin(id, what)
  return not self.closed and self.transport:send(id, { self.options.tells_admin and "told" or "admin", what })
end

-- A voter is one with the disk that the configuration has for it: who was let in before that was known here, under its
-- id, is not heard any more.
local function is_itself(self, from, disk)
  local member = self.core.config.members[from]
  return not (member and member.disk) or member.disk == disk
end

-- What a member says ahead of its data, as an answer.
local function on_ahead(self, from, frame)
  local message = not self.closed and self.core and events.decode(frame, from, self.id)
  if message and (ELECTION[message.type] or message.ahead) then
    deliver(self, message)
  end
end

local function on_frame(self, from, frame, reply, disk)
  local kind = frame[1]
  if self.closed then
    return
  elseif kind == "founding" then
    return founding.hear(self, from, frame, reply)
  elseif kind == "clock" then
    return self.clock:was_asked(from, frame, reply)
  elseif not self.core or not is_itself(self, from, disk) then
    return
  elseif kind == "snapshot" and not self.health.causes.forked then
    return self.snapshots:on_offer(from, frame, reply)
  elseif kind == "chunk" then
    return self.snapshots:on_chunk(from, frame, reply)
  elseif is_admin(self, kind, frame[2]) then
    return call_owner(self.admin.was_told, self.admin, from, frame[2], function(answer)
      reply { kind == "told" and "answer" or kind, answer }
    end)
  elseif kind == "told" then
    return call_owner(self.options.on_told, from, frame[2], function(answer)
      reply { "answer", answer }
    end)
  end
  local message = kind == "message" and events.decode(frame, from, self.id)
  if not message or message.type == "snapshot" and not self.snapshots:is_complete(message, frame[4]) then
    return
  elseif has_room(self, message) then
    deliver(self, message)
  else
    self.behind_at = loop.now()
    logger.debug("raft: no free disk space for the data that %s sends", from)
  end
end

---Has connections to the members there are.
function M:meet_members()
  local applied = configs.decode(self.applied_config)
  for _, id in ipairs((self.core and self.core.config or applied).ids) do
    self.transport:open(id)
  end
  for id in pairs(applied.removed) do -- nobody sees in which order
    self.transport:send_ahead(id, { "removed" }) -- the leader sends it no more entries
    self.transport:drop(id)
  end
  if applied.removed[self.id] then
    self.health:set("removed", REMOVED)
  end
end

local function address_of(self, id)
  local config = self.core and self.core.config or configs.decode(self.applied_config)
  local member = config.members[id]
  return member and member.address or self.transport:hint(id)
end

-- The disk of which a server is known: to all, or to this one.
local function disk_of(self, id)
  local member = self.core and self.core.config.members[id]
  if member and member.disk then
    return member.disk
  end
  return self.storage:disk_of(id)
end

-- Whoever has once been met with a disk must come with that one: without it, it has forgotten what it has promised.
local function accept(self, who, fn)
  local id, disk = who.id, who.disk
  if not configs.is_id(id) then
    return fn "the id is invalid"
  elseif self.storage.group == "" and who.group ~= "" then
    return self.storage:adopt(who.group, self:when_durable(function()
      accept(self, who, fn)
    end))
  end
  local known, err = disk_of(self, id)
  if self:was_removed(id) then
    fn(WAS_REMOVED:format(id))
  elseif err then
    fn(err)
  elseif known and known ~= disk then
    fn(("%s has a different disk than before, so it has lost its data; remove it, and add it under another id%s")
      :format(id, self.founding and "; if the cluster has never had a leader, start all members again with empty "
        .. "directories" or ""))
  elseif known then
    fn(nil)
  else
    self.storage:keep_disk(id, disk, function(failure)
      if failure and not self.closed then
        return self:fail(failure)
      end
      fn(failure)
      if self.founding and not failure then
        self.founding:learn(id, disk)
      end
    end)
  end
end

---@return lunode.raft.transport?
---@return string? err, lunode.code? code
function M:open_transport()
  local o = self.options
  return transport.open {
    id = self.id, cluster = o.cluster, disk = self.storage.disk, secret = o.secret, tls = o.tls, newest = o.protocol,
    format = o.format, oldest_format = o.oldest_format,
    listen = o.listen,
    group = function()
      return self.storage.group
    end,
    address = self:address(),
    patience = self.patience, max_message = MAX_MESSAGE,
    address_of = function(id)
      return address_of(self, id)
    end,
    accept = function(who, fn)
      accept(self, who, fn)
    end,
    on_question = function(id, frame, reply)
      join.answer(self, id, frame, reply)
    end,
    on_connected = function(id)
      self.clock:ask(id)
      self:step { type = "connected", peer = id }
      if self.founding then
        founding.say_to(self, id)
      end
      call_owner(self.options.on_link, id, true)
    end,
    on_refused = function(_, reason)
      if reason == WAS_REMOVED:format(self.id) then
        self.health:set("removed", REMOVED)
      end
    end,
    on_lost = function(id)
      self.snapshots:abort(id)
      call_owner(self.options.on_link, id, false)
      self.admin:end_questions(id)
    end,
    on_frame = function(id, frame, reply, disk)
      on_frame(self, id, frame, reply, disk)
    end,
    on_reply = function(id, frame)
      local kind = type(frame) == "table" and frame[1]
      if kind == "have" then
        self.snapshots:on_have(id, frame)
      elseif kind == "message" then
        on_ahead(self, id, frame)
      elseif kind == "removed" then
        self.health:set("removed", REMOVED)
      elseif kind == "clock" then
        self.clock:was_answered(id, frame)
      elseif kind and is_admin(self, kind, frame[2]) then
        call_owner(self.admin.was_answered, self.admin, id, frame[2])
      elseif kind == "answer" then
        call_owner(self.options.on_answer, id, frame[2])
      elseif kind == "founding" then
        founding.hear(self, id, frame)
      end
    end,
  }
end

return M
