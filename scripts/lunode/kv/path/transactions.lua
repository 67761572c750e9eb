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
local acl = require "lunode.kv.acl"
local admission = require "lunode.kv.path.admission"
local batch = require "lunode.batch"
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local custom = require "lunode.kv.custom"
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local log_commands = require "lunode.kv.log_commands"
local logger = require "lunode.logger"
local resp = require "lunode.resp"

local NESTED = resp.error("ERR MULTI calls can not be nested")
local WATCH_INSIDE = resp.error("ERR WATCH inside MULTI is not allowed")
local EXEC_WITHOUT = resp.error("ERR EXEC without MULTI")
local DISCARD_WITHOUT = resp.error("ERR DISCARD without MULTI")
local REDEFINED = resp.error("ERR the command was not executed: its definition has changed since it was queued")
local EXECABORT = resp.error("EXECABORT Transaction discarded because of previous errors.")
local QUEUED = resp.status("QUEUED")

local MOST_BYTES <const> = 512 << 20 -- that one transaction may queue: half of what an entry of the log may have
local MAX_UNPAUSED <const> = 16 -- short commands that run before a member checks the time

local M = { QUEUED = QUEUED }

local nest, HEADS = batch.nest, {} -- formatting the head of a reply costs as much as a short command
for count = 0, 64 do
  HEADS[count] = ("*%d\r\n"):format(count)
end

local kinds, names = {}, nil -- of log_commands.short_commands

-- ---- running

-- The entry of a command that was queued.
local function find(name, args)
  local entry = command.find_logged(name) or log_commands.find_own(name:sub(2))
  if entry and not entry.direct and args[1] then
    entry = command.subcommand(entry, args[1]) or entry
  end
  return entry
end

---The command of a transaction at a position.
---@param args string[]  of exec
---@param at integer
---@return lunode.kv.entry entry, string[] args, integer next
function M.command_at(args, at)
  local last = at + math.tointeger(args[at])
  local own = table.move(args, at + 2, last, 1, {})
  -- A locked part of a cross-slot transaction must run, although the member that commits it may lack a custom command.
  return find(args[at + 1], own) or custom.undeclared(args[at + 1]), own, last + 1
end

---Calls `fn` for each command of a transaction.
---@param args string[]  of exec
---@param fn fun(entry: lunode.kv.entry, name: string, args: string[])
function M.each(args, fn)
  local at = 1
  while at <= #args do
    local entry, own, next_at = M.command_at(args, at)
    fn(entry, args[at + 1], own)
    at = next_at
  end
end

-- Runs the command at a position on the general path. Returns its reply, and whether its handler has a bug.
local function run_one(node, session, args, at, seed)
  local name, logged, logged_args = args[at + 1], M.command_at(args, at)
  local entry, own = acl.decode(logged, logged_args)
  if own.user and seed then
    node.executor:require_declarations() -- the user's rules may name any command
  end
  if entry.custom and seed then
    node.executor:require_recording() -- a replay must know whether the command wrote
    node.executor:note_needed(entry.log_name)
  elseif entry.custom and entry.write then -- it was queued as a read, so this transaction is not in the log
    return resp.encode(REDEFINED)
  end
  entry = session and entry.name == "ping" and session:is_listener() and admission.SUBSCRIBERS_PING or entry
  if session and session.conn then
    session:set_spelling(name)
  end
  if session and session.conn and node.monitors.count > 0 then
    node.monitors:show(session, entry, own == logged_args and name or entry.name, own)
  end
  if seed and logged.write and not entry.write then
    -- Released logs rely on this: a restricted user's EVAL_RO counts as a write here, and so stores its script.
    entry, own = logged, logged_args
  end
  if session or entry.write or entry.may_replicate or entry.name == "select" then
    node.ctx.seed, node.executor.part = seed and seed + at, at
    local bytes, _, faulty = node.executor:execute_for(session, entry, own, session and session.protocol)
    return bytes, faulty
  end
end

local function ignore() end

