-- The users of a node: who a connection is, and what it is refused. They are rows of the state, so that all members and
-- each replay have the same:
--
--   0xFF "user/" name → its rules, as acl.rules.describe has them
--
-- Without a row, the user `default` may do everything, with the node's `requirepass`. A session whose user may do
-- everything has no `user`: nothing is asked about its commands.
local accounts = require "lunode.acl.check"
local check = require "lunode.kv.acl_check"
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local log = require "lunode.acl.log"
local log_commands = require "lunode.kv.path.log_commands"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local rules = require "lunode.acl.rules"
local sort = require "lunode.kv.commands.sort"
local sorted = require "lunode.sorted"

local M = {}

local ROW, ROW_END = "\xFFuser/", "\xFFuser0"
M.RANGE = { ROW, ROW_END }
local DEFAULT = "default"

local NO_KEY = resp.error("NOPERM this user has no permissions to access one of the keys used as arguments")
local NO_CHANNEL = resp.error("NOPERM this user has no permissions to access one of the channels used as arguments")
local DENIED = resp.error("DENIED the node is in protected mode, as it has no password: it takes connections from its "
  .. "own machine only. Give it a password (--requirepass, LUNODE_REQUIREPASS, or CONFIG SET requirepass there), or, "
  .. "where the network is to be trusted, end the mode (--protected no, or CONFIG SET protected-mode no)")
local IN_SCRIPT = {
  command = resp.error("ERR The user executing the script can't run this command or subcommand"),
  key = resp.error("ERR The user executing the script can't access at least one of the keys mentioned in the command "
    .. "arguments"),
  channel = resp.error("ERR The user executing the script can't publish to the channel mentioned in the command"),
}

---@class lunode.kv.acl
---@field log lunode.acl.log_entry[]
---@field private node lunode.kv.node
---@field private users table<string, lunode.acl.user>  those that have rows
---@field private plain lunode.acl.user?  `default` without a row; made when it is asked for
---@field private pending (fun(): string[]?)[]  each returns the words of a change, or nil if none is needed
---@field private submitted string?  the words of the first of them, once they were sent to the log
local methods = {}
local metatable = { __name = "lunode.kv.acl", __index = methods }

---@param node lunode.kv.node
---@return lunode.kv.acl
function M.new(node)
  return setmetatable({ node = node, users = {}, plain = nil, log = {}, pending = {}, submitted = nil }, metatable)
end

-- ---------------------------------------------------------------- who there is

---The rules with which `default` begins.
---@param password string?
---@return string[]
function M.default_rules(password)
  return { "on", password and "#" .. rules.sha256(password) or "nopass", "~*", "&*", "+@all" }
end

---@param name string
---@return lunode.acl.user?
function methods:find(name)
  local user = self.users[name]
  if user or name ~= DEFAULT then
    return user
  elseif not self.plain then
    self.plain = rules.parse(DEFAULT, table.concat(M.default_rules(self.node.requirepass), " "), check)
  end
  return self.plain
end

---@return lunode.acl.user[]  ordered by name
function methods:list()
  return rules.sorted(self.users, self:find(DEFAULT))
end

-- ---------------------------------------------------------------- sessions

-- What it is from now on.
local function set_user(session, user)
  session.user_name = user.name
  session.user = not check.is_unrestricted(user) and user or nil
end

local function is_local(conn)
  local host = conn:peer() or ""
  return host:find("^127%.") ~= nil or host == "::1" or host:find("^::ffff:127%.") ~= nil or host:find("^unix:") ~= nil
end

---Why protected mode refuses a connection, if it does.
---@param conn lunode.conn
---@return lunode.resp.raw?
function methods:protection(conn)
  return self.node.settings.protected and self:find(DEFAULT).nopass and not is_local(conn) and DENIED or nil
end

---A new connection is the default user, and has to say a password where that has one.
---@param session lunode.kv.session
function methods:welcome(session)
  self.node.gate:watch(session)
  if not self.users[DEFAULT] and not self.node.requirepass then
    session.user_name, session.user = DEFAULT, nil
    return
  end
  local user = self:find(DEFAULT)
  set_user(session, user)
  if not (user.enabled and user.nopass) then
    session:set_authenticated(false)
  end
end

