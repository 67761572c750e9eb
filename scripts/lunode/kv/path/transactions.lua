-- MULTI EXEC DISCARD WATCH UNWATCH. A transaction is one command in the log, so it is never torn: neither by a crash
-- nor by a change of leadership.
--
-- What a session sends after MULTI is queued in session.multi as it arrives (kv.path.admission); EXEC makes one
-- command of it, "\0exec" if any of it writes. Errors of single commands undo these alone. Whether a key that is
-- watched has changed is asked of this node's memory (kv.path.watches) right before the transaction runs or is
-- proposed, when nothing is under way that could still change it: its entry then lies directly behind all that was
-- looked at, or is not committed at all. So nobody else has to check it again.
--
--   args of exec = (count name argument…)…      count: of the words that follow
local SUBSCRIBERS_PING = require("lunode.kv.path.admission").SUBSCRIBERS_PING
local acl = require "lunode.kv.acl"
local command = require "lunode.kv.command"
local entries = require "lunode.kv.entry"
local log_commands = require "lunode.kv.log_commands"
local logger = require "lunode.logger"
local recordings = require "lunode.kv.custom.recording"
local resp = require "lunode.resp"

local NESTED = resp.error("ERR MULTI calls can not be nested")
local WATCH_INSIDE = resp.error("ERR WATCH inside MULTI is not allowed")
local EXEC_WITHOUT = resp.error("ERR EXEC without MULTI")
local DISCARD_WITHOUT = resp.error("ERR DISCARD without MULTI")
local EXECABORT = resp.error("EXECABORT Transaction discarded because of previous errors.")
local QUEUED = resp.status("QUEUED")

local MOST_BYTES = 512 << 20 -- that one transaction may queue: half of what an entry of the log may have
local WORD_BYTES = 16 -- beside a word's own, in the log

local M = {}

-- ---- running

-- The entry of a command that was queued.
local function entry_of(name, args)
  local entry = command.find_logged(name) or log_commands.find_own(name:sub(2))
  if entry and not entry.direct and args[1] then
    entry = command.subcommand(entry, args[1]) or entry
  end
  return entry or error(("a transaction holds the command %q, which this node does not know; start it with the "
    .. "scripts that add it"):format(name), 0)
end

---Calls `fn` for each command of a transaction.
---@param args string[]  of exec
---@param fn fun(entry: lunode.kv.entry, name: string, args: string[])
function M.each(args, fn)
  local at = 1
  while at <= #args do
    local count, name = math.tointeger(args[at]), args[at + 1]
    local own = table.move(args, at + 2, at + count, 1, {})
    fn(entry_of(name, own), name, own)
    at = at + count + 1
  end
end

