-- Runs commands. `run` begins and ends each one, whether it is a client's, a part of a transaction, a call of a script
-- or of a custom command, or in the log. A leader's trial uses it too (`try`), and a command that does not run ends in
-- `refuse`. Only `db:without_writes`, which leaves no trace, bypasses it.
--
-- The outermost write is a *unit*: all of it is kept, or nothing. `db.writing` says that one is open, and only an open
-- unit can be undone. A protected call for each command would be slow, so an error leaves `run` with the unit open,
-- and the code that catches it for the whole batch of commands calls `fail`.
--
-- A handler returns its reply value. It may raise a resp.error: that is the reply, and what it wrote is undone. Any
-- other error is a bug: its traceback is logged, its writes are undone, the client gets "-ERR internal error" and is
-- closed, unless the command is a custom one; the node lives.
local acl = require "lunode.kv.acl"
local context = require "lunode.kv.node.context"
local declarations = require "lunode.kv.custom.declarations"
local dispatching = require "lunode.dispatching"
local errors = require "lunode.kv.errors"
local getkeys = require "lunode.kv.getkeys"
local key_use = require "lunode.kv.node.key_use"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local recordings = require "lunode.kv.custom.recording"
local resp = require "lunode.resp"
local timing = require "lunode.kv.node.timing"

local clock, error_code, list, xpcall = loop.time, errors.code, dispatching.list, xpcall
local with_traceback, BRIEF, ONE_OF = errors.with_traceback, timing.BRIEF, timing.ONE_OF
local RECORDED, name_in = recordings.NAME, log_commands.name_in
local merge = require("lunode.util.collections").merge
local check_reply = dispatching.check_reply
local NONE_NEEDED = {} -- stays empty
local MAX_RETRACTED <const> = 65536 -- nested calls that are not counted again when their command restarts
local SLOW_TRIAL <const> = 0.001 -- seconds after which a command is timed, even if most of its calls are not

local M = {}

---Runs a command with the arguments of a short message, or with a list of them and `entry.run` as the handler. If it
---is nested in another command, that one counts its error.
---@alias lunode.kv.run fun(entry: lunode.kv.entry, a: any, b: any, c: any, handler?: function, nested?: boolean): any

---@class lunode.kv.executor
---@field run lunode.kv.run
---@field set_counting fun(is_on: boolean): boolean  whether `run` counts and times calls; returns the previous setting
---@field retract_nested fun()  takes back the counts of the calls that were nested in the last command
---@field trial_seconds table<integer|string, number>|false  by `unit_id` and `call_id`, what this member's trials of
---  the current entry took
---@field paused_seconds number  the sum of all pauses within entries, which are not the time of a command
---@field ctx lunode.kv.ctx
---@field db lunode.kv.db
---@field batch lunode.batch_builder  the commands of this turn
---@field reserve fun(bytes: integer): integer, any
---@field begun integer  counts the commands, without the calls of scripts and handlers
---@field kept integer  counts the units that have changed something without joining `batch`
---@field room integer      bytes of the entry that the log has room for
---@field watched boolean   somebody listens for changes: see kv.path.changes
---@field groups lunode.kv.groups|false  says whether a command's keys are here
---@field seed integer      of the entry whose commands run
---@field ordinal integer?  the command's place in the entry that is applied
---@field applying lunode.kv.entry?  … and which one it is
---@field is_legacy boolean  the entry has a cluster format without recordings, and runs as earlier versions run it
---@field transaction string[]|false  the arguments of the transaction that runs
---@field recording lunode.kv.recording|false  of the logged command that runs
---@field live lunode.kv.recording  the one that a standalone node uses; empty between commands
---@field needed table<string, true>|false  the custom commands to declare with it; false: all
---@field part integer      the position of the running command in its transaction; 0 outside transactions
---@field counted any  the last error reply of a script, which its runner has counted; no other reply equals it
---@field run_transaction function?  made by kv.path.transactions
---@field transaction_bytes integer  what that transaction needs in the log, without its recording
local methods = {}
local executor_mt = { __name = "lunode.kv.executor", __index = methods }

local function unit_id(self)
  return self.ordinal << 32 | self.part
end

-- Of a custom command that a script or ONCE calls.
local function call_id(self, call)
  return ("%d %d"):format(unit_id(self), call)
end

