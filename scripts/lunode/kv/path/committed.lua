-- What happens when an entry is committed: its commands run, in order, and those who wait for them get their replies.
-- The same where the entry is this node's own, another member's, or in the log that a restart replays.
--
-- Between the commands that write there can be others of the same clients that only read: they wait so that replies
-- keep the order of the commands. For an entry SET a, INCR b, with the requests
--
--   GET x   SET a   GET a   INCR b   GET b
--
-- the reads run before, between and behind the commands of the entry.
local batch = require "lunode.batch"
local custom = require "lunode.kv.custom"
local errors = require "lunode.kv.errors"
local lasting = require "lunode.kv.path.lasting"
local log_commands = require "lunode.kv.path.log_commands"
local recordings = require "lunode.kv.custom.recording"

local M = {}

-- A command that waits.
---@class lunode.kv.request
---@field session lunode.kv.session?  who gets the reply
---@field entry lunode.kv.entry
---@field args string[]
---@field database integer?  nil: 0
---@field on_done? fun(bytes: string)  with the reply

local function run(node, request, entry, args, database)
  local session = request and request.session
  node.ctx.session = session
  node.executor:select(database or 0)
  if session then
    session.command = entry
  end
  node.executor.applying = entry
  local bytes, failed, faulty = node.executor:execute(entry, args, session and session.protocol)
  if bytes == errors.LASTS then
    bytes, faulty = lasting.run(node, session, entry, args)
  end
  session = request and request.session -- it may have been answered while the entry waited
  if request and request.on_done then
    request.on_done(bytes)
  end
  if session and not (failed and node.groups
    and node.groups.router:follows(session, entry.custom and request.entry or entry, args, bytes)) then
    session:answer(bytes)
    if session.postponed and session:is_answered() then
      node.blocking:release(session)
    end
    if faulty then
      session:quit()
    end
  end
end

---Runs a request that only reads, or that is refused.
---@param node lunode.kv.node
---@param request lunode.kv.request
function M.answer(node, request)
  if not node.ctx.now then
    node:read_clock()
  end
  run(node, request, request.entry, request.args, request.database)
end

-- The requests that only read, up to the next one that writes.
local function answer_reads(node, requests, at)
  local request = requests[at]
  while request and not request.entry.write do
    run(node, request, request.entry, request.args, request.database)
    at = at + 1
    request = requests[at]
  end
  return at
end

-- Runs a command that may reach custom commands. Their handlers do not run here: the recording says what they did.
local function run_recorded(node, request, name, args, database, declarations, units, rest)
  local _ <close> = custom.pin(declarations)
  local entry, recording = log_commands.find(name, args[1]), recordings.new("replay", declarations ~= "")
  log_commands.verify(entry, args)
  recording:decode(units)
  recording.rest = rest
  if node.cluster then
    node.writes.recordings:load(recording)
  end
  node.executor.recording = recording
  run(node, request, entry, args, database)
  node.executor:set { recording = false }
end

-- The next command of the entry, as batch.next gives it: (where the one behind it begins, the place of the request
-- behind it).
local function step(node, requests, at, bytes, position, name, first, ...)
  if not position then
    if name then
      error("an entry of the log holds no commands: " .. name, 0)
    end
    return nil, at
  end
  at = answer_reads(node, requests, at)
  local request = requests[at]
  local database
  database, name = log_commands.database_of(name)
  if name == recordings.NAME then
    local all = type(first) == "table" and first or { first, ... }
    run_recorded(node, request, all[3], request and request.args or table.move(all, 4, #all, 1, {}), database, all[1],
      all[2], { bytes = bytes, position = position })
    return position, at + 1
  end
  local args = request and request.args or type(first) == "table" and first or { first, ... }
  local entry = log_commands.find(name, args[1])
  if node.cluster and recordings.may_be_needed(entry) and not node.executor.is_legacy then
    run_recorded(node, request, name, args, database, "", "", { bytes = bytes, position = position })
  else
    log_commands.verify(entry, args)
    run(node, request, entry, args, database)
  end
  return position, at + 1
end

local NOBODY = {}

---Requests of another member's entry: nobody waits here, but its replies are kept.
---@param replies string[]  where they go, in the order of the commands
---@return table requests
function M.listening(replies)
  local request = { session = nil, entry = { write = true }, args = nil, on_done = function(bytes)
    replies[#replies + 1] = bytes
  end }
  return setmetatable({}, { __index = function()
    return request
  end })
end

---Applies a committed entry.
---@param node lunode.kv.node
---@param entry lunode.entry
---@param requests? lunode.kv.request[]  whose commands it has, and those that wait with them; nil: a replay
function M.apply(node, entry, requests)
  local ctx, db, executor = node.ctx, node.db, node.executor
  local bytes, position, at = entry.bytes or entry.payload, entry.at or 1, 1
  local records = executor.records
  requests = requests or NOBODY
  ctx.now, db.now, executor.seed = entry.time, entry.time, entry.seed
  executor:set { records = false }
  executor.ordinal = 0
  repeat
    position, at = step(node, requests, at, bytes, batch.next(bytes, position))
    executor.ordinal = executor.ordinal + 1
  until not position
  db:save_counts()
  answer_reads(node, requests, at)
  executor:select(0)
  executor:set { records = records }
  executor.ordinal = nil
  ctx.now, ctx.session = nil, nil
end

return M