-- Returns the function that runs a node's transactions. Each command is undone by itself, and none is in the log: all
-- of them are one command there. In a replay there is no session, and nobody wants replies, so reads are skipped.
local function new_runner(node)
  local ctx, db, executor = node.ctx, node.db, node.executor
  local run_short, first_seed = executor.run, nil
  local options = { on_error = errors.with_traceback, returns_command = true }

  function options.handler(at, entry, a, b, c)
    if entry.write or ctx.session then
      ctx.seed = first_seed and first_seed + at
      return (run_short(entry, a, b, c))
    end
  end

  local function run_each(session, args, seed)
    local applier, replies, total, at, is_faulty = seed and node.writes.applier, { "", nil }, 0, 1, false
    while args[at] do
      if applier and at > 1 then
        applier:pause_if_late()
      end
      local count, protocol, bytes, faulty, err, entry = 0, session and session.protocol or 2
      if not (executor.is_legacy or node.monitors.count > 0 or command.is_built_in_hidden()
          or session and session.has_mode and (session.tracking or session.no_touch or session.gets_names)) then
        options.names, first_seed = names, seed
        at, count, bytes, faulty, err, entry = batch.run(args, at, MAX_UNPAUSED, protocol, options)
        if faulty then
          err, faulty = executor:fail(entry, err)
          bytes = bytes .. resp.encode(err, protocol)
        end
      end
      if count == 0 then
        bytes, faulty = run_one(node, session, args, at, seed)
        at, count = at + math.tointeger(args[at]) + 1, bytes and 1 or 0
      end
      replies[#replies + 1], total = bytes, total + count
      is_faulty = is_faulty or faulty
    end
    if session and session.deferred_exec then
      node.monitors:show_deferred(session)
    end
    if is_faulty and session then
      session:quit()
    end
    replies[1] = HEADS[total] or ("*%d\r\n"):format(total)
    return resp.raw(#replies == 2 and replies[1] .. replies[2] or table.concat(replies))
  end

  return function(args)
    local session, on_expired, records, writing, database = ctx.session, db.on_expired, db.records, db.writing,
      db.number
    kinds, names = log_commands.short_commands()
    db.on_expired = ignore -- a deletion would be a command of its own in the middle of this one
    db.records, db.writing, db.is_reordered = false, false, false -- each command is a unit of its own
    local waiting, kept = executor.transaction, executor.kept -- another one may wait for a recording
    ctx.in_transaction, executor.transaction, executor.transaction_bytes = true, args, args.bytes or 0
    local ok, reply = pcall(run_each, session, args, writing and executor:transaction_seed())
    executor:select(database) -- the log has the transaction under the one in which it began
    ctx.in_transaction, executor.part, executor.transaction = false, 0, waiting
    db.on_expired, db.records, db.writing = on_expired, records, writing
    db.changed = executor.kept > kept or records and db.is_reordered
    if not ok then
      if records and db.changed then -- its first commands can be neither undone nor logged
        node:fail(tostring(reply))
      end
      error(reply, 0)
    elseif session and session.database ~= database then
      node.dispatcher.interrupt()
    end
    return reply
  end
end

local function run(ctx, args)
  local executor = ctx.node.executor
  executor.run_transaction = executor.run_transaction or new_runner(ctx.node)
  return executor.run_transaction(args)
end

-- Raises if a transaction has a command that this node does not know.
---@param visit? fun(entry: lunode.kv.entry, name: string, args: string[])  is called for each command
local function verify(args, visit)
  local _, short = log_commands.short_commands()
  local at = 1
  while at <= #args do
    local count, name = math.tointeger(args[at]), args[at + 1]
    if not (short:find(name, count - 1) or find(name, { args[at + 2] })) then
      error(("a transaction holds the command %q, which this node does not know; start it with the scripts that add it")
        :format(name), 0)
    end
    at = at + count + 1
  end
  if visit then
    M.each(args, visit)
  end
end

-- What EXEC gets where a key that was watched has changed.
local function guard(session)
  if not session:unwatch() then
    session.node.monitors:show_deferred(session)
    return resp.null_array
  end
end

-- The entries of a transaction that writes, one that reads, and one that does neither. Its commands tell of what they
-- change.
local function exec_entry(flag, guarded)
  return entries.new("exec", { -- "fast": only some calls are timed
    variadic = true, flags = { "skip_slowlog", "fast", flag }, log_name = "\0exec", touches = false,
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
  variadic = true, touches = false, verify = verify, counted_as = "exec", flags = { "write", "skip_slowlog", "fast" },
})

-- ---- queueing

local function overflow(session, bytes)
  logger.warn("closed a connection whose transaction had grown to %d bytes", bytes)
  session.conn:abort()
  return QUEUED
end

---Takes a command into a session's transaction.
---@param session lunode.kv.session
---@param entry table
---@param name string
---@param args string[]
---@return any reply
function M.queue(session, entry, name, args)
  local multi = session.multi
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
  local refusal = entry.write and node.writes:log_refusal(entry)
    or node.router:refusal_in_transaction(session, entry, args)
  if refusal then
    multi.broken = true
    return refusal
  end
  if entry.write or entry.may_replicate then
    multi[not entry.write and "publish" or log_commands.frees(entry, args) and "free" or "write"] = true
  elseif not entry.reads then
    multi.words.is_barrier = true -- as SELECT or AUTH
  end
  multi.read = multi.read or entry.reads
  multi.words.nests = multi.words.nests or log_commands.may_record(entry) or nil
  name = command.is_renamed(entry) and entry.log_name or name -- MONITOR shows the name
  multi.count, multi.bytes = multi.count + 1, multi.bytes + nest(multi.words, name, args)
  return multi.bytes <= MOST_BYTES and QUEUED or overflow(session, multi.bytes)
end

---Queues a short message, unless it needs `queue`. REQUIRES: `session.only_queues`.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param a any
---@param b any
---@param c any
---@return any reply  nil: it was not queued
function M.queue_short(session, entry, a, b, c)
  local kind, multi = kinds[entry], session.multi -- `kinds` is empty until the first transaction has run
  if kind and not (multi.log and entry.write and multi.log:log_refusal(entry)) then
    local bytes = multi.bytes + nest(multi.words, entry.log_name, a, b, c)
    multi.count = multi.count + 1
    multi.bytes = bytes
    multi[kind] = true
    return bytes <= MOST_BYTES and QUEUED or overflow(session, bytes)
  end
end

-- Returns a handler that ends the session's watches.
local function unwatching(reply)
  return function(ctx)
    ctx.session:unwatch()
    return reply
  end
end

local EXEC_BROKEN = entries.new("exec", { variadic = true, run = unwatching(EXECABORT) })
local DISCARDED = entries.new("discard", { variadic = true, run = unwatching(resp.OK) })

-- What it has queued is done with.
local function ends(session)
  session.watched = false
  session:set_multi(nil)
end
M.reset = ends

-- The session's user has changed since MULTI. Checks the commands against the new rules, and gives those to scripts.
local function authorize_again(session, multi)
  local words, bytes, count = { is_barrier = multi.words.is_barrier, nests = multi.words.nests }, 0, 0
  local originals = multi.originals or {}
  M.each(multi.words, function(queued, name, queued_args)
    count = count + 1
    local entry, args = acl.decode(queued, queued_args)
    local sent = originals[count] or { entry = entry, args = args }
    if session.user and session.node.acl:refusal(session, sent.entry, sent.args) then
      multi.broken = true
    end
    if entry ~= queued then
      name = entry.log_name
    end
    args.user = nil
    acl.restrict(session.user, sent.entry, sent.args)
    args.user = sent.args.user
    if args.user then
      entry, args = acl.encode(entry, args)
      name = entry.log_name
    end
    bytes = bytes + nest(words, name, args)
  end)
  multi.words, multi.bytes = words, bytes
end

-- EXEC as it arrives: (its reply), or (nil, the entry to run, its arguments).
local function exec(session)
  local multi, watched = session.multi, session.watched
  if not multi then
    return EXEC_WITHOUT
  elseif multi.has_old_rules and not multi.broken then
    authorize_again(session, multi)
  end
  ends(session)
  if multi.broken then
    return nil, EXEC_BROKEN, {}
  end
  -- In a cluster it is where the entry is applied that keys are known to have changed.
  local in_log = multi.write or multi.free or (watched or multi.publish) and session.node.writes.is_replicated
  local kind = in_log and "writes" or multi.read and "reads" or "neither"
  multi.words.bytes, multi.words.frees = in_log and multi.bytes or nil, not (multi.write or multi.publish)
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
    run = unwatching(resp.error("EXECABORT Transaction discarded because of: " .. why)),
  })
  return entry