-- A short command of a transaction does not set `part`, and never has a trial of its own.
local function trial_time(self, entry, is_nested)
  local seconds = self.trial_seconds
  if not (seconds and self.ordinal and log_commands.may_record(entry)) then
    return 0
  end
  local call = self.ctx.script_call
  if not is_nested and entry.write then
    return seconds[unit_id(self)] or 0
  elseif is_nested and self.db.writing and (entry.custom or call > 0) then
    return seconds[call_id(self, call)] or 0
  end
  return 0
end

local function add_trial_time(self, id, started)
  self.trial_seconds = self.trial_seconds or {}
  self.trial_seconds[id] = math.max(0, clock() - started)
end

-- The slow log needs the arguments of a failed call too, and their views end when the error is caught further out.
---@param earlier number  seconds that the command has taken in a trial
local function call_timed(self, entry, handler, earlier, a, b, c)
  local started = clock() - self.paused_seconds - earlier
  local ok, value, units = xpcall(handler, with_traceback, self.ctx, a, b, c)
  local seconds, spent = clock() - self.paused_seconds - started, entry.spent
  if spent and seconds < BRIEF and seconds >= 0 and entry.left > -ONE_OF then
    entry.spent = spent + seconds * 1e6
  elseif ok or not errors.is_restart(value) then
    self.node.timing:took(entry, seconds, list, a, b, c)
  end
  if not ok then
    error(value, 0)
  end
  return value, units
end

local function end_recording(self)
  self.live:reset()
  self.recording, self.needed = false, NONE_NEEDED
end

local function needed_declarations(self, entry)
  if entry.custom then
    return declarations.of(entry)
  elseif self.ctx.as or not self.needed then -- a user's rules may name any command
    return declarations.all()
  end
  return declarations.of_names(self.needed)
end

-- Adds a command to the entry together with its database, its user's rules and its recording. Returns the entry's size.
local function add_wrapped(self, entry, units, a, b, c)
  local name, as, number = entry.log_name, self.ctx.as, self.db.number
  if as and entry.counted_as then -- not the node's own commands, which a read-only script can cause
    name, a, b, c = acl.AS, as.rules, entry.name, a
  end
  if units and entry.custom then -- see standalone_runner in kv.custom
    return self.batch:add(name_in(number, RECORDED), entry.custom.alone, units, name, a)
  elseif self.recording then
    local declared = needed_declarations(self, entry)
    return self.batch:add(name_in(number, RECORDED), declared, self.recording:encode(), name, a, b, c)
  end
  return self.batch:add(name_in(number, name), a, b, c)
end

-- The last command has made the entry outgrow its room. Raises the refusal if the log has no more.
local function make_room(self, bytes)
  local room, refusal = self.reserve(bytes)
  self.room = room
  if refusal then
    self.batch:undo()
    error(refusal, 0)
  end
end

