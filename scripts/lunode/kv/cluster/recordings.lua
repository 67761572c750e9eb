-- Agrees on the recordings of custom commands (kv.custom) in a cluster.
--
-- When a committed command reaches a custom handler, each member undoes that unit and stops applying. The leader runs
-- the unit in a trial, undoes that too, and proposes what the handlers did. Members look ahead in the committed log for
-- the first such entry, and then run the unit with it. No member keeps a write that is not derived from the log.
--
--   "\0recording" "INDEX ORDINAL PART" units     units = MessagePack array of {ordinal, unit}; "": an attempt
--   "\0recording" "INDEX ORDINAL PART OFFSET SIZE" bytes     from entry format 5: a chunk of long units
--
-- A round trip for each command would be slow, so a trial continues with the following commands of the entry.
--
-- A handler can still end or hang its process (os.exit, a loop in C). So that it cannot do so on each leader in turn,
-- a leader of a later term logs an attempt before its trial, and the leader after that fails the command.
local batch = require "lunode.batch"
local buggify = require "lunode.buggify"
local custom = require "lunode.kv.custom"
local handler = require "lunode.kv.custom.handler"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local proposals = require "lunode.kv.cluster.proposals"
local recordings = require "lunode.kv.custom.recording"

local TAG, TAG_BYTES = proposals.TAG, proposals.TAG_BYTES

local M = {}

M.NAME = "\0recording"
local ATTEMPT = ""
-- A trial takes no further command after this many recorded bytes,
local CHAIN_BYTES = buggify.value("kv trial bytes", 2 << 20, 100)
local CHAIN_SECONDS = 0.02 -- or after this time
local CHUNK_BYTES = buggify.value("kv recording chunk bytes", 8 << 20, 1000)

log_commands.add("recording", function() end, { variadic = true, touches = false })

---@class lunode.kv.recordings
---@field private node lunode.kv.node
---@field private driver table  lunode.raft.driver, with the methods of raft.effects
---@field private looked integer  the last index that was searched; recordings are logged in the order of their commands
---@field private index integer  the entry that `ahead` belongs to
---@field ahead table<integer, any[]>  recorded units of its later commands, by ordinal
---@field last integer  the ordinal of the last one. Up to it, each "\0recorded" is a custom command and has a unit
---@field private bytes string  of the entry that is applied
---@field private position integer  of the commands that follow the current one in it
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.recordings" }

---@param node lunode.kv.node
---@param driver lunode.raft.driver
---@return lunode.kv.recordings
function M.new(node, driver)
  return setmetatable({
    node = node, driver = driver, looked = 0, index = 0, ahead = {}, last = -1, bytes = "", position = 1,
  }, metatable)
end

---The first command of a committed entry, with two arguments.
---@param entry {bytes: string, at: integer, term: integer}
---@return string? name, any id, any content
function M.first_command(entry)
  local _, _, term = TAG:unpack(entry.bytes, entry.at)
  if term == entry.term then
    local _, name, id, content = batch.next(entry.bytes, entry.at + TAG_BYTES)
    return name, id, content
  end
end