end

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
  local writes = session.node.writes
  session:set_multi { -- the kinds of its commands are set, and "publish" for one that may replicate without a write
    count = 0, bytes = 0, log = writes.is_replicated and writes, read = false, write = false, free = false,
    words = { -- with room for a few commands
      nil, nil, nil, nil, nil, nil, nil, nil, nil, nil, nil, nil,
      nil, nil, nil, nil, nil, nil, nil, nil, nil, nil, nil, nil, bytes = nil, frees = nil,
    },
  }
  return resp.OK
end

M.multi, M.exec = multi, exec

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
  arity = 1, flags = FLAGS, group = "transactions", acl = { "transaction" }, since = "1.2.0",
  complexity = complexity.CONSTANT, summary = "Starts to queue this connection's commands for EXEC",
  immediate = true, arrive = multi, run = at_once(multi),
})

command.command("EXEC", {
  arity = 1, flags = { "noscript", "loading", "stale", "skip_slowlog" }, group = "transactions",
  acl = { "transaction" }, since = "1.2.0", complexity = complexity.SUM,
  summary = "Runs the queued commands as one log entry, unless a watched key has changed",
  immediate = true, arrive = exec, run = at_once(exec), refused = refused,
})

command.find("EXEC").may_write = function(session)
  local writes = false
  M.each(session.multi and session.multi.words or {}, function(entry, _, args)
    writes = writes or admission.may_write(session, acl.decode(entry, args))
  end)
  return writes
end

command.command("DISCARD", {
  arity = 1, flags = FLAGS, group = "transactions", acl = { "transaction" }, since = "2.0.0",
  complexity = complexity.SESSION, summary = "Drops the queued commands and the watches",
  immediate = true, arrive = discard, run = at_once(discard),
})

command.command("WATCH", {
  arity = -2, variadic = true, flags = FLAGS, keys = { 1, -1, 1 }, access = "RO", group = "transactions",
  acl = { "transaction" }, since = "2.2.0", syntax = "key...", complexity = complexity.LOOKUPS,
  summary = "Makes the next EXEC fail if one of these keys changes before it",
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
  arity = 1, flags = FLAGS, group = "transactions", acl = { "transaction" }, since = "2.2.0",
  complexity = complexity.SESSION, summary = "Ends all watches of this connection",
  run = unwatching(resp.OK),
})

return M