-- It is one function, with `db:begin` written out, because each further call slows every small command.
---@return lunode.kv.run
local function new_run(self)
  local ctx, db, batch = self.ctx, self.db, self.batch
  local add, begin_rows, failures_of = batch.add, db.begin_rows, db.store.failures
  local step, nested, nested_count = 1, {}, 0

  function self.set_counting(is_on)
    local was_on = step == 1
    step = is_on and 1 or 0
    return was_on
  end

  function self.retract_nested()
    for i = 1, nested_count do
      nested[i].left = nested[i].left + 1
    end
    nested_count = 0
  end

  return function(entry, a, b, c, handler, is_nested)
    if self.groups then
      self.groups:check(entry, a, b, c)
    end
    if is_nested then -- also in a trial, which begins after the retraction and is followed by a new command
      local count = nested_count + 1
      if count <= MAX_RETRACTED then
        nested[count] = entry
        nested_count = count
      end
    else
      self.begun = self.begun + 1
      nested_count = 0
    end
    local left = entry.left - step -- counts the call; below zero, it is timed
    entry.left = left
    handler = handler or entry.short

    if not entry.write or db.writing then -- no unit of its own
      local value
      if left < 0 and step > 0 then
        local earlier = is_nested and trial_time(self, entry, true) or 0
        value = call_timed(self, entry, handler, earlier, a, b, c)
      else
        value = handler(ctx, a, b, c)
      end
      if not (is_nested or entry.simple) and error_code(value) then
        self:look_for_error(entry, value)
      end
      return value
    end

    local collections = db.collections
    begin_rows(db.store)
    collections.command = collections.command + 1
    collections.opened_count = 0
    db.writing = true
    db.changed = false
    db.saved = false
    local failures = entry.catches and failures_of(db.store)
    local value, units
    if left < 0 then
      value, units = call_timed(self, entry, handler, trial_time(self, entry), a, b, c)
    else
      value, units = handler(ctx, a, b, c)
    end

    if entry.checks_reply then -- it is encoded too late for an undo
      check_reply(value)
    end
    local does_more = ctx.does_more
    if failures and failures_of(db.store) ~= failures then -- a pcall has swallowed an I/O error
      error(select(2, db.store:failures()), 0)
    elseif not db.changed then
      db:finish()
      if ctx.has_drawn and db.records then
        self.node.writes:check_seed()
      end
      if error_code(value) then
        self:look_for_error(entry, value)
      end
    elseif db.records then
      local bytes
      if units or does_more and (self.recording or ctx.as or db.number > 0) then
        bytes = add_wrapped(self, entry, units, a, b, c)
      else
        bytes = add(batch, entry.log_name, a, b, c)
      end
      if bytes > self.room then
        make_room(self, bytes)
      end
      ctx.has_drawn = false
    else
      self.kept = self.kept + 1
    end
    db.writing = false
    ctx.seed = false
    if does_more then
      if self.recording and db.records then
        end_recording(self)
      end
      if not (self.watched or self.recording or ctx.as or db.number > 0) then
        ctx.does_more = false
      elseif self.watched and db.changed then
        self.node.changes:touch(db.number, entry, a, b, c)
      end
      if ctx.events then
        ctx:tell_events()
      end
    end
    return value
  end
end

---@param node lunode.kv.node  with its db, ctx and timing
---@param batch lunode.batch  the commands of this turn
---@param reserve fun(bytes: integer): integer, any  makes sure of room for an entry: how much there is, or why none
---@return lunode.kv.executor
function M.new(node, batch, reserve)
  local self = setmetatable({
    node = node, ctx = node.ctx, db = node.db, batch = batch, reserve = reserve,
    kept = 0, room = 0, watched = false, seed = 0, ordinal = nil, applying = nil, run = nil, groups = false,
    is_legacy = false, recording = false, live = recordings.reusable("live", true), part = 0, transaction_bytes = 0,
    transaction = false, needed = NONE_NEEDED, trial_seconds = false, set_counting = nil, begun = 0,
    retract_nested = nil, paused_seconds = 0.0,
  }, executor_mt)
  self.db.records = true
  self.run = new_run(self)
  return merge(self, methods) -- a lookup in the metatable would cost every command
end

---The recording of the command that writes and runs. A standalone node starts one, and logs it with the command.
---@return lunode.kv.recording|false  false: the command is in the log already, without one
function methods:require_recording()
  if not (self.recording or self.ordinal) then
    self.recording, self.ctx.does_more = self.live, true
  end
  return self.recording
end

---A replay of the running command will look up a custom command, so a standalone node must log its declaration.
---@param name string?  as the log has it; nil: any
function methods:note_needed(name)
  local needed = self.needed
  if self.ordinal then
    return -- it is in the log already
  elseif not name then
    self.needed = false
  elseif needed == NONE_NEEDED then
    self.needed = { [name] = true }
  elseif needed then
    needed[name] = true
  end
end

---Makes a standalone node log all custom commands with the command that runs.
function methods:require_declarations()
  if declarations.any() then
    self:note_needed()
    self:require_recording()
  end
end

---The commands that follow are about another database.
---@param number integer
function methods:select(number)
  if self.db.number ~= number then
    self.db:select(number)
    self.ctx.does_more = true
  end
end

---The slot that a command's own rows move with, in a shard.
---@param entry lunode.kv.entry
---@param args string[]
---@return integer|false|nil
function methods:slot_of(entry, args)
  return self.groups and self.groups:slot_of(entry, args)
end

---The slot to which a command has to confine the keys that it derives from data; nil: it may use any key. Entries
---of the earlier format have to run as they always did.
---@param key string  one that the command names
---@return integer?
function methods:confined_slot(key)
  if self.groups and not (self.is_legacy and self.db.writing) then
    return self.groups:confined_slot(key) or nil
  end
end

