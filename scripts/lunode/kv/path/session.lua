-- A client's connection: what it is allowed, what it waits for, what it watches, when it sends no more. Runs no
-- commands.
local channels = require "lunode.kv.node.channels"
local keys = require "lunode.kv.keys"
local logger = require "lunode.logger"
local loop = require "lunode.loop"

local M = {}

-- Commands of one connection that wait: then it sends no more, until half of them have their replies.
local MOST_WAITING = 1024

-- What it has sent behind a command that blocks: past that, it is closed.
local MOST_POSTPONED_BYTES = 64 << 20

---Another group's node sends it for a client whose command waits here, and is to wait no longer: TIMEOUT or ERROR. It
---has no reply of its own, and is postponed like all that comes behind such a command: then nothing is left to do.
M.UNBLOCK = "\0unblock"

local COMMAND_BYTES = 256 -- of a command, beside its words

---@class lunode.kv.session
---@field node lunode.kv.node
---@field conn lunode.conn
---@field id integer
---@field protocol 2|3
---@field database integer   that it has selected
---@field name string        "" where it has none
---@field authenticated boolean
---@field user_name string    who it is
---@field user lunode.acl.user?  the same, where that one may not do everything
---@field ticket lunode.kv.ticket?  while the users that it is judged by are unknown or may be out of date
---@field created integer    milliseconds since the epoch
---@field last integer       when its last command came
---@field command table?     its last command
---@field waiting integer    commands whose replies are still to come
---@field special boolean   more has to be asked about what it sends: it waits for replies, or is in a transaction, or …
---@field multi table?       what it has queued since MULTI
---@field subscriptions table?  the names and the counts of its subscriptions (kv.channels)
---@field watching table<string, table>?  the keys that it watches
---@field blocked lunode.kv.blocking_waiter?  it waits for an element
---@field postponed table?   what it has sent behind a command that may block
---@field closed boolean
---@field proposal lunode.kv.proposal?  in a cluster: with the last command of it that writes
---@field watch_id string?  in a cluster: of what it watches (kv.replicated_watches)
---@field read_mode "leader"|"stale"|nil  in a cluster: which state is good enough for it (nil: linearizable)
---@field max_age number  seconds: how old, for "stale"
---@field redirects boolean?  in a cluster: whether it is told who leads; nil: as the node is set
---@field is_node boolean  in one of many groups: it is another group's node, which passes on what its clients send
---@field find? fun(name: string, args: string[]): lunode.kv.entry?  then: which commands it has
---@field handshake lunode.raft.handshake?  while that is being found out (kv.groups.peers)
---@field places lunode.kv.places?  while commands of it are under way in other groups
---@field own_link lunode.kv.link?  to another group's node: for commands of it that block
---@field unblocks "TIMEOUT"|"ERROR"|nil  of another group's node: its command that is on its way is not to wait
---@field epoch integer  of the ways that its commands under way have taken (kv.groups.order)
---@field fenced table<integer, boolean>?  of another group's node: slots that it is refused for now
---@field watched_slot integer?  of the keys that it watches, wherever they are
---@field watched_keys string[]?  the same where they may be in several slots
local methods = {}
local session_mt = { __name = "lunode.kv.session", __index = methods }

---What stands for the session of a command whose client has no connection.
---@param node lunode.kv.node
---@param fields {answer: fun(self, bytes: string)}  and whatever else differs
---@return table session
function M.without_connection(node, fields)
  local session = {
    node = node, id = 0, name = "", protocol = 2, database = 0, authenticated = true, waiting = 0,
    wait = function() end,
    quit = function() end,
    select = function(_, number)
      node.executor:select(number)
    end,
  }
  for name, value in pairs(fields) do
    session[name] = value
  end
  return session
end

