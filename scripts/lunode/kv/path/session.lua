-- A client's connection: what it is allowed, what it waits for, what it watches, when it sends no more. Runs no
-- commands.
local acl_check = require "lunode.kv.acl_check"
local channels = require "lunode.kv.node.channels"
local collections = require "lunode.util.collections"
local keys = require "lunode.kv.keys"
local orders = require "lunode.kv.path.order"

local M = {}

---Another group's node sends it for a client whose command waits here, and is to wait no longer: TIMEOUT or ERROR. It
---has no reply of its own, and is postponed like all that comes behind such a command: then nothing is left to do.
M.UNBLOCK = "\0unblock"

-- Each field has one module that writes it. The optional fields of other modules are absent from a new session.

---The state of one client's connection.
---@class lunode.kv.session
---@field node lunode.kv.node
---@field conn lunode.conn
---@field id integer  as CLIENT ID returns it
---@field protocol 2|3  the RESP version
---@field database integer   that it has selected
---@field name string  "" if the client has set none
---@field library table<"lib-name"|"lib-ver", string>?  as CLIENT SETINFO has set them
---@field no_touch boolean?  its commands leave the idle times of keys unchanged
---@field spelling string?  the last command name that arrived as a string, for the slow log
---@field deferred_exec string?  how it spells EXEC, which MONITOR shows after the commands
---@field is_held boolean?  its next command waits for the end of CLIENT PAUSE
---@field authenticated boolean
---@field lacks_certificate boolean?  it came in plaintext, which only other nodes may: see kv.path.servers
---@field user_name string    who it is
---@field user lunode.acl.user?  the same, where that one may not do everything
---@field permits table<lunode.kv.entry, lunode.kv.permit>|false  of `user`: see acl_check.permits
---@field ticket lunode.kv.ticket?  while the users that it is judged by are unknown or may be out of date
---@field created integer    milliseconds since the epoch
---@field last integer       when its last command came
---@field command table?     its last command
---@field order lunode.kv.order  of its commands and replies
---@field quiet boolean     the current command gets no reply
---@field is_plain boolean  it is in no mode that its commands have to be checked against, such as a transaction
---@field has_mode boolean  it is in such a mode other than a transaction
---@field only_queues boolean  a transaction is its only mode, and the keys of its commands need no check
---@field special boolean   it is not plain, has a `user`, or its order is busy: its commands need a closer look
---@field multi table?       what it has queued since MULTI
---@field subscriptions table?  the names and the counts of its subscriptions (kv.channels)
---@field tracking table?  its modes of CLIENT TRACKING (kv.path.tracking)
---@field watching table<string, table>?  the keys that it watches
---@field blocked lunode.kv.blocking_waiter?  it waits for an element
---@field closed boolean
---@field proposal lunode.kv.proposal?  in a cluster: with the last command of it that writes
---@field reads_after lunode.kv.proposal?  the last one that a read of it has waited for
---@field watch_id string?  in a cluster: of what it watches (kv.replicated_watches)
---@field read_mode "leader"|"stale"|nil  in a cluster: which state is good enough for it (nil: linearizable)
---@field max_age number  seconds: how old, for "stale"
---@field redirects boolean?  in a cluster: whether it is told who leads; nil: as the node is set
---@field is_node boolean  in one of many groups: it is another group's node, which passes on what its clients send
---@field find? fun(name: string, args: string[]): lunode.kv.entry?  then: which commands it has
---@field handshake lunode.raft.handshake?  while that is being found out (kv.groups.peers)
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
---@param fields table  those that differ from the defaults
---@return table session
function M.without_connection(node, fields)
  return collections.merge({
    node = node, id = 0, name = "", protocol = 2, database = 0, authenticated = true,
    set_busy = function() end,
    is_listener = function() return false end,
    set_name = methods.set_name, set_read_mode = methods.set_read_mode,
    quit = function() end,
    select = function(_, number)
      node.executor:select(number)
    end,
  }, fields)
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
    permits = false,
    created = now,
    last = now,
    order = nil,
    is_busy = false,
    is_plain = true,
    special = false,
    gets_names = false, -- its commands come with their names as they were sent
    watching = nil,
    silence = nil, -- "off": it wants no replies; "skip": not the next one
    quiet = false, -- the command under way gets none
    monitors = false, -- it sees what the others send
    no_evict = nil,
    watched = false, -- it has sent WATCH since the last EXEC or DISCARD: so `watching` may still be filled
    closed = false,
    read_mode = nil,
    max_age = 0,
    redirects = redirects,
    redirects_at_first = redirects,
    is_node = false,
    find = nil,
    epoch = 0,
    set_multi = methods.set_multi, -- without a lookup in the metatable
  }, session_mt)
  self.order = orders.new(self)
  node.acl:welcome(self)
  self:update()
  return self