---Raises if this node does not serve the keys of a command that bypasses `run`.
---@param entry lunode.kv.entry
---@param args string[]
function methods:check_keys(entry, args)
  return self.node.groups and self.node.groups:check(entry, args)
end

---The same for one key.
---@param key string
function methods:check_key(key)
  return self.node.groups and self.node.groups:check_key(key)
end

---Whether `check_key` can refuse a key.
---@return boolean
function methods:checks_keys()
  return self.groups ~= false
end

---What the chance of the command that runs follows from: each of an entry has one more than the one before.
---@return integer
function methods:command_seed()
  return self.seed + (self.ordinal or self.batch:commands())
end

---The seed to which each command of the running transaction adds its position. Before keys format 9, these sums overlap
---with the seeds of the following commands.
---@return integer
function methods:transaction_seed()
  local seed = self:command_seed()
  return self.db.independent_seeds and context.mix(seed) or seed
end

---The declarations with which a logged command runs.
---@param logged string  "": its member had no custom commands
---@return string
function methods:declarations_of(logged)
  if logged == "" then
    return self.db.only_logged_declarations and declarations.NONE or logged
  end
  return declarations.resolve(self.db.store, logged)
end

-- For CLIENT NO-TOUCH.
local function preserve_use(db, entry, args)
  local names = {}
  for i, key in ipairs(not entry.write and entry.name ~= "touch" and getkeys.find(entry, args) or {}) do
    names[i] = args[key.at]
  end
  return key_use.preserve(db, names)
end

---Runs a command for the session of ctx, or for nobody. Raises what it raises.
---@param entry lunode.kv.entry
---@param args string[]
---@return any reply
function methods:perform(entry, args)
  local session = self.ctx.session
  local _ <close> = session and session.tracking and self.node.tracking:begin(session, entry, args)
  local _ <close> = session and session.no_touch and preserve_use(self.db, entry, args)
  local _ <close> = args.user and self.node.acl:act_as(args.user)
  local failures = entry.write and self.db.records and self.db.store:failures()
  if self.trial_seconds and trial_time(self, entry) > SLOW_TRIAL then
    self.node.timing:time_next(entry)
  end
  local value = self.run(entry, args, nil, nil, entry.run)
  if failures and self.db.store:failures() ~= failures then
    -- A transaction has continued after an I/O error, which a replay would not meet.
    self.node:fail((select(2, self.db.store:failures())))
  end
  return value
end

---@return boolean
function methods:is_trial()
  return self.recording and self.recording.mode == "trial"
end

---Runs a unit in a leader's trial, without ending it. Its calls are counted when it runs again with its recording, and
---the time of the trial is added then. REQUIRES: `set_counting(false)`; the trial's unit is open.
---@param entry lunode.kv.entry
---@param args string[]|{ user: lunode.acl.user? }
---@return boolean has_succeeded
function methods:try(entry, args)
  local _ <close> = args.user and self.node.acl:act_as(args.user)
  local started = clock()
  self.begun = self.begun + 1
  local ok = pcall(self.run, entry, args, nil, nil, entry.run, true)
  if entry.custom or self.recording and self.recording[self.part] then
    add_trial_time(self, unit_id(self), started)
  end
  if ok and self.watched and self.db.changed then
    self.node.changes:touch(self.db.number, entry, args)
  end
  return ok
end

---As `try` does for a unit, keeps the time of a handler that a script or ONCE has called in a trial.
---@param call integer  the number of the script's call; 0 outside scripts
---@param started number  from loop.time()
function methods:note_tried_call(call, started)
  add_trial_time(self, call_id(self, call), started)
end

local function perform_and_encode(self, entry, args, protocol)
  local session = self.ctx.session
  local value = self:perform(entry, args)
  return resp.encode(value, session and session.protocol or protocol) -- HELLO replies in the protocol that it has set
end

-- Undoes the unit that needs a recording, and gets that. All members save what they hold in memory first, so that the
-- leader's trial starts from rows alone and leaves no trace.
local function obtain_recording(self, entry, args, seed)
  local recording, part = self.recording, self.part
  self:retract(entry)
  self.ctx.seed = seed
  self.db:save_counts()
  recording.has_waited = true
  if not recording[part] then
    self.node.writes.recordings:await(recording, entry, args)
  end
  recording:accept(part)
end

