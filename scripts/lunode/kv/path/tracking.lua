-- CLIENT TRACKING: clients that cache what they read are told which keys have changed. Not which clients have which
-- values: a key that was read is remembered until it changes, then it is told once and forgotten.
--
-- A session with tracking is diverted, so reads of the others cost nothing. What has changed goes out at the end of the
-- turn, behind the replies; in BCAST mode by prefixes, which needs no memory of keys.
local acl_check = require "lunode.acl.check"
local errors = require "lunode.kv.errors"
local getkeys = require "lunode.kv.getkeys"
local prefix_map = require "lunode.util.prefix_map"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"

local M = {}

local MOST_OWED = 10000 -- messages that a session gets later: past that, it is told that all have changed
local CHANNEL = "__redis__:invalidate"

---@class lunode.kv.tracking
---@field count integer  number of sessions with tracking enabled
local methods = {}
local tracking_mt = { __name = "lunode.kv.tracking", __index = methods }

---@param node lunode.kv.node
---@return lunode.kv.tracking
function M.new(node)
  return setmetatable({
    node = node,
    count = 0,
    sessions = {}, -- as keys
    readers = {}, -- key → session → the turn in which it last read the key
    prefixes = prefix_map.new(), -- of BCAST: prefix → {prefix, sessions as keys}
    tags = {}, -- hash tag → {sessions as keys, told: the keys invalidated since the last read, count of those}
    turn = 0,
    keys = 0, -- how many are remembered
    changed = nil, -- tracked keys that have changed in this turn, in order: { key, by: the session that did it }
    flushed = nil, -- all of them have: "here", or only "elsewhere", in another group
    owing = {}, -- session → what it is told once it has all replies that are older
  }, tracking_mt)
end

local function ordered_sessions(set)
  return sorted.keys(set, function(a, b)
    return a.id < b.id
  end)
end

-- ---- who tracks

---@param is_on true?
local function set_prefixes(self, session, is_on)
  for _, prefix in ipairs(session.tracking.prefixes) do
    local listeners = self.prefixes.values[prefix] or { prefix = prefix, sessions = {} }
    listeners.sessions[session] = is_on
    self.prefixes:set(prefix, next(listeners.sessions) and listeners or nil)
  end
end

---@param session lunode.kv.session
---@param modes table  redirect, bcast, optin, optout, noloop, prefixes
function methods:start(session, modes)
  if not session.tracking then
    self.count = self.count + 1
    self.sessions[session] = true
  end
  session.tracking = modes -- it has all earlier prefixes
  set_prefixes(self, session, true)
  session:update()
  self.node.changes:update()
end

---@param session lunode.kv.session
function methods:stop(session)
  if session.tracking then
    set_prefixes(self, session, nil)
    session.tracking = nil
    self.sessions[session], self.owing[session] = nil, nil
    self.count = self.count - 1
    if not session.closed then
      session:update()
    end
    self.node.changes:update()
    if self.count == 0 then
      self.readers, self.tags, self.keys, self.changed = {}, {}, 0, nil
    end
  end
end

local function add_reader(self, key, session, turn)
  local readers = self.readers[key]
  if not readers then
    readers = {}
    self.readers[key], self.keys = readers, self.keys + 1
  end
  readers[session] = turn
end

local function is_over_limit(self)
  local limit = self.node.settings.tracked_keys
  return limit > 0 and self.keys > limit
end

local function remember_key(self, session, key)
  add_reader(self, key, session, self.turn)
  if is_over_limit(self) then
    self:touch_all()
  end
end

local function tag_of(key)
  local open = key:find("{", 1, true)
  return open and key:match("^{([^}]+)}", open) or key
end

-- Another group does not report which keys a script or a handler has read. The keys that it derives from a declared
-- one have the same hash tag, so all of those are invalidated for the client.
local function remember_tag(self, session, key)
  local tag = self.tags[tag_of(key)] or { sessions = {}, count = -1 }
  self.tags[tag_of(key)], self.keys = tag, self.keys - tag.count
  tag.sessions[session], tag.told, tag.count = true, {}, 0
end

local function remember(self, session, entry, args, is_elsewhere)
  if (entry.reads or is_elsewhere and (entry.lasts or entry.custom)) and getkeys.has_keys(entry) then
    for _, key in ipairs(getkeys.find(entry, args) or {}) do
      if is_elsewhere and (entry.lasts or entry.custom) and not entry.write then
        remember_tag(self, session, args[key.at])
      end
      remember_key(self, session, args[key.at])
    end
  end
end