---@param node lunode.kv.node
---@param conn lunode.conn
---@param id integer
---@param now integer
---@param redirects? boolean  as it comes by a port where all are told who serves a key
---@return lunode.kv.session
function M.new(node, conn, id, now, redirects)
  local self = setmetatable({
    node = node,
    conn = conn,
    id = id,
    protocol = 2,
    database = 0,
    name = "",
    authenticated = true,
    user_name = "default",
    user = nil,
    ticket = nil,
    created = now,
    last = now,
    command = nil,
    waiting = 0,
    special = false,
    gets_names = false, -- its commands come with their names as they were sent
    multi = nil,
    subscriptions = nil,
    watching = nil,
    blocked = nil,
    postponed = nil,
    postponed_bytes = 0,
    silence = nil, -- "off": it wants no replies; "skip": not the next one
    quiet = false, -- the command under way gets none
    asked = 0, -- of the commands that have ever waited: how many there were,
    answered = 0, -- how many have been answered,
    muted = nil, -- and the numbers of those that get no reply
    monitors = false, -- it sees what the others send
    no_evict = nil,
    tracking = nil,
    watched = false, -- it has sent WATCH since the last EXEC or DISCARD: so `watching` may still be filled
    crowded = false, -- too many wait
    leaving = false,
    closed = false,
    proposal = nil,
    watch_id = nil,
    read_mode = nil,
    max_age = 0,
    redirects = redirects,
    redirects_at_first = redirects,
    is_node = false,
    find = nil,
    handshake = nil,
    places = nil,
    own_link = nil,
    unblocks = nil,
    epoch = 0,
    fenced = nil,
    watched_slot = nil,
    watched_keys = nil,
  }, session_mt)
  node.acl:welcome(self)
  self:update()
  return self
end

---To be called when one of these has changed.
function methods:update()
  local node = self.node
  self.special = self.waiting > 0 or self.multi ~= nil or self.postponed ~= nil or self:is_listener()
    or self.silence ~= nil or node.paused ~= nil or node.lasting ~= nil or node.monitors.count > 0
    or self.tracking ~= nil or not self.authenticated or self.user ~= nil or self.ticket ~= nil
    or node.cluster ~= nil -- there all commands wait
  local gets_names = node.monitors.count > 0 or node.cluster ~= nil -- or it would cost more than it saves
  if gets_names ~= self.gets_names then
    self.gets_names = gets_names
    self.conn:set { short_messages = not gets_names }
  end
end

---Whether it has subscriptions, and a protocol in which messages look like replies.
---@return boolean
function methods:is_listener()
  return self.subscriptions ~= nil and self.protocol == 2 and channels.class(self) == "pubsub"
end

---@param authenticated boolean
function methods:set_authenticated(authenticated)
  self.authenticated = authenticated
  self.conn:set { authenticated = authenticated } -- until then, commands are bounded tightly
  self:update()
end

---@param protocol 2|3  of its replies, from the one under way on
function methods:set_protocol(protocol)
  self.protocol = protocol
  self.conn:set { protocol = protocol }
  self:update()
end

---What it sends from now on is about another database.
---@param number integer
function methods:select(number)
  self.database = number
  self.node.executor:select(number)
end

---It is another group's node: it may do everything, and has checked what its clients may.
---@param name string  GROUP/ID
---@param find fun(name: string, args: string[]): lunode.kv.entry?
function methods:become_node(name, find)
  self.name, self.is_node, self.find, self.redirects, self.user, self.user_name = name, true, find, true, nil, ""
  self:set_authenticated(true)
end

---Back to how a new connection is: RESET. Its database is that already (kv.commands.connection).
function methods:reset()
  self.name, self.read_mode, self.redirects = "", nil, self.redirects_at_first
  self.multi, self.watched, self.silence, self.quiet, self.no_evict = nil, false, nil, false, nil
  self:unwatch()
  self.node.monitors:remove(self)
  self.node.tracking:stop(self)
  self.node.channels:forget(self)
  self.node.channels:set_limit(self)
  self.node.acl:welcome(self)
  self:set_protocol(2)
end

---Takes no further commands.
function methods:leave()
  self.leaving = true
  self.conn:pause()
end

---Takes no further commands, and closes once the reply of this one is sent.
function methods:quit()
  self:leave()
  if self.places then
    self.places.ends = true
    return
  end
  loop.defer(function()
    self.conn:close()
  end)
end

---Its connection has closed.
function methods:end_()
  self.closed = true
  if self.own_link then
    self.own_link:abort()
  end
  self:unwatch()
  self.node.monitors:remove(self)
  self.node.tracking:stop(self)
  self.node.blocking:forget(self)
  self.node.channels:forget(self)
end

---Whether a command of it that blocks is under way in another group.
---@return boolean
function methods:waits_elsewhere()
  return self.own_link ~= nil and self.own_link:first() ~= nil