end

---To be called when one of these has changed.
function methods:update()
  local node = self.node
  local gets_names = node.monitors.count > 0 or node.settings.slower_than == 0 -- both show each name as it was sent
  self.has_mode = false
  if gets_names or self:is_listener() or self.silence or node.paused or node.lasting or self.no_touch or self.tracking
    or not self.authenticated or self.ticket or self.lacks_certificate then
    self.has_mode = true
  end
  self.permits = self.user and acl_check.permits(self.user) or false
  self:set_multi(self.multi)
  if gets_names ~= self.gets_names then
    self.gets_names = gets_names
    self.conn:set { short_messages = not gets_names }
  end
end

---@param multi table?
function methods:set_multi(multi)
  local is_plain = not (multi or self.has_mode)
  self.multi, self.is_plain, self.special = multi, is_plain, self.is_busy or not is_plain or self.permits ~= false
  self.only_queues = multi and not (self.has_mode or self.node.router.is_sharded) or false
end

---@param name string
function methods:set_spelling(name)
  self.spelling = name
end

---For its order.
---@param is_busy boolean
function methods:set_busy(is_busy)
  self.is_busy, self.special = is_busy, is_busy or not self.is_plain or self.permits ~= false
end

---Whether it has subscriptions, and a protocol in which messages look like replies.
---@return boolean
function methods:is_listener()
  return self.subscriptions ~= nil and self.protocol == 2 and channels.class(self) == "pubsub"
end

---@param authenticated boolean
function methods:set_authenticated(authenticated)
  self.authenticated = authenticated
  self.conn:set { authenticated = authenticated, queue_replies = authenticated } -- until then, its memory is small
  self:update()
end

---@param name string
function methods:set_name(name)
  self.name = name
end

---@param attribute "lib-name"|"lib-ver"
---@param value string
function methods:set_library(attribute, value)
  self.library = self.library or {}
  self.library[attribute] = value
end

---@param is_on boolean
function methods:set_no_touch(is_on)
  self.no_touch = is_on or nil
  self:update()
end

---@param is_held boolean
function methods:set_held(is_held)
  self.is_held = is_held or nil
end

---@param name string
---@param user lunode.acl.user?  nil if the user may do everything
function methods:set_user(name, user)
  self.user_name, self.user = name, user
end

---@param mode "leader"|"stale"|nil
---@param max_age number?  seconds (default: no limit)
---@param redirects true?  the client has shown that it is cluster-aware
function methods:set_read_mode(mode, max_age, redirects)
  self.read_mode, self.max_age, self.redirects = mode, max_age or math.huge, redirects or self.redirects
end

---@param is_on boolean
function methods:set_no_evict(is_on)
  self.no_evict = is_on or nil
  self.node.client_memory:set_exempt(self.conn, is_on)
end

---@param silence "off"|"skip"|"skipped"|nil
function methods:set_silence(silence)
  self.silence = silence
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
  self.lacks_certificate = nil
  self:set_authenticated(true)
end

---RESET. The caller has ended its transaction.
function methods:reset()
  self:select(0)
  self.name, self.read_mode, self.redirects, self.silence = "", nil, self.redirects_at_first, nil
  self:unwatch()
  self.node.monitors:remove(self)
  self.node.tracking:stop(self)
  self.node.channels:forget(self)
  self:set_no_evict(false)
  self:set_no_touch(false)
  self.node.acl:welcome(self)
  self:set_protocol(2)