---Tracks the keys of a session's read command, whose result the client may cache.
---@param session lunode.kv.session
---@param entry table
---@param args string[]
function methods:saw(session, entry, args)
  local modes = session.tracking
  local caching = modes.caching
  local all = self.node.router.is_sharded and not session.redirects -- as for those that other groups run
  modes.remembers = not modes.bcast and (all or not (modes.optin and not caching or modes.optout and caching == false))
  if modes.remembers then
    remember(self, session, entry, args)
  end
end

---CLIENT CACHING covers one command, which can be a whole transaction or script.
---@param session lunode.kv.session
function methods.end_command(_, session)
  if session.tracking then
    session.tracking.caching = nil
  end
end

local command_metatable = { __close = function(command, err)
  if not errors.is_restart(err) then
    command.tracking:end_command(command.session)
  end
end }

---As `saw`, for the executor.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return table? guard  to be closed at the end of the command
function methods:begin(session, entry, args)
  self:saw(session, entry, args)
  local may_have_flag = session.tracking.caching ~= nil or entry.name == "exec"
  local is_outermost = entry == session.command and not self.node.ctx.in_transaction
  if may_have_flag and is_outermost and not entry.name:find "^client|" then
    return setmetatable({ tracking = self, session = session }, command_metatable)
  end
end

---Like `saw`, for a command of the session's running script or handler.
---@param session lunode.kv.session
---@param entry table
---@param args string[]
function methods:saw_in_script(session, entry, args)
  if session.tracking.remembers then
    remember(self, session, entry, args)
  end
end

---Like `saw`, for a key that the session's running handler reads through `ctx.db`.
---@param session lunode.kv.session
---@param key string
function methods:saw_key(session, key)
  if session.tracking.remembers then
    remember_key(self, session, key)
  end
end

---Like `saw`, for a command that other groups run. CLIENT CACHING may still be pending, so it tracks all keys,
---including all declared keys of a script or a custom command.
---@param session lunode.kv.session
---@param entry table
---@param args string[]
function methods:sees_elsewhere(session, entry, args)
  if not session.tracking.bcast then
    self.node.groups.each_command(entry, args, function(one, own)
      remember(self, session, one, own, true)
    end)
  end
end

-- ---- what changes