end

---Whether it may be closed because it has sent nothing for long: `timeout`.
---@return boolean
function methods:may_time_out()
  return not (self.is_node or self.blocked or self.monitors or self.places) and channels.class(self) == "normal"
end

-- ---- keys that it watches

---@param key string
---@param db lunode.kv.db
function methods:watch(key, db)
  local watching = self.watching or {}
  self.watching = watching
  local tagged = keys.tag(db.number, key)
  if not watching[tagged] then
    local _, value = db:find(key)
    watching[tagged] = { token = self.node.watches:add(tagged), existed = value ~= nil }
    self.node.changes:update()
  end
end

---Whether a key that it watches has changed.
---@return boolean
function methods:has_dirty_keys()
  for key, was in pairs(self.watching or {}) do
    if not self.node.watches:is_same(key, was.token, was.existed) then
      return true
    end
  end
  return false
end

---Watches no key any more.
---@return boolean same  none of them had changed
function methods:unwatch()
  local watching, node, same = self.watching, self.node, true
  self.watching = nil
  for key, was in pairs(watching or {}) do
    same = same and node.watches:is_same(key, was.token, was.existed)
      and not (was.existed and node.db:has_expired(keys.untag(key)))
    node.watches:remove(key)
  end
  if watching then
    node.changes:update()
  elseif self.watch_id then
    node.writes.watching:leave(self)
  end
  return same
end

-- ---- commands that wait

---One more command waits.
function methods:wait()
  self.waiting, self.asked = self.waiting + 1, self.asked + 1
  self.special = true
  if self.quiet then
    self.muted = self.muted or {}
    self.muted[self.asked] = true
  end
  if self.waiting >= MOST_WAITING then
    self:crowd()
  end
end

---It sends no more before it has replies.
function methods:crowd()
  self.crowded = true
  self.conn:pause()
end

---Replies to the command that has waited longest, of those that run here.
---@param bytes string
function methods:answer(bytes)
  if self.places then
    self.places:fill(self.places:next_own(), bytes)
  else
    self:reply(bytes)
  end
end

---Replies to the command that has waited longest.
---@param bytes string
function methods:reply(bytes)
  self.waiting, self.answered = self.waiting - 1, self.answered + 1
  if self.waiting == 0 and not self.node.cluster then
    self:update()
  end
  local muted = self.muted
  if muted and muted[self.answered] then
    muted[self.answered] = nil
  else
    self:write(bytes)
  end
  if self.crowded and self.waiting <= MOST_WAITING // 2 then
    self.crowded = false
    if not (self.leaving or self.closed) then
      self.conn:resume()
    end
  end
end

---Sends bytes that are replies. They queue up where the client does not read: it may send a whole pipeline first. What
---that may take is bounded in kv.node.limits.
---@param bytes string
function methods:write(bytes)
  if not self.closed then
    self.conn:write(bytes)
  end
end

-- ---- commands behind one that may block

---What comes from now on waits until `run_postponed`. Connections are read on, as else nobody would see them close.
function methods:postpone_next()
  self.postponed = self.postponed or {}
  self.special = true
end

---Whether the command that they wait for has its reply: it was the last one to be sent.
---@return boolean
function methods:is_answered()
  return not self.blocked and self.waiting == 0
end

---@param name string
---@param args string[]
function methods:postpone(name, args)
  local postponed = self.postponed
  postponed[#postponed + 1] = { name = name, args = args }
  self.postponed_bytes = self.postponed_bytes + COMMAND_BYTES + #name
  for i = 1, #args do
    self.postponed_bytes = self.postponed_bytes + #args[i]
  end
  if self.postponed_bytes > MOST_POSTPONED_BYTES then
    logger.warn("closed a connection that has sent %d commands behind one that blocks", #postponed)
    self.conn:abort()
  end
end

---Runs what was postponed, up to the next command that blocks.
function methods:run_postponed()
  local postponed = self.postponed or {}
  self.postponed, self.postponed_bytes = nil, 0
  self:update()
  for i, one in ipairs(postponed) do
    if self.closed then
      return
    elseif self.postponed then
      self:postpone(one.name, one.args)
    else
      self.node.receive(self, one.name, one.args)
    end
    postponed[i] = false
  end
end

return M