-- The commands one after the other: (the replies, whether any has changed something, whether one failed by a fault).
-- In a replay there is no session: then those that only read are left out, as nobody wants their replies.
local function run_each(ctx, args, seed)
  local node, db, session = ctx.node, ctx.db, ctx.session
  local replies, at, changed, faulty = {}, 1, false, false
  while at <= #args do
    if seed and node.writes.applier and not db.writing then
      node.writes.applier:pause_if_late()
    end
    local count, name = math.tointeger(args[at]), args[at + 1]
    local logged_args = table.move(args, at + 2, at + count, 1, {})
    local logged = entry_of(name, logged_args)
    local entry, own = acl.decode(logged, logged_args)
    if entry.custom and seed then
      node.executor:require_recording() -- a replay must know whether the command wrote
    end
    entry = session and entry.name == "ping" and session:is_listener() and SUBSCRIBERS_PING or entry
    if session and session.conn and node.monitors.count > 0 then
      node.monitors:show(session, entry, own == logged_args and name or entry.name, own)
    end
    if seed and logged.write and not entry.write then
      -- Released logs rely on this: a restricted user's EVAL_RO counts as a write here, and so stores its script.
      entry, own = logged, logged_args
    end
    if session or entry.write or entry.may_replicate or entry.name == "select" then
      db.writing, ctx.seed, node.executor.part = false, seed and seed + at, at
      local bytes, _, at_fault = node.executor:execute_for(session, entry, own, session and session.protocol)
      replies[#replies + 1] = bytes
      changed, faulty = changed or db.changed, faulty or at_fault
    end
    at = at + count + 1
  end
  return replies, changed, faulty
end

local function ignore() end

-- Each command is undone by itself, and none is in the log: all of them are one command there.
local function run(ctx, args)
  local node, db, session = ctx.node, ctx.db, ctx.session
  local executor, on_expired, records, writing = node.executor, db.on_expired, node.executor.records, db.writing
  local database = db.number
  db.on_expired = ignore -- a deletion would be a command of its own in the middle of this one
  executor:set { records = false }
  ctx.in_transaction, executor.transaction_bytes = true, args.bytes or 0
  local ok, replies, changed, faulty = pcall(run_each, ctx, args, writing and executor:command_seed())
  executor:select(database) -- the log has the transaction under the one in which it began
  executor:set { records = records }
  ctx.in_transaction, executor.part = false, 0
  db.on_expired = on_expired
  db.writing, db.changed = writing, changed
  if not ok then
    error(replies, 0)
  end
  if session then
    node.dispatcher.interrupt() -- it may have selected another database
    if faulty then
      session:quit()
    end
  end
  return resp.raw(("*%d\r\n"):format(#replies) .. table.concat(replies))
end

-- Raises where the log holds a transaction with a command that this node does not know.
local function verify(args)
  local at = 1
  while at <= #args do
    local count = math.tointeger(args[at])
    entry_of(args[at + 1], { args[at + 2] })
    at = at + count + 1
  end
end

-- What EXEC gets where a key that was watched has changed.
local function guard(session)
  return not session:unwatch() and resp.null_array or nil
end

-- The entries of a transaction that writes, one that reads, and one that does neither. Its commands tell of what they
-- change.
local function exec_entry(flag, guarded)
  return entries.new("exec", {
    variadic = true, flags = { "skip_slowlog", flag }, log_name = "\0exec", touches = false,
    guard = guarded and flag == "write" and guard or nil,
    run = guarded and flag ~= "write" and function(ctx, args)
      return guard(ctx.session) or run(ctx, args)
    end or run,
  })
end

local EXEC, EXEC_WATCHED = {}, {}
for kind, flag in pairs { writes = "write", reads = "readonly", neither = "fast" } do
  EXEC[kind], EXEC_WATCHED[kind] = exec_entry(flag, false), exec_entry(flag, true)
end

log_commands.add("exec", run, {
  variadic = true, touches = false, verify = verify, counted_as = "exec", flags = { "write", "skip_slowlog" },
})

-- ---- queueing

local function bytes_of(args)
  local bytes = #args * WORD_BYTES
  for _, word in ipairs(args) do
    bytes = bytes + #word
  end
  return bytes
end

---Takes a command into a session's transaction.
---@param session lunode.kv.session
---@param entry table
---@param name string
---@param args string[]
---@return any reply
function M.queue(session, entry, name, args)
  local multi = session.multi
  local words = multi.words
  local node = session.node
  acl.restrict(session.user, entry, args)
  if entry.inner then
    local logged, refusal = entry.replicated(args)
    if not logged then
      multi.broken = true
      return refusal
    end
  end
  if args.user then -- the words are what the log gets
    entry, args = acl.encode(entry, args)
    name = entry.log_name
  end
  local refusal = entry.write and node.writes:log_refusal(entry, args)
    or node.router:refusal_in_transaction(session, entry, args)
  if refusal then
    multi.broken = true
    return refusal
  end
  words[#words + 1] = tostring(#args + 1)
  words[#words + 1] = command.is_renamed(entry) and entry.log_name or name -- as it was typed: MONITOR shows it
  table.move(args, 1, #args, #words + 1, words)
  multi.count = multi.count + 1
  multi.writes = multi.writes or entry.write or node.writes.is_replicated and entry.may_replicate or false
  multi.reads = multi.reads or entry.reads
  multi.frees = multi.frees and (log_commands.frees(entry, args) or not (entry.write or entry.may_replicate))
  multi.replicates = multi.replicates or entry.write or entry.may_replicate
  words.nests = words.nests or recordings.may_be_needed(entry)
  words.is_barrier = words.is_barrier or not (entry.write or entry.reads or entry.may_replicate) -- as SELECT or AUTH
  multi.bytes = multi.bytes + bytes_of(args) + #name + 2 * WORD_BYTES
  if multi.bytes > MOST_BYTES then
    logger.warn("closed a connection whose transaction had grown to %d bytes", multi.bytes)
    session.conn:abort()
  end
  return QUEUED
end

local EXEC_BROKEN = entries.new("exec", { variadic = true, run = function(ctx)
  ctx.session:unwatch()
  return EXECABORT
end })

-- What it has queued is done with.
local function ends(session)
  session.multi, session.watched = nil, false
  session:update()
end
M.reset = ends

-- EXEC as it arrives: (its reply), or (nil, the entry to run, its arguments).
local function exec(session)
  local multi, watched = session.multi, session.watched
  if not multi then
    return EXEC_WITHOUT
  end
  ends(session)
  if multi.broken then
    return nil, EXEC_BROKEN, {}
  end
  -- In a cluster it is where the entry is applied that keys are known to have changed.
  local in_log = multi.writes or watched and session.node.writes.is_replicated
  local kind = in_log and "writes" or multi.reads and "reads" or "neither"
  multi.words.bytes, multi.words.frees = in_log and multi.bytes or nil, multi.frees
  return nil, (watched and EXEC_WATCHED or EXEC)[kind], multi.words
end

-- EXEC where it cannot be: what was queued is discarded all the same.
local function refused(refusal)
  local why = resp.encode(refusal):match("^%-(.-)\r\n$"):gsub("^ERR ", "")
  local entry
  entry = entries.new("exec", {
    variadic = true, counted_as = false, immediate = true, is_refusal = true,
    arrive = function(session)
      ends(session)
      return nil, entry, {} -- the client's arguments are no queued commands
    end,
    run = function(ctx)
      ctx.session:unwatch()
      return resp.error("EXECABORT Transaction discarded because of: " .. why)
    end,
  })
  return entry
end

local DISCARDED = entries.new("discard", { variadic = true, run = function(ctx)
  ctx.session:unwatch()
  return resp.OK
end })

local function discard(session)
  if not session.multi then
    return DISCARD_WITHOUT
  end
  ends(session)
  return nil, DISCARDED, {}
end

local function multi(session)
  if session.multi then
    return NESTED
  end
  session.multi = {
    words = {}, count = 0, bytes = 0, writes = false, reads = false, replicates = false, broken = false,
    frees = true,
  }
  session:update()
  return resp.OK
end

local function watch(session)
  if session.multi then
    return WATCH_INSIDE
  end
  session.watched = true
  return nil
end

-- ---- the commands

-- A command whose session is in no special state is run without further ado; so these are the handlers, too.
local function at_once(arrive)
  return function(ctx)
    return (arrive(ctx.session))
  end
end

local FLAGS = { "noscript", "loading", "stale", "fast", "allow_busy" }

command.command("MULTI", {
  arity = 1, flags = FLAGS, group = "transactions", acl = { "transaction" }, since = "1.2.0", complexity = "O(1)",
  summary = "Mark the start of a transaction block",
  immediate = true, arrive = multi, run = at_once(multi),
})

command.command("EXEC", {
  arity = 1, flags = { "noscript", "loading", "stale", "skip_slowlog" }, group = "transactions",
  acl = { "transaction" }, since = "1.2.0", complexity = "Depends on commands in the transaction",
  summary = "Execute all commands issued after MULTI",
  immediate = true, arrive = exec, run = at_once(exec), refused = refused,
})

command.command("DISCARD", {
  arity = 1, flags = FLAGS, group = "transactions", acl = { "transaction" }, since = "2.0.0",
  complexity = "O(N), when N is the number of queued commands",
  summary = "Discard all commands issued after MULTI",
  immediate = true, arrive = discard, run = at_once(discard),
})

command.command("WATCH", {
  arity = -2, variadic = true, flags = FLAGS, keys = { 1, -1, 1 }, access = "RO", group = "transactions",
  acl = { "transaction" }, since = "2.2.0", complexity = "O(1) for every key.",
  summary = "Watch the given keys to determine execution of the MULTI/EXEC block",
  immediate = true, arrive = watch,
  run = function(ctx, keys)
    local session = ctx.session
    session.watched = true
    for _, key in ipairs(keys) do
      session:watch(key, ctx.db)
    end
    return resp.OK
  end,
})

command.command("UNWATCH", {
  arity = 1, flags = FLAGS, group = "transactions", acl = { "transaction" }, since = "2.2.0", complexity = "O(1)",
  summary = "Forget about all watched keys",
  run = function(ctx)
    ctx.session:unwatch()
    return resp.OK
  end,
})

return M