---As `perform`, and answers for what it raises.
---@param entry lunode.kv.entry
---@param args string[]
---@param protocol? 2|3
---@return any bytes   the reply; errors.LASTS
---@return boolean failed
---@return boolean faulty  by a fault of the handler's
---@return lunode.kv.refusal? refusal  if it was undone, and may succeed later or elsewhere
function methods:execute(entry, args, protocol)
  local seed, is_beside_unit = self.ctx.seed, self.db.writing or not entry.write and self.node.lasting ~= nil
  local ok, result = xpcall(perform_and_encode, with_traceback, self, entry, args, protocol)
  if ok then
    return result, false, false
  elseif result == errors.NEEDS_RECORDING then
    obtain_recording(self, entry, args, seed)
    return self:execute(entry, args, protocol)
  elseif result == errors.LASTS then
    self:retract(entry)
    return result, true, false
  end
  local value, faulty = self:fail(entry, result, is_beside_unit)
  local bytes = resp.encode(value, protocol)
  return bytes, true, faulty, errors.refusal_of(value) or self.recording and errors.recorded_refusal(bytes) or nil
end

---As `execute`, as the current command of a session. After a command of a transaction, that is EXEC again.
---@param session lunode.kv.session?
function methods:execute_for(session, entry, args, protocol)
  local outer = session and self.ctx.in_transaction and session.command
  self.ctx:set_caller(session)
  if session then
    session.command = entry
  end
  local bytes, failed, faulty, refusal = self:execute(entry, args, protocol)
  if outer then
    session.command = outer
  end
  return bytes, failed, faulty, refusal
end

---Undoes the open unit, if there is one. A command that has ended is out of its reach.
function methods:undo()
  if self.db.writing then
    self.db:rollback()
    self.db.changed, self.ctx.seed, self.ctx.events = false, false, false
  end
end

---Ends a command that will run again. It is counted then, with its nested calls, and keeps its recording.
---@param entry lunode.kv.entry
function methods:retract(entry)
  self:undo()
  entry.left = entry.left + 1
  self.retract_nested()
end

---Forgets the paused command of an entry whose state has been replaced.
function methods:abandon()
  local ctx = self.ctx
  self.ordinal, self.recording, self.part, self.transaction = nil, false, 0, false
  self.db.writing, ctx.as, ctx.seed, ctx.events = false, false, false, false
  self.trial_seconds = false
  self.set_counting(true)
  self.node.changes:discard()
end

---Ends a command that has raised.
---@param entry lunode.kv.entry?
---@param err any
---@param is_beside_unit? boolean  an open unit belongs to another command, such as a script that runs in slices
---@return any reply, boolean faulty
function methods:fail(entry, err, is_beside_unit)
  if not is_beside_unit then
    self:undo()
    if self.db.records then
      end_recording(self)
      self.node.writes:check_seed()
    end
  end
  local value, faulty = errors.answer_for(entry, err, self.db.store)
  self:count_error(entry, errors.code(value))
  return value, faulty
end

---Counts a call that may not run.
---@param entry lunode.kv.entry
function methods:count_rejection(entry)
  if not self:is_trial() then -- otherwise it is counted when its command runs again
    local counted = self.node.timing:stats_of(entry)
    counted.rejected = counted.rejected + 1
  end
end

---Ends a command that has a reply without running.
---@param session lunode.kv.session?  its client, unless an earlier command of that client is still in progress
---@param entry lunode.kv.entry?  the command, if it is yet to be counted as rejected
---@param reply any
function methods:refuse(session, entry, reply)
  local code = error_code(reply)
  if code then
    self.node.stats:count_error(code)
  end
  if code and entry then
    self:count_rejection(entry)
  end
  if session then
    self.node.tracking:end_command(session)
  end
end

---A command has returned this: it counts where it is an error.
---@param entry lunode.kv.entry?  nil: there is no such command
---@param value any
function methods:look_for_error(entry, value)
  local code = errors.code(value)
  if code and value ~= self.counted then
    self:count_error(entry, code)
  end
end

---A command has an error as its reply, with this first word.
---@param entry lunode.kv.entry?  nil: there is no such command
---@param code string?  nil: the reply passes on an error that is counted already
function methods:count_error(entry, code)
  if self:is_trial() then
    return -- it is counted when the command runs again
  elseif code then
    self.node.stats:count_error(code)
  end
  if entry then
    local counted = self.node.timing:stats_of(entry)
    counted.failed = counted.failed + 1
  end
end

return M