end

---Takes no further commands, and closes after the last reply.
function methods:quit()
  self.order:quit()
end

---Its connection has closed.
function methods:end_()
  self.closed = true
  self.node.router:forget(self)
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
  return not (self.is_node or self.blocked or self.is_held or self.monitors or self.order.route)
    and channels.class(self) == "normal"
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
    watching[tagged] = { token = self.node.watches:add(tagged), existed = value ~= nil, since = db.now }
    self.node.changes:update()
  end
end

---@return integer
function methods:count_watched()
  local count = 0
  for _ in pairs(self.watching or {}) do
    count = count + 1
  end
  return self.watch_id and self.node.writes.watching:count_keys(self.watch_id) or count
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
    local database, name = keys.untag(key)
    same = same and node.watches:is_same(key, was.token, was.existed)
      and not (was.existed and node.db:has_expired(database, name))
      and not node.db:has_lost_fields(database, name, was.since)
    node.watches:remove(key)
  end
  if watching then
    node.changes:update()
  elseif self.watch_id then
    node.writes.watching:leave(self)
  end
  return same
end

-- ---- CLIENT LIST

---An address as CLIENT LIST shows it.
---@param host string?
---@param port integer?
---@return string
function M.address(host, port)
  if not host then
    return "" -- it closed meanwhile
  end
  return (host:find(":", 1, true) and "[%s]:%d" or "%s:%d"):format(host, port)
end

local function flags_of(session)
  local is_blocked = session.blocked or session.is_held or session:waits_elsewhere()
  local flags = (session.monitors and "O" or "") .. (channels.class(session) == "pubsub" and "P" or "")
    .. (session.multi and "x" or "") .. (is_blocked and "b" or "") .. (session.tracking and "t" or "")
    .. (session.tracking and session.tracking.bcast and "B" or "") .. (session:has_dirty_keys() and "d" or "")
    .. (session.order.is_leaving and "c" or "") .. (session.no_evict and "e" or "")
    .. (session.no_touch and "T" or "")
    .. ((session.conn:peer() or ""):find("^unix:") and "U" or "")
  return flags ~= "" and flags or "N"
end

---One line of CLIENT LIST, with Redis's fields. Those we have no such thing for are as in an idle Redis.
---@param now integer
---@return string
function methods:describe(now)
  local conn, multi, count = self.conn, self.multi, channels.own_count
  local stats, library = conn:stats(), self.library or {}
  return table.concat({
    "id=" .. self.id,
    "addr=" .. M.address(conn:peer()),
    "laddr=" .. M.address(conn:sock()),
    "fd=" .. stats.fd,
    "name=" .. self.name,
    "age=" .. (now - self.created) // 1000,
    "idle=" .. (now - self.last) // 1000,
    "flags=" .. flags_of(self),
    "db=" .. self.database,
    "sub=" .. count(self, "channels"),
    "psub=" .. count(self, "patterns"),
    "ssub=" .. count(self, "shards"),
    "multi=" .. (multi and multi.count or -1),
    "watch=" .. self:count_watched(),
    "qbuf=" .. (stats.kept or 0),
    "qbuf-free=0 argv-mem=0",
    "multi-mem=" .. (multi and multi.bytes or 0),
    "rbs=0 rbp=0 obl=0 oll=0",
    "omem=" .. stats.queued,
    "tot-mem=" .. stats.queued + (multi and multi.bytes or 0),
    "events=r",
    "cmd=" .. (self.command and self.command.name or "NULL"),
    "user=" .. (self.user_name or "default"),
    "redir=" .. (self.tracking and self.tracking.redirect or -1),
    "resp=" .. self.protocol,
    "lib-name=" .. (library["lib-name"] or ""),
    "lib-ver=" .. (library["lib-ver"] or ""),
  }, " ") .. "\n"
end

-- ---- output

---Sends bytes that are replies. They queue up where the client does not read: it may send a whole pipeline first. What
---that may take is bounded in kv.node.limits.
---@param bytes string
function methods:write(bytes)
  if not self.closed then
    self.conn:write(bytes)
  end
end

return M