---Judges a connection that was made before the users were known.
---@param session lunode.kv.session
---@return boolean stays
function methods:welcome_late(session)
  local user, refusal = self:find(DEFAULT), self:protection(session.conn)
  if refusal then
    self.node.stats.rejected = self.node.stats.rejected + 1
    resp.reply(session.conn, refusal)
    session.conn:close()
    return false
  end
  set_user(session, user)
  session:set_authenticated(user.enabled and user.nopass)
  return true
end

---Whether somebody may see all that there is: who may do everything.
---@param name string  "": the default user
---@param password string
---@return boolean
function methods:admits(name, password)
  local user = self:find(name ~= "" and name or DEFAULT)
  return self.node.gate:knows_users() and user ~= nil and user.enabled and accounts.is_right(user, password)
    and check.is_unrestricted(user)
end

---A connection says who it is.
---@param session lunode.kv.session
---@param name string
---@param password string
---@param command_name string  with which it does
---@return boolean ok
function methods:log_in(session, name, password, command_name)
  local user = self:find(name)
  if not (user and user.enabled and accounts.is_right(user, password)) then
    self:note(session, "auth", session.multi and "multi" or "toplevel", command_name, name)
    return false
  end
  if session.conn then
    self.node.gate:watch(session, password)
  end
  set_user(session, user)
  session:set_authenticated(true)
  return true
end

-- Whether it hears a channel that it may not hear any more.
local function hears_too_much(session, user)
  for kind, is_pattern in pairs { channels = false, patterns = true, shards = false } do
    for channel in pairs(session.subscriptions and session.subscriptions[kind] or {}) do
      local may = false
      for _, selector in ipairs(user.selectors) do
        may = may or check.may_hear(selector, channel, is_pattern)
      end
      if not may then
        return true
      end
    end
  end
  return false
end

-- Whether the session was admitted by an old version of its user, with credentials that the new one rejects.
local function was_admitted_wrongly(session, user)
  local ticket = session.ticket
  return ticket ~= nil and not ticket.is_waiting and not ticket.is_confirmed and session.authenticated
    and not (user.enabled and (user.nopass or ticket.password and accounts.is_right(user, ticket.password)))
end

-- Sessions follow their users; those of one that is gone end.
local function update_sessions(self, name, is_loaded)
  local user, current = self:find(name), self.node.ctx.session
  for _, session in ipairs(self.node:list_sessions()) do
    if session.user_name ~= name then
      goto continue
    elseif user and (is_loaded or session ~= current) and was_admitted_wrongly(session, user) then
      session.conn:abort() -- replies that it waits for must not reach it
    elseif user and not hears_too_much(session, user) then
      set_user(session, user)
      if session.multi and session.user then
        session.multi.broken = true -- what it has queued was looked at by the old rules
      end
      session:update()
    elseif session == current then
      session:quit()
    else
      session.conn:close()
    end
    ::continue::
  end
end

-- ---------------------------------------------------------------- what is refused

---@param session lunode.kv.session?
---@param reason "command"|"key"|"channel"|"auth"
---@param context "toplevel"|"multi"|"lua"
---@param object string
---@param username string
function methods:note(session, reason, context, object, username)
  if session and session.conn then
    local now = math.floor(loop.time() * 1000)
    log.add(self.log, {
      count = 1, reason = reason, context = context, object = object, username = username, at = now,
      client = require("lunode.kv.commands.client").describe(session, now):gsub("\n$", ""),
    }, self.node.settings.acllog_length)
  end
end

-- BY and GET of SORT read keys that no argument names.
local function sort_fault(user, entry, args)
  local option = (entry.name == "sort" or entry.name == "sort_ro") and not check.reads_all(user)
    and sort.pattern_option(args, not entry.write)
  return option and errors.quoting("ERR %s option of SORT denied due to insufficient ACL permissions.", option) or nil
end

---Why a session may not run a command. nil: it may. REQUIRES: it has a `user`.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.resp.raw?
function methods:refusal(session, entry, args)
  local user = session.user
  local fault, at = check.fault(user, entry, args)
  if not fault then
    return sort_fault(user, entry, args)
  end
  self:note(session, fault, session.multi and "multi" or "toplevel", fault == "command" and entry.name or args[at],
    user.name)
  return fault == "key" and NO_KEY or fault == "channel" and NO_CHANNEL
    or errors.quoting("NOPERM this user has no permissions to run the '%s' command", entry.name)
end