---Invalidates a changed key.
---@param key string
---@param by lunode.kv.session?  the session that changed it
---@param is_elsewhere? true  the change happened in another group
function methods:touch(key, by, is_elsewhere)
  if self.readers[key] or self.prefixes.lengths[1] and self.prefixes:covers(key)
    or next(self.tags) and self.tags[tag_of(key)] then
    self.changed = self.changed or {}
    self.changed[#self.changed + 1] = { key = key, by = by, is_elsewhere = is_elsewhere == true }
  end
end

---Invalidates all keys.
function methods:touch_all()
  if self.count == 0 then
    return
  end
  self.changed, self.flushed = self.changed or {}, "here"
end

---All keys of another group may have changed. Other nodes are not notified: they listen to that group themselves, and
---two that listen to each other would exchange the message forever.
function methods:touch_all_elsewhere()
  if self.count > 0 then
    self.changed, self.flushed = self.changed or {}, self.flushed or "elsewhere"
  end
end

-- To the session itself, or to the one that it wants them sent to.
local function send(self, session, keys)
  local target = session
  if session.tracking.redirect > 0 then
    target = self.node:find_session(session.tracking.redirect)
    if not target then
      session.tracking.is_broken = true
      if session.protocol == 3 then
        self.node.channels:push(session, resp.encode(resp.push {
          "tracking-redir-broken", session.tracking.redirect,
        }, 3))
      end
      return
    end
  end
  if target.protocol == 3 then
    self.node.channels:push(target, resp.encode(resp.push { "invalidate", keys }, 3))
  elseif target ~= session and target:is_listener() then -- any other client would take it for a reply
    self.node.channels:push(target, resp.encode({ "message", CHANNEL, keys }, 2))
  end
end

-- While replies are on their way from other groups, one may be older than the change: it would be kept for good.
local function tell(self, session, keys)
  if not session.order.route or session:waits_elsewhere() then
    return send(self, session, keys)
  end
  local owed = self.owing[session] or {}
  self.owing[session], owed[#owed + 1] = owed, { keys = keys, behind = session.order.asked }
  if #owed > MOST_OWED then
    self.owing[session] = { { keys = resp.null, behind = session.order.asked } }
  end
end

local function tell_late(self)
  for _, session in ipairs(ordered_sessions(self.owing)) do
    local owed, rest = self.owing[session], {}
    for _, one in ipairs(owed) do
      if session.order.route and session.order.answered < one.behind then
        rest[#rest + 1] = one
      elseif not session.closed then
        send(self, session, one.keys)
      end
    end
    self.owing[session] = rest[1] and rest or nil
  end
end

local function may_read(session, key)
  for _, selector in ipairs(session.user and session.user.selectors or {}) do
    if selector.all_keys or acl_check.may_use(selector, key, true, false) then
      return true
    end
  end
  return not session.user
end

-- Makes the sessions that track a changed key's hash tag readers of that key, once after each read.
local function add_tag_readers(self, key)
  local tag = self.tags[tag_of(key)]
  if tag and not tag.told[key] then
    tag.told[key], tag.count, self.keys = true, tag.count + 1, self.keys + 1
    for session in pairs(tag.sessions) do -- in any order
      if not session.tracking then
        tag.sessions[session] = nil
      elseif may_read(session, key) and not (self.readers[key] and self.readers[key][session]) then
        add_reader(self, key, session, -1)
      end
    end
    if not next(tag.sessions) then
      self.tags[tag_of(key)], self.keys = nil, self.keys - tag.count - 1
    end
  end
end

-- Each key that has changed to those who have read it.
local function tell_readers(self, changed)
  for _, one in ipairs(changed) do
    if next(self.tags) then
      add_tag_readers(self, one.key)
    end
    local readers = self.readers[one.key]
    if readers then
      self.readers[one.key], self.keys = nil, self.keys - 1
      for _, session in ipairs(ordered_sessions(readers)) do
        local modes = not session.closed and session.tracking
        if modes and not (modes.noloop and one.by == session) then
          tell(self, session, { one.key })
        elseif modes and readers[session] == self.turn then -- it may have read and cached its own change
          add_reader(self, one.key, session, self.turn)
        end
      end
    end
  end
end

---The restricted user of a session has changed. Broadcasts name only keys that it may read, so the client has to drop
---what it has cached.
---@param session lunode.kv.session
function methods:user_changed(session)
  if session.tracking and session.tracking.bcast then
    tell(self, session, resp.null)
  end
end

-- One message for each prefix, with its keys of this turn in order.
local function tell_prefixes(self, changed)
  local by_prefix = {}
  local function add(listeners, _, change)
    local changes = by_prefix[listeners.prefix] or {}
    by_prefix[listeners.prefix], changes[#changes + 1] = changes, change
  end
  for _, one in ipairs(changed) do
    self.prefixes:match(one.key, add, one)
  end
  for _, prefix in ipairs(sorted.keys(by_prefix)) do
    for _, session in ipairs(ordered_sessions(self.prefixes.values[prefix].sessions)) do
      local keys = {}
      for _, one in ipairs(by_prefix[prefix]) do
        local is_meant = not (session.tracking.noloop and one.by == session or one.is_elsewhere and session.redirects)
        keys[one.key] = is_meant and may_read(session, one.key) or keys[one.key]
      end
      if next(keys) then
        tell(self, session, sorted.keys(keys))
      end
    end
  end
end

-- The reply to a client's own write does not wait for the rest of its pipeline, so the invalidation must not either.
-- The client gets it now, and again after the replies that may be older.
local function tell_early(self, session)
  local owed = not session.closed and self.owing[session] or {}
  for i = #owed, 1, -1 do
    if owed[i].is_sent then
      break
    end
    owed[i].is_sent = true
    send(self, session, owed[i].keys)
  end
end

local function tell_changes(self)
  local changed, flushed = self.changed, self.flushed
  self.changed, self.flushed = nil, nil
  tell_readers(self, changed)
  tell_prefixes(self, changed)
  for _, one in ipairs(next(self.owing) and changed or {}) do
    if one.by then
      tell_early(self, one.by)
    end
  end
  flushed = next(self.tags) and is_over_limit(self) and "here" or flushed
  if flushed then
    self.readers, self.tags, self.keys = {}, {}, 0
    for _, session in ipairs(ordered_sessions(self.sessions)) do
      if flushed == "here" or not session.is_node then
        tell(self, session, resp.null)
      end
    end
  end
end

---A write that another node has run is about to be answered, and its invalidations have arrived.
---@param session lunode.kv.session
function methods:before_reply(session)
  if session.order.waiting > 1 then -- otherwise they leave with the reply, at the end of this iteration
    if self.changed then
      tell_changes(self)
    end
    tell_early(self, session)
  end
end

---Sends the invalidations of this loop iteration, at its end.
function methods:end_turn()
  if next(self.owing) then
    tell_late(self)
  end
  if self.changed then
    tell_changes(self)
  end
  self.turn = self.turn + 1
end

return M
