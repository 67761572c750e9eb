-- What happens when an entry is committed: its commands run, in order, and those who wait for them get their replies.
-- The same where the entry is this node's own, another member's, or in the log that a restart replays.
--
-- Between the commands that write there can be others of the same clients that only read: they wait so that replies
-- keep the order of the commands. For an entry SET a, INCR b, with the requests
--
--   GET x   SET a   GET a   INCR b   GET b
--
-- the reads run before, between and behind the commands of the entry.
local acl = require "lunode.kv.acl"
local batch = require "lunode.batch"
local buggify = require "lunode.buggify"
local command = require "lunode.kv.command"
local custom = require "lunode.kv.custom"
local errors = require "lunode.kv.errors"
local lasting = require "lunode.kv.path.lasting"
local log_commands = require "lunode.kv.log_commands"
local recordings = require "lunode.kv.custom.recording"
local resp = require "lunode.resp"

local M = {}

-- Short commands that a member applies before it checks the time
local MAX_UNPAUSED = buggify.value("kv unpaused commands", 16, 1)

---The next `count` commands of a request have these replies.
---@param node lunode.kv.node
---@param request lunode.kv.request
---@param bytes string
---@param count integer
---@param refusal lunode.kv.refusal?  if they did not run
function M.finish(node, request, bytes, count, refusal)
  if request.on_done then
    request.on_done(bytes, refusal)
  end
  if request.order then
    node.router:settle(request, bytes, count, refusal)
  end
end

---Ends the commands of a client's request, which get an error without running here.
---@param node lunode.kv.node
---@param request lunode.kv.request
---@param err lunode.resp.raw
function M.count_refusal(node, request, err)
  if not request.session then
    return
  end
  local session, entry
  if request.order and request.number == request.order.answered + 1 then
    session = request.session
  end
  if err ~= errors.UNKNOWN and not request.is_mixed then -- it is known which commands they are, and that none has run
    entry = request.entry
  end
  for _ = 1, request.count or 1 do
    node.executor:refuse(session, entry, err)
  end
end

---Answers all commands of a request with an error, without running them.
---@param node lunode.kv.node
---@param request lunode.kv.request
---@param err lunode.resp.raw
function M.refuse(node, request, err)
  local count = request.count or 1
  err = errors.for_member(err, node.cluster)
  M.count_refusal(node, request, err)
  M.finish(node, request, resp.encode(err, request.protocol):rep(count), count, errors.refusal_of(err))
end

---Refuses a request that needs the data, if the node's health does not allow that.
---@param node lunode.kv.node
---@param request lunode.kv.request
---@return boolean is_refused
function M.refuse_if_unsound(node, request)
  local reason = node.health.refusal
  if not (reason and (request.entry.write or request.entry.reads)) then
    return false
  end
  M.refuse(node, request, errors.refusal("CLUSTERDOWN", reason .. "; the command was not executed"))
  return true
end

local function run(node, request, entry, args, database)
  local session, protocol = request and request.session, request and request.protocol
  entry, args = acl.decode(entry, args)
  node.executor:select(database or 0)
  node.executor.applying = entry
  local bytes, _, faulty, refusal = node.executor:execute_for(session, entry, args, protocol)
  if bytes == errors.LASTS then
    bytes, faulty = lasting.run(node, session, entry, args)
  end
  if entry.write and node.writes.applier then
    node.writes.applier:pause_if_store_failed()
  end
  if request then
    M.finish(node, request, bytes, 1, refusal)
    if faulty and request.session then -- it may have been answered while the entry waited
      session:quit()
    end
  end
end

---Runs a request that has no command in an entry.
---@param node lunode.kv.node
---@param request lunode.kv.request
function M.answer(node, request)
  if node.lasting and request.entry.reads then -- the store has the script's uncommitted writes
    return M.refuse(node, request, node.lasting.busy)
  elseif node.health.refusal and M.refuse_if_unsound(node, request) then
    return
  elseif not node.ctx.now then
    node:read_clock()
  end
  if not request.payload then
    return run(node, request, request.entry, request.args, request.database)
  end
  local position = 1
  while request.count > 0 do
    local count
    position, count = node.writes.sequences:run(request, request.payload, position, request.count)
    assert(count > 0, "a sequence has a command that is not short")
  end
end

-- Runs the requests that only read, and returns the next one that writes.
local function next_write(node, requests)
  local request = requests[requests.at]
  while request and not request.entry.write do
    if not request.is_dropped then
      M.answer(node, request)
    end
    requests.at = requests.at + 1
    request = requests[requests.at]
  end
  return request
