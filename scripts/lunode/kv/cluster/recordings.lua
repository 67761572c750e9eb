-- Agrees on the recordings of custom commands (kv.custom) in a cluster.
--
-- When a committed command reaches a custom handler, each member undoes that unit and stops applying. The leader runs
-- the unit in a trial, undoes that too, and proposes what the handlers did. Members look ahead in the committed log for
-- the first such entry, and then run the unit with it. No member keeps a write that is not derived from the log.
--
--   "\0recording" "INDEX ORDINAL PART" units     units = MessagePack array of {ordinal, unit, is_nested?}; "": attempt
--   "\0recording" "INDEX ORDINAL PART OFFSET SIZE" bytes     from entry format 5: a chunk of long units
--
-- The units after the first belong to later commands of the entry (kv.cluster.trials). is_nested, from entry format 6:
-- the command is a transaction, a script or ONCE, and not itself a custom command.
--
-- A handler can still end or hang its process (os.exit, a loop in C). So that it cannot do so on each leader in turn,
-- a leader of a later term logs an attempt before its trial, and the leader after that fails the command.
local batch = require "lunode.batch"
local buggify = require "lunode.buggify"
local errors = require "lunode.kv.errors"
local handler = require "lunode.kv.custom.handler"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local proposals = require "lunode.kv.cluster.proposals"
local trials = require "lunode.kv.cluster.trials"

local TAG, TAG_BYTES = proposals.TAG, proposals.TAG_BYTES

local M = {}

M.NAME = "\0recording"
local ATTEMPT = ""
local SHORT_STEP = 256 -- bytes
local STRIDE = 16 << 10 -- bytes that each check for space covers in advance
local CHUNK_BYTES = buggify.value("kv recording chunk bytes", 8 << 20, 1000)

log_commands.add("recording", function() end, { variadic = true, touches = false })

---@class lunode.kv.recordings
---@field private node lunode.kv.node
---@field private driver lunode.raft.driver
---@field private looked integer  the last index that was searched; recordings are logged in the order of their commands
---@field private index integer  the entry that `ahead` and `nested` belong to
---@field ahead table<integer, any[]>  the recorded unit of each of its later custom commands, by ordinal
---@field private nested table<integer, any[][]>  the units of its other commands
---@field private bytes string  of the entry that is applied
---@field private position integer  of the commands that follow the current one in it
---@field private reserved integer  bytes of the steps that the current trial has recorded
---@field private checked integer  bytes of it for which the disks are known to have room
---@field private overdraft integer  bytes of short steps and refusals since the disks last had room
---@field private is_exhausted boolean  the current trial records no more steps
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.recordings" }

---@param node lunode.kv.node
---@param driver lunode.raft.driver
---@return lunode.kv.recordings
function M.new(node, driver)
  return setmetatable({
    node = node, driver = driver, looked = 0, index = 0, ahead = {}, nested = {}, bytes = "", position = 1,
    reserved = 0, checked = 0, overdraft = 0, is_exhausted = false,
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

-- ---- agreement

---@class lunode.kv.recordings.wait
---@field id string
---@field term integer  the term of the command's entry
---@field attempted integer?  the term of the first committed attempt
---@field units string?  the result of this member's trial
---@field seconds number?  that the trial took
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

---Checks that the log has room for a step of the trial. A recording that filled the disks would stop all later
---commands, including those that free space. A short step is exempt, because a refusal would take as much.
---@param bytes integer
---@return any refusal
function methods:reserve(bytes)
  local total = self.reserved + bytes
  if total > self.checked then
    local err = self.driver:lack_of_space(total + STRIDE)
    if err then
      self.overdraft = self.overdraft + math.min(bytes, SHORT_STEP)
      return bytes > SHORT_STEP and errors.misconf(err)
    end
    self.checked, self.overdraft = total + STRIDE, 0
  end
  self.reserved = total
end

---Whether the trial may record another step at all. Many short steps or refusals would fill the disks, too.
---@return boolean
function methods:has_room()
  if self.overdraft > 0 and not self.is_exhausted then
    local err, spare = self.driver:lack_of_space(self.checked + STRIDE)
    self.is_exhausted = err ~= nil and self.overdraft > spare
  end
  return not self.is_exhausted
end

-- Asks the followers for patience, as for a large write.
---@param driver table  lunode.raft.driver
---@param seconds number
local function announce(driver, seconds)
  loop.defer(function() -- the driver is within a step now
    if not driver.closed then
      driver:announce_seconds(seconds)
    end
  end)
end

---@private
---@param wait lunode.kv.recordings.wait
---@param entry lunode.kv.entry
---@param args string[]
function methods:lead(wait, entry, args)
  local executor, term = self.node.executor, self.driver:term()
  local content = wait.units or ATTEMPT
  if not wait.units and (term == wait.term or term == wait.attempted) then
    local began = loop.clock()
    self.reserved, self.checked, self.is_exhausted = 0, 0, false
    content = trials.run(executor, entry, args, self.bytes, self.position)
    wait.units, wait.seconds = content, loop.clock() - began
    if self.node.writes.applier:has_store_failed() or self.driver:term() ~= term then
      return
    end
  elseif not wait.units and wait.attempted then
    content = msgpack.encode { { executor.ordinal, { executor.part, true } } }
  end
  local id, committed = wait.id, wait.chunks[wait.id .. " " .. term]
  local offset, is_split = committed and committed.bytes or 0, #content > CHUNK_BYTES and self.node.db.split_recordings
  if is_split then -- one chunk at a time, so that none is missing between two others
    id = ("%s %d %d"):format(id, offset, #content)
  end
  local proposal = ("%d %s %s"):format(term, id, content == ATTEMPT)
  if wait.proposed ~= proposal then
    wait.proposed = proposal
    if (wait.seconds or 0) > self.driver:heartbeat() then -- the replay takes about as long, without a pause
      announce(self.driver, 2 * wait.seconds)
    end
    local commands = batch.new()
    commands:add_list(M.NAME, { id, is_split and content:sub(offset + 1, offset + CHUNK_BYTES) or content })
    self.driver:propose_awaited(commands:take(), function(_, err)
      if err and wait.proposed == proposal then
        wait.proposed = nil
      end
    end, TAG:pack(0, 0, term))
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
  local list, ahead, nested = handler.decode(units --[[@as string]]), {}, {}
  for _, one in ipairs(list) do
    local ordinal, unit = one[1], one[2]
    if ordinal == executor.ordinal then
      recording[unit[1]] = unit
    elseif one[3] then
      nested[ordinal] = nested[ordinal] or {}
      table.insert(nested[ordinal], unit)
    else
      ahead[ordinal] = unit
    end
  end
  self.index, self.ahead, self.nested = applier.index, ahead, nested
end

---How many consecutive commands of the entry that is applied are custom commands with a known recording.
---@param ordinal integer  of the first one
---@param limit integer
---@return integer
function methods:count_ahead(ordinal, limit)
  local ahead, count = self.ahead, 0
  while count < limit and ahead[ordinal + count] and self.index == self.node.writes.applier.index do
    count = count + 1
  end
  return count
end

---Prepares the recording of the current command.
---@param recording lunode.kv.recording
---@param bytes string
---@param position integer  of the next command
function methods:load(recording, bytes, position)
  self.bytes, self.position = bytes, position
  if self.index == self.node.writes.applier.index then
    local ordinal = self.node.executor.ordinal
    for _, unit in ipairs(self.nested[ordinal] or { self.ahead[ordinal] }) do
      recording[unit[1]] = unit
    end
  end
end

return M
