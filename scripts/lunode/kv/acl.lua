-- Who a connection is, and what it is refused. The users are rows with the prefix 0xFF "user/": see acl.store.
--
-- A session whose user may do everything has no `user`: nothing is asked about its commands.
local accounts = require "lunode.acl.check"
local admission = require "lunode.net.admission"
local check = require "lunode.kv.acl_check"
local command = require "lunode.kv.command"
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local log = require "lunode.acl.log"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local rules = require "lunode.acl.rules"
local stores = require "lunode.acl.store"

local M = {}

local ROW, ROW_END = "\xFFuser/", "\xFFuser0"
M.RANGE = { ROW, ROW_END }
local DEFAULT = "default"

local NO_KEY = resp.error("NOPERM this user has no permissions to access one of the keys used as arguments")
local NO_CHANNEL = resp.error("NOPERM this user has no permissions to access one of the channels used as arguments")
local DENIED = resp.error("DENIED the node is in protected mode because it has no password, so it accepts only local "
  .. "connections. Set a password (--requirepass, LUNODE_REQUIREPASS, or CONFIG SET requirepass from its machine), or, "
  .. "on a trusted network, disable protected mode (--protected no, or CONFIG SET protected-mode no)")
local JOINING = resp.error("LOADING this node has not joined its cluster yet, so it does not know its users; retry")
local IN_SCRIPT = {
  command = resp.error("ERR The user executing the script can't run this command or subcommand"),
  key = resp.error("ERR The user executing the script can't access at least one of the keys mentioned in the command "
    .. "arguments"),
  channel = resp.error("ERR The user executing the script can't publish to the channel mentioned in the command"),
}

---@class lunode.kv.acl
---@field log lunode.acl.log_entry[]
---@field denied table<string, integer>  the number of refusals, by reason
---@field private node lunode.kv.node
---@field private roles table<lunode.acl.user, table>  the results of `act_as`
---@field users lunode.acl.store
local methods = {}
local metatable = { __name = "lunode.kv.acl", __index = methods }

---@param node lunode.kv.node
---@return lunode.kv.acl
function M.new(node)
  -- A stored rule outlives its command, which another member or a later start may have.
  local stored = setmetatable({ is_command = function(name)
    return node.db and node.db.keeps_unknown_rules or check.is_command(name)
  end }, { __index = check })
  local users = stores.new(ROW, setmetatable({ stored = stored }, { __index = check }), "~* &* +@all")
  users:set_password(node.requirepass)
  return setmetatable({ node = node, users = users, log = {}, roles = setmetatable({}, { __mode = "k" }),
    denied = { auth = 0, command = 0, key = 0, channel = 0 } }, metatable)
end

-- ---------------------------------------------------------------- who there is

---@param name string
---@return lunode.acl.user?
function methods:find(name)
  return self.users:find(name)
end

---@return lunode.acl.user[]  ordered by name
function methods:list()
  return self.users:list()
end

-- ---------------------------------------------------------------- sessions

-- What it is from now on.
local function set_user(session, user)
  session:set_user(user.name, not check.is_unrestricted(user) and user or nil)
end

---Why protected mode refuses a connection, if it does.
---@param conn lunode.conn
---@return lunode.resp.raw?
function methods:protection(conn)
  local is_protected = self.node.settings.protected and self:find(DEFAULT).nopass
  if is_protected and not admission.is_local((conn:peer())) then
    return self.node.gate:is_joining() and JOINING or DENIED
  end
end

---A new connection is the default user, and has to say a password where that has one.
---@param session lunode.kv.session
function methods:welcome(session)
  self.node.gate:watch(session)
  if self.users:is_open() then
    return session:set_user(DEFAULT)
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

local SUBSCRIBING = { channels = "subscribe", patterns = "psubscribe", shards = "ssubscribe" }

-- Whether the session receives messages from a command that the user may not run any more.
local function hears_too_much(session, user)
  local function is_refused(name, ...)
    return check.fault(user, assert(check.entry(name)), { ... }) ~= nil
  end
  for kind, name in pairs(session.subscriptions and SUBSCRIBING or {}) do -- in any order
    for channel in pairs(session.subscriptions[kind]) do
      if is_refused(name, channel) then
        return true
      end
    end
  end
  return session.monitors and is_refused "monitor" or session.tracking and is_refused "client|tracking"
end