---The same for a command of a script that runs under a user.
---@param as {user: lunode.acl.user, session: lunode.kv.session?}
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.resp.raw?
function methods:refusal_in_script(as, entry, args)
  local fault, at = check.fault(as.user, entry, args)
  if fault then
    self:note(as.session, fault, "lua", fault == "command" and entry.name or args[at], as.user.name)
  end
  return fault and IN_SCRIPT[fault] or sort_fault(as.user, entry, args)
end

-- ---------------------------------------------------------------- scripts

-- Dropping the rules that change nothing takes a pass over all commands for each rule, and only `describe` needs it.
local KEEPS_ALL_RULES = setmetatable({ changes = function()
  return true
end }, { __index = check })

-- A script runs under the rules of who has called it. All members and each replay have to come to the same, so these
-- are in the log with it: (rules, the command, its arguments…).
local function run_as(ctx, args)
  local user = rules.parse("", args[1], KEEPS_ALL_RULES)
  local own = table.move(args, 3, #args, 1, {})
  user.name = ctx.session and ctx.session.user_name or ""
  ctx.as = { user = user, session = ctx.session }
  local ok, result = pcall(check.entry(args[2]).run, ctx, own)
  ctx.as = nil
  return ok and result or not ok and error(result, 0) or result
end

local AS = log_commands.add("as", run_as, { variadic = true, touches = false, counted_as = "eval" })
local AS_READING = entries.new("as", {
  variadic = true, run = run_as, flags = { "readonly" }, log_name = "\0as", counted_as = "eval",
})
AS.admin, AS_READING.admin = true, true -- MONITOR does not show them, nor does SLOWLOG
AS.skip_slowlog, AS_READING.skip_slowlog = true, true

---What runs in the place of a script's command, for a session that has a `user`.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.kv.entry entry, string name, string[] args
function M.under(session, entry, args)
  local user = setmetatable({ passwords = {} }, { __index = session.user })
  local all = { rules.describe(user), entry.name }
  return entry.write and AS or AS_READING, "\0as", table.move(args, 1, #args, 3, all)
end

-- ---------------------------------------------------------------- changes

---Reads the rows again: they are others', as at the start.
function methods:load()
  local before = self.users
  self.users = {}
  for row, text in self.node.db.store:scan(ROW, ROW_END) do
    local name = row:sub(#ROW + 1)
    self.users[name] = rules.parse(name, text, check)
  end
  for name in pairs(before) do -- each has sessions of its own: no order can be seen
    update_sessions(self, name, true)
  end
  for name in pairs(self.users) do
    if not before[name] then
      update_sessions(self, name, true)
    end
  end
end

-- ---- changes that the node's configuration asks for

---Whether the users are as the node's options and files want them.
---@return boolean
function methods:is_configured()
  for _, words_of in ipairs(self.pending) do
    if words_of() then
      return false
    end
  end
  return true
end

---Submits the next pending change. A member's own commands can be lost, so kv.node.gate calls this until it succeeds.
---REQUIRES: the users are current.
---@return boolean done  no change is pending
function methods:configure()
  local writes = self.node.writes
  while self.pending[1] do
    local words = self.pending[1]()
    if not words then
      table.remove(self.pending, 1)
    elseif writes.submit_own or writes:ready() then
      local submit = writes.submit_own or writes.internal
      self.submitted = table.concat(words, "\n")
      submit(writes, "acl", table.unpack(words))
      if self.submitted then
        return false
      end
    else
      return false
    end
  end
  self.submitted = nil
  return true
end

local function add_pending(self, words_of)
  self.pending[#self.pending + 1] = words_of
  if self.node.cluster or not self:configure() then
    self.node.gate:wake()
  end
end

---These, and no others, from now on.
---@param users string[]  (name, rules)…
function methods:replace(users)
  add_pending(self, function()
    local is_same = #sorted.keys(self.users) * 2 == #users
    for i = 1, #users, 2 do
      is_same = is_same and self.users[users[i]] and rules.describe(self.users[users[i]]) == users[i + 1]
    end
    return not is_same and { "replace", table.unpack(users) } or nil
  end)
end

local function password_rule(password)
  return password and "#" .. rules.sha256(password) or "nopass"
end

---At the start: `requirepass` replaces the stored passwords of `default`, unless it is one of them.
function methods:enforce_password()
  local password, has_warned = self.node.requirepass, false
  if not password then
    return
  end
  add_pending(self, function()
    local user = self.users[DEFAULT]
    if not user or not user.nopass and accounts.is_right(user, password) then
      return nil
    elseif not has_warned then
      has_warned = true
      logger.warn("the stored user default does not require the password of --requirepass, which replaces its "
        .. "passwords; its other rules stay")
    end
    return { "set", DEFAULT, "resetpass", password_rule(password) }
  end)
end

---The node has another `requirepass`.
function methods:password_changed()
  local rule = password_rule(self.node.requirepass)
  self.plain = nil
  update_sessions(self, DEFAULT)
  add_pending(self, function()
    local user = self.users[DEFAULT]
    local current = user and (user.nopass and "nopass" or "#" .. table.concat(user.passwords, " #"))
    return user and current ~= rule and { "set", DEFAULT, "resetpass", rule } or nil
  end)
end

-- ---- changes in the log

local function keep(ctx, name, user)
  ctx.db:put_own(ROW .. name, user and rules.describe(user))
  ctx.node.acl.users[name] = user
  update_sessions(ctx.node.acl, name)
end

---A user is as another group has it. REQUIRES: an entry of the log says so.
---@param name string
---@param text string?  its rules; nil: it is gone
function methods:take(name, text)
  keep(self.node.ctx, name, text and rules.parse(name, text, check))
end

local BAD_NAME = resp.error("ERR Usernames can't contain spaces or null characters")
local KEEPS_DEFAULT = resp.error("ERR The 'default' user cannot be removed")

-- The user that further rules make of one; or why there is none.
local function changed(name, text, given)
  if name:find "[%s%z]" then
    return nil, BAD_NAME
  end
  local user, fault = rules.change(name, text, given, check)
  return user, fault and errors.quoting("ERR %s", fault)
end

local function change(ctx, name, text, ops)
  local user, refusal = changed(name, text, ops)
  if not user then
    return refusal
  end
  keep(ctx, name, user)
  return resp.OK
end

local verbs = {}

-- (name, rule…)
function verbs.set(ctx, args)
  return change(ctx, args[2], ctx.db.store:get(ROW .. args[2]), table.move(args, 3, #args, 1, {}))
end

-- (rules, rule…): the user `default`, which begins with these where it has no row
function verbs.default(ctx, args)
  return change(ctx, DEFAULT, ctx.db.store:get(ROW .. DEFAULT) or args[2], table.move(args, 3, #args, 1, {}))
end

-- (name…)
function verbs.delete(ctx, args)
  local count = 0
  for i = 2, #args do
    if args[i] == DEFAULT then
      return KEEPS_DEFAULT
    end
  end
  for i = 2, #args do
    if ctx.db.store:get(ROW .. args[i]) then
      keep(ctx, args[i], nil)
      count = count + 1
    end
  end
  return count
end

-- (name, rules, name, rules…): these, and no others
function verbs.replace(ctx, args)
  local new = {}
  for i = 2, #args, 2 do
    new[args[i]] = rules.parse(args[i], args[i + 1], check)
  end
  for _, user in ipairs(ctx.node.acl:list()) do
    if not new[user.name] and ctx.db.store:get(ROW .. user.name) then
      keep(ctx, user.name, nil)
    end
  end
  for i = 2, #args, 2 do
    keep(ctx, args[i], new[args[i]])
  end
  return resp.OK
end

---What changes users, in the log: ("set" | "default" | "delete" | "replace", …).
M.CHANGE = log_commands.add("acl", function(ctx, args)
  local self = ctx.node.acl
  if self.submitted and self.submitted == table.concat(args, "\n") then
    self.submitted = nil
    table.remove(self.pending, 1)
    ctx.node.gate:wake()
  end
  return verbs[args[1]](ctx, args)
end, { variadic = true, touches = false })

M.CHANGE.admin, M.CHANGE.skip_slowlog = true, true

---What is wrong with the arguments of ACL SETUSER.
---@param name string
---@param given string[]
---@return lunode.resp.raw?
function methods:refusal_of_set(name, given)
  local user = self:find(name)
  return select(2, changed(name, user and rules.describe(user), given))
end

---What ACL SETUSER has as its words in the log. What is wrong with them is said where they are run.
---@param name string
---@param given string[]
---@return string[]
function methods:words_of_set(name, given)
  local ops = rules.for_log(given)
  local words = name == DEFAULT and { "default", table.concat(M.default_rules(self.node.requirepass), " ") }
    or { "set", name }
  return table.move(ops, 1, #ops, 3, words)
end

return M