---Joins chunks, given in the order of the log. Those of one term come from one trial.
---@param chunks table  the state, empty at first
---@param term integer
---@param id string
---@param content string
---@return string id  without the chunk's position
---@return string? units  nil until they are complete
function M.join(chunks, term, id, content)
  local own, offset, size = id:match "^(%d+ %d+ %d+) (%d+) (%d+)$"
  if not own then
    return id, content
  end
  local list = chunks[own .. " " .. term] or { bytes = 0 }
  chunks[own .. " " .. term] = list
  if math.tointeger(offset) ~= list.bytes then
    return own, nil -- it was proposed twice
  end
  list[#list + 1], list.bytes = content, list.bytes + #content
  return own, list.bytes == math.tointeger(size) and table.concat(list) or nil
end

-- ---- trials

-- Runs one unit without ending it. Returns whether it has succeeded.
---@param executor lunode.kv.executor
---@param recording lunode.kv.recording
---@param entry lunode.kv.entry
---@param args string[]
---@return boolean
local function try(executor, recording, entry, args)
  executor.recording = recording
  return (not executor.groups or pcall(executor.groups.check, executor.groups, entry, args))
    and pcall(entry.run, executor.ctx, args)
end

-- Returns the command that batch.next has read, if it can share the rollback mark of a trial. Only commands that a
-- handler could call itself can.
---@param database integer  of the trial
---@param position integer?
---@return lunode.kv.entry?, string[]? args, integer? position
local function chainable(database, position, logged_name, ...)
  if not position then
    return nil
  elseif logged_name == log_commands.name_in(database, recordings.NAME) then
    local declarations, _, name, args = recordings.unwrap(...)
    return custom.find_declared(declarations, name, args), args, position
  end
  local own_database, name = log_commands.database_of(logged_name)
  local args = type((...)) == "table" and ... or { ... }
  local found, entry = pcall(log_commands.find, name, args[1])
  if own_database == database and found and entry.called and entry.touches == "keys" and not entry.blocks
    and not log_commands.may_record(entry) then
    return entry, args, position
  end
end

---@param executor lunode.kv.executor
---@param rest string  the entry
---@param position integer?
---@param units any[][]
---@param bytes integer  recorded so far
local function try_rest(executor, rest, position, units, bytes)
  local _ <close> = custom.pin ""
  local ctx, db, deadline = executor.ctx, executor.db, loop.time() + CHAIN_SECONDS
  local recording, continues = recordings.new("trial", true), true
  recording.is_chained, recording.is_void, ctx.session = true, false, nil
  while continues and bytes < CHAIN_BYTES and loop.time() < deadline do
    local entry, args
    entry, args, position = chainable(db.number, batch.next(rest, position))
    if not (entry and args and (entry.custom or rest:find(recordings.NAME, position, true))) then
      return
    end
    executor.ordinal, ctx.seed = executor.ordinal + 1, false
    recording:reset()
    continues = db:try_next(not try(executor, recording, entry, args))
    if recording.is_void then
      return
    elseif entry.custom then
      units[#units + 1], bytes = { executor.ordinal, recording[0] or { 0, false } }, bytes + recording.bytes
    end
  end
end

---@param executor lunode.kv.executor
---@param entry lunode.kv.entry
---@param args string[]
---@param rest string
---@param position integer
---@return string units
local function trial(executor, entry, args, rest, position)
  local ctx, ordinal = executor.ctx, executor.ordinal
  local real = executor.recording --[[@as lunode.kv.recording]]
  local seed, session, units = ctx.seed, ctx.session, {}
  executor.db:try(function()
    local recording = recordings.new("trial", real.is_declared)
    recording.has_waited = true
    local ok = try(executor, recording, entry, args)
    local unit = recording[executor.part] or { executor.part }
    units[1], unit[2] = { ordinal, unit }, true
    if entry.custom and not ctx.in_transaction and executor.db:try_next(not ok) then
      try_rest(executor, rest, position, units, recording.bytes)
    end
  end)
  executor.recording, executor.ordinal, ctx.seed, ctx.session, ctx.events = real, ordinal, seed, session, nil
  return msgpack.encode(units)
end

-- ---- agreement

---@class lunode.kv.recordings.wait
---@field id string
---@field term integer  the term of the command's entry
---@field attempted integer?  the term of the first committed attempt
---@field units string?  the result of this member's trial
---@field chunks table  see `join`
---@field proposed string?  term, id and kind of this member's proposal in flight

---@private
---@param wait lunode.kv.recordings.wait
---@return string? units
function methods:look_ahead(wait)
  for entry in self.driver:committed(self.looked + 1) do
    self.looked = entry.index
    local name, id, units = M.first_command(entry)
    if name == M.NAME then
      id, units = M.join(wait.chunks, entry.term, id, units)
    end
    if name == M.NAME and id == wait.id and units then
      if units ~= ATTEMPT then
        return units
      end
      wait.attempted = wait.attempted or entry.term
    end
  end
end

---@private
---@param wait lunode.kv.recordings.wait
---@param entry lunode.kv.entry
---@param args string[]
function methods:lead(wait, entry, args)
  local executor, term = self.node.executor, self.driver:term()
  local content = wait.units or ATTEMPT
  if not wait.units and (term == wait.term or term == wait.attempted) then
    content = trial(executor, entry, args, self.bytes, self.position)
    wait.units = content
    if self.node.writes.applier:has_store_failed() or self.driver:term() ~= term then
      return
    end
  elseif not wait.units and wait.attempted then
    content = msgpack.encode { { executor.ordinal, { executor.part, true } } }
  end
  local id, committed = wait.id, wait.chunks[wait.id .. " " .. term]
  local offset, is_split = committed and committed.bytes or 0, #content > CHUNK_BYTES and self.node.db.format_5
  if is_split then -- one chunk at a time, so that none is missing between two others
    id = ("%s %d %d"):format(id, offset, #content)
  end
  local proposal = ("%d %s %s"):format(term, id, content == ATTEMPT)
  if wait.proposed ~= proposal then
    wait.proposed = proposal
    local commands = batch.new()
    commands:add_list(M.NAME, { id, is_split and content:sub(offset + 1, offset + CHUNK_BYTES) or content })
    self.driver:propose(commands:take(), function(_, err)
      if err and wait.proposed == proposal then
        wait.proposed = nil
      end
    end, nil, TAG:pack(0, 0, term))
  end
end

---Waits until the recording of the current unit is committed. REQUIRES: the applier's coroutine; the unit is undone.
---@param recording lunode.kv.recording
---@param entry lunode.kv.entry
---@param args string[]
function methods:await(recording, entry, args)
  local executor, applier = self.node.executor, self.node.writes.applier
  local id = ("%d %d %d"):format(applier.index, executor.ordinal, executor.part)
  local wait = { id = id, term = applier.term, chunks = {} }
  self.looked = math.max(self.looked, applier.index)
  local function look_ahead() -- EXEC would take an error of the log for its own outcome
    local ok, found = pcall(self.look_ahead, self, wait)
    applier.failure = applier.failure or not ok and found or nil
    return ok and found or nil
  end
  local units = look_ahead()
  if not units then
    applier:wait_until(function()
      if self.driver:is_leader() then
        units = look_ahead() or not applier.failure and self:lead(wait, entry, args) or nil
      end
      units = units or look_ahead() -- another leader may have logged them during a long trial
      return units ~= nil
    end)
  end
  self.driver:note_progress(self.looked)
  local list, ahead = handler.decode(units --[[@as string]]), {}
  for i = 2, #list do
    ahead[list[i][1]] = list[i][2]
  end
  self.index, self.ahead, self.last, recording[executor.part] = applier.index, ahead, list[#list][1], list[1][2]
end

---The unit that an earlier trial has recorded for a command of the entry that is applied.
---@param ordinal integer
---@return any[]|false
function methods:unit_of(ordinal)
  return self.index == self.node.writes.applier.index and self.ahead[ordinal] or false
end

---Prepares the recording of the current command.
---@param recording lunode.kv.recording
---@param bytes string
---@param position integer  of the next command
function methods:load(recording, bytes, position)
  self.bytes, self.position = bytes, position
  recording[0] = self:unit_of(self.node.executor.ordinal) or recording[0]
end

return M