-- Whether the session was admitted by an old version of its user, with credentials that the new one rejects.
local function was_admitted_wrongly(session, user)
  local ticket = session.ticket
  return ticket ~= nil and not ticket.is_waiting and not ticket.is_confirmed and session.authenticated
    and not (user.enabled and (user.nopass or ticket.password and accounts.is_right(user, ticket.password)))
end

-- Sessions follow their users; those of one that is gone end.
local function update_sessions(self, row_name, is_loaded)
  local name = stores.user_of_row(row_name)
  local user, current = self:find(name), self.node.ctx.session
  for _, session in ipairs(self.node:list_sessions()) do
    if session.user_name ~= name then
      goto continue
    elseif user and (is_loaded or session ~= current) and was_admitted_wrongly(session, user) then
      session.conn:abort() -- replies that it waits for must not reach it
    elseif user and not hears_too_much(session, user) then
      set_user(session, user)
      if session.multi then
        session.multi.has_old_rules = true -- EXEC authorizes its commands again
      end
      if session.user then
        self.node.blocking:authorize_again(session)
        self.node.tracking:user_changed(session)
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
    self.denied[reason] = self.denied[reason] + 1
    log.add(self.log, {
      count = 1, reason = reason, context = context, object = object, username = username, at = now,
      client = session:describe(now):gsub("\n$", ""),
    }, self.node.settings.acllog_length)
  end
end

-- BY and GET of SORT read keys that no argument names.
local function sort_fault(user, entry, args)
  local option = (entry.name == "sort" or entry.name == "sort_ro") and not check.reads_all(user)
    and command.built_in(command.find_registered "sort").pattern_option(args, not entry.write)
  return option and errors.quoting("ERR %s option of SORT denied due to insufficient ACL permissions.", option) or nil
end

-- A command that another one runs needs its own permissions.
local function inner_of(entry, args, in_script)
  if entry.inner then
    return entry.inner(args, in_script)
  end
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
    local inner, own = inner_of(entry, args)
    return sort_fault(user, entry, args) or inner and self:refusal(session, inner, own)
  end
  self:note(session, fault, session.multi and "multi" or "toplevel", fault == "command" and entry.name or args[at],
    user.name)
  return fault == "key" and NO_KEY or fault == "channel" and NO_CHANNEL
    or errors.quoting("NOPERM this user has no permissions to run the '%s' command", entry.name)
end

---Raises the refusal of a command that starts a lasting stream of messages. Such a command may have waited since it was
---authorized, and a change of the user ends only the streams that exist.
---@param session lunode.kv.session
---@param name string
---@param args string[]
function methods:check_again(session, name, args)
  local refusal = session.user and self:refusal(session, assert(check.entry(name)), args)
  if refusal then
    error(refusal, 0)
  end
end

---As `refusal`, for a command of a script that runs under a user.
---@param as {user: lunode.acl.user}
---@param entry lunode.kv.entry
---@param args string[]
---@param will_not_run? boolean  Redis checks the options of SORT only when that runs
---@return lunode.resp.raw?
function methods:refusal_in_script(as, entry, args, will_not_run)
  local fault, at = check.fault(as.user, entry, args)
  if fault then
    local caller = self.node.ctx.caller
    local name = caller and caller.user_name or as.user.name -- the log has only the rules
    self:note(caller, fault, "lua", fault == "command" and entry.name or args[at], name)
    return IN_SCRIPT[fault]
  elseif will_not_run or not self.node.ctx:has_change "checks_inner_commands" then
    return nil
  end
  local inner, own = inner_of(entry, args, true)
  return sort_fault(as.user, entry, args) or inner and self:refusal_in_script(as, inner, own)
end

-- ---------------------------------------------------------------- scripts

-- Dropping the rules that change nothing takes a pass over all commands for each rule, and only `describe` needs it.
local KEEPS_ALL_RULES = setmetatable({ changes = function()
  return true
end }, { __index = check })

-- A restricted user's script has that user in the field `user` of its arguments. Every member and every replay must
-- apply the same rules, so the log and the links between shards encode it as: "\0as" rules command argument...
local AS = log_commands.add("as", function(ctx, args) -- kv.path.transactions says when it is not decoded first
  return ctx.node.executor:perform(M.decode(log_commands.find_own("as"), args))
end, { variadic = true, touches = false })
local AS_READING = entries.new("as", { flags = { "readonly" }, log_name = AS.log_name })
M.AS = AS.log_name