end

-- Runs a command that may reach custom commands. Their handlers do not run here: the recording says what they did.
local function run_recorded(node, request, database, bytes, position, own, declarations, units, name, args)
  args, declarations = own or args, node.executor:declarations_of(declarations)
  local _ <close> = custom.pin(declarations)
  local entry, recording = log_commands.find(name, args[1]), recordings.new("replay", declarations ~= "")
  log_commands.verify(entry, args)
  if units ~= "" then
    recording:decode(units)
  end
  if node.writes.recordings then
    node.writes.recordings:load(recording, bytes, position)
  end
  node.executor.recording = recording
  run(node, request, entry, args, database)
  node.executor.recording = false
end

-- Runs the next command of the entry, as batch.next gives it. Returns the position after it.
local function step(node, request, bytes, position, logged_name, first, ...)
  if not position then
    error("a log entry contains no valid commands: " .. logged_name, 0)
  end
  local own = request and request.args and not request.args.user and request.args -- a user may have changed since
  local database, name = log_commands.database_of(logged_name)
  if name == recordings.NAME then
    run_recorded(node, request, database, bytes, position, own, recordings.unwrap(first, ...))
  else
    local args = own or type(first) == "table" and first or { first, ... }
    -- Custom commands are logged with a recording, so one that was added since must not replace a built-in command.
    local _ <close> = not (request or node.writes.recordings) and node.db.only_logged_declarations and custom.pin ""
    local entry = log_commands.find(name, args[1])
    if node.writes.recordings and log_commands.may_record(entry) and not node.executor.is_legacy then
      run_recorded(node, request, database, bytes, position, args, "", "", name)
    else
      log_commands.verify(entry, args)
      run(node, request, entry, args, database)
    end
  end
  node.executor.ordinal = node.executor.ordinal + 1
  return position
end

-- Runs the commands of a request; without one, the rest of the entry. `unpaused` counts the short commands since the
-- time was last checked. Returns the position after the commands, and that count.
local function run_writes(node, request, bytes, position, unpaused)
  local left, executor, writes = request and (request.count or 1) or math.maxinteger, node.executor, node.writes
  local sequences = not (request and request.args or executor.is_legacy) and writes.sequences
  local follows_step = false
  while left > 0 and position <= #bytes do
    local count = 0
    if unpaused >= MAX_UNPAUSED and writes.applier and executor.ordinal > 0 then
      writes.applier:pause_if_late()
      unpaused = 0
    end
    -- Scripts have no short form here, and tend to come in series.
    if sequences and not (follows_step and executor.applying.catches) then
      position, count = sequences:run(request, bytes, position, left < MAX_UNPAUSED and left or MAX_UNPAUSED)
    end
    follows_step = count == 0
    if follows_step then
      position, count, unpaused = step(node, request, bytes, batch.next(bytes, position)), 1, MAX_UNPAUSED
    end
    left, unpaused = left - count, unpaused + count
  end
  return position, unpaused
end

---Requests of another member's entry: nobody waits here, but its replies are kept.
---@param replies string[]  where they go, in the order of the commands; an element may have several
---@return table requests
function M.listening(replies)
  return { { entry = { write = true }, count = math.maxinteger, on_done = function(bytes)
    replies[#replies + 1] = bytes
  end } }
end

---Applies a committed entry.
---@param node lunode.kv.node
---@param entry lunode.entry
---@param requests? lunode.kv.request[]  whose commands it has, and those that wait with them; nil: a replay. Its field
---  `at` is the index of the one that runs
function M.apply(node, entry, requests)
  local ctx, db, executor = node.ctx, node.db, node.executor
  local bytes, position = entry.bytes or entry.payload, entry.at or 1
  local records = db.records
  local _ <close> = not db.commands_of_8 and command.follow_format(db)
  requests = requests or {}
  ctx.now, db.now, executor.seed = entry.time, entry.time, entry.seed
  db.records = false
  executor.ordinal, requests.at = 0, 1
  local unpaused = 0
  while position <= #bytes do
    local request = requests[requests.at]
    if request and not request.entry.write then
      request, unpaused = next_write(node, requests), MAX_UNPAUSED
    end
    position, unpaused = run_writes(node, request, bytes, position, unpaused)
    requests.at = requests.at + 1
  end
  db:save_counts()
  next_write(node, requests)
  executor:select(0)
  db.records = records
  executor.ordinal = nil
  ctx.now, executor.trial_seconds = nil, false
  ctx:set_caller(nil)
end

return M