-- By user: its rules as the log has them.
local logged_rules = setmetatable({}, { __mode = "k", __index = function(self, user)
  self[user] = rules.describe(setmetatable({ passwords = {} }, { __index = user }))
  return self[user]
end })

local role_metatable = { __close = function(role)
  role.ctx.as = false
end }

---Checks a script's calls against the rules of its user, until the result is closed.
---@param user lunode.acl.user
---@return table guard  the value of `ctx.as`
function methods:act_as(user)
  local ctx, role = self.node.ctx, self.roles[user]
  if not role then
    role = { ctx = ctx, user = user, permits = check.permits(user), rules = logged_rules[user] }
    self.roles[user] = setmetatable(role, role_metatable)
  end
  ctx.as, ctx.does_more = role, true
  return role
end

local parsed = setmetatable({}, { __mode = "v" }) -- users by their logged rules, until the next garbage collection

-- Rules for unknown commands are dropped, so a user is valid only while the same commands exist.
local function parse_logged(text)
  local known, registered, pinned, is_redis_8 = parsed[text], command.scope()
  if not (known and known.registered == registered and known.pinned == pinned and known.is_redis_8 == is_redis_8)
  then
    local user = rules.parse("", text, KEEPS_ALL_RULES)
    known = { user = user, registered = registered, pinned = pinned, is_redis_8 = is_redis_8 }
    parsed[text] = known
  end
  return known.user
end

---Makes the script that a command runs, if any, subject to a user's rules.
---@param user lunode.acl.user?
---@param entry lunode.kv.entry
---@param args table
function M.restrict(user, entry, args)
  if user and (inner_of(entry, args) or entry).lasts then
    args.user = user
  end
end

---Returns a command as the log has it.
---@param entry lunode.kv.entry
---@param args table
---@return lunode.kv.entry entry, string[] args
function M.encode(entry, args)
  if not (args and args.user) then
    return entry, args
  end
  return entry.write and AS or AS_READING, table.move(args, 1, #args, 3, { logged_rules[args.user], entry.name })
end

---The inverse of `encode`.
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.kv.entry entry, table args
function M.decode(entry, args)
  if entry ~= AS then
    return entry, args
  end
  local own = table.move(args, 3, #args, 1, { user = parse_logged(args[1]) })
  return log_commands.find_own(args[2]) or check.entry(args[2]), own
end

-- ---------------------------------------------------------------- changes

---Reads the rows again: they are others', as at the start.
function methods:load()
  for _, name in ipairs(self.users:load(self.node.db.store)) do
    update_sessions(self, name, true)
  end
end

---The node has another `requirepass`.
---@param is_command? boolean  from CONFIG SET, so the node's options have not changed
function methods:password_changed(is_command)
  local node = self.node
  self.users:set_password(node.requirepass, true)
  update_sessions(self, DEFAULT)
  node.gate:password_changed(is_command and node.cluster ~= nil)
  if not is_command then
    node.gate:note_password(node.requirepass)
  end
end

---Writes a user's row. REQUIRES: an entry of the log says so.
---@param name string
---@param text string?  its rules; nil: it is gone
---@param user? lunode.acl.user  the same, parsed
function methods:take(name, text, user)
  user = user or text and rules.parse(name, text, self.users.vocabulary)
  text = not self.node.db.keeps_unknown_rules and user and rules.describe(user) or text
  self.node.db:put_own(ROW .. name, text)
  self.users:set(name, text, user)
  update_sessions(self, name)
end

---What changes users, in the log: ("set" | "default" | "delete" | "replace", …).
M.CHANGE = log_commands.add("acl", function(ctx, args)
  local self = ctx.node.acl
  ctx.node.executor:require_declarations() -- a replay must read the rules with the same commands
  ctx.node.gate:was_applied(args)
  ctx.node.unsynced:touch_all() -- a read that succeeds would show the new permissions
  local deleted, fault = self.users:apply(ctx.db.store, args, function(...)
    self:take(...)
  end)
  return fault and errors.quoting("ERR %s", fault) or deleted or resp.OK
end, { variadic = true, touches = false })

M.CHANGE.admin, M.CHANGE.skip_slowlog = true, true

---What is wrong with the arguments of ACL SETUSER.
---@param name string
---@param given string[]
---@return lunode.resp.raw?
function methods:refusal_of_set(name, given)
  local user = self:find(name)
  local _, fault = self.users:changed(name, user and rules.describe(user), rules.without_alldbs(given))
  return fault and errors.quoting("ERR %s", fault)
end

return M
