-- Keeps a member in its cluster after an error in the `apply` of a release. The entry is undone. At intervals,
-- `start` runs again and its machine gets the entry: the code that has failed may have half of it in its variables.
-- Once the log has committed a later release, that one gets the entry and all up to its own.
-- If a new `start` could still find something of the attempt, the process ends, and the member is halted after its
-- restart.
--
--   log    … command │ command (fails)  command │ release B │ command …
--   code   release A │            release B
--
-- Replacing the release of an entry is safe only if no member has applied it. So the leader decides, and only if no
-- other voter is healthy. A follower whose leader has passed the entry by itself gets that leader's snapshot.

local leftovers = require "lunode.node.custom.leftovers"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local messages = require "lunode.node.release.messages"
local secrets = require "lunode.secrets"
local stores = require "lunode.node.release.store"

local M = {}

local FAILED, SKIPPED = "failed entry", "skipped release" -- the names of notes
local RETRY = 2 -- seconds
local RETRY_FACTOR = 10 -- times the duration of an attempt, which blocks the member
local AGAIN = " again" -- follows the index in FAILED if the entry has ended the process twice
local RETRY_AFTER_EXITS = 30 -- seconds for which the member then stays up, so that a deploy can reach it
local BEFORE_RESTART = "see the log before the last restart"

---@class lunode.node.custom.halt
---@field skipped integer  no release up to this generation applies further entries; -1: all do
---@field private node lunode.node.custom.member
---@field private driver lunode.raft.driver
---@field private index integer?  of the last entry that has failed
---@field private message string  of its error
---@field private code lunode.node.custom.code  that has raised it
---@field private retry_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.halt" }

---Reports an error of `apply`. The test runner wraps this function.
---@param text string
function M.log_failure(text)
  logger.traceback(text)
end

---@param began number  when the attempt began that has just failed, on the clock of loop.clock
---@return number time  for the next one
function M.next_attempt(began)
  return loop.now() + RETRY + RETRY_FACTOR * (loop.clock() - began)
end

---@param node lunode.node.custom.member  that has started, with a machine
---@return lunode.node.custom.halt
function M.new(node)
  local driver = assert(node.replicated).driver
  local number, suffix = (driver:note(FAILED) or ""):match "^(%d+)(.*)"
  local index, pause = math.tointeger(number), suffix == AGAIN and RETRY_AFTER_EXITS or RETRY
  driver:ask_before(index)
  return setmetatable({
    node = node, driver = driver, skipped = math.tointeger(driver:note(SKIPPED)) or -1, index = index,
    message = BEFORE_RESTART, code = node.code, retry_at = loop.now() + pause,
  }, metatable)
end

---`apply` has raised an error at the next entry.
---@param message string
---@param frames string
---@param undo fun()  restores and saves the state before the entry, or raises an error
---@return boolean is_undone  otherwise the process must end
function methods:begin(message, frames, undo)
  local index, began = self.driver.applied + 1, loop.clock()
  self.driver:keep_note(FAILED, tostring(index))
  local ok, err = pcall(undo)
  if not ok then
    logger.warn("the state before the failed entry was not saved, so the next start applies entries again: %s", err)
  end
  if not ok or leftovers.are_possible(assert(self.node.replicated).given.apply, self.node.self.state) then
    self.driver:keep_note(FAILED, index .. (index == self.index and AGAIN or ""))
    self.driver:sync_notes()
    return false
  end
  local line = message:match "^[^\n]*"
  local is_same_release = stores.name_of(self.code.release) == stores.name_of(self.node.code.release)
  if not (index == self.index and line == self.message and is_same_release) then
    M.log_failure(("%s\napply has failed at entry %d.%s"):format(message, index, frames))
  end
  self.index, self.message, self.code = index, line, self.node.code
  self.retry_at = math.max(self.retry_at, M.next_attempt(began))
  return true
end

---Whether the next entry has failed, and no other attempt has begun.
---@return boolean
function methods:is_active()
  return self.index == self.driver.applied + 1 and self.driver:note(FAILED) ~= nil
end

---Whether the running code has failed at the next entry, and so must not get it again.
---@return boolean
function methods:is_own()
  return self.index == self.driver.applied + 1 and self.code == self.node.code
end

---@return boolean
function methods:is_resting()
  return self:is_own() and loop.now() < self.retry_at
end

---In a task with the member's lock. Starts the running release again, for another attempt.
---@param member lunode.node.release_member
---@param is_earlier boolean  than the committed one
---@return string? err
function methods:restart(member, is_earlier)
  local began = loop.clock()
  local err = member:switch(self.node.code.release, false, is_earlier)
  self.retry_at = M.next_attempt(began)
  return err and ("the release cannot be started again: %s; restart this member"):format(err:match "[^\n]*")
end

---The machine is about to get the entry again. If it succeeds, a restart must not give the entry to other code.
function methods:retry()
  self.driver:keep_note(FAILED, false)
  self.driver:sync_notes()
end

local function has_healthy_voter(driver)
  for _, id in ipairs(driver:config().voters) do
    if id ~= driver.id and driver:is_healthy(id) then
      return true
    end
  end
  return false
end

---Gives up the release that has failed, unless another member may have applied the entry with it.
---@param failed lunode.raft.release?
---@param successor lunode.raft.release  the next one in the log, which is committed
---@return boolean has_skipped
function methods:skip(failed, successor)
  local driver, code = self.driver, assert(self.node.replicated).code
  local generation, leader = failed and failed.generation or 0, driver:leader()
  if leader == driver.id then
    if has_healthy_voter(driver) then -- it will take over
      return false
    end
  elseif not leader or ((code:fact_of(leader) or {}).skipped or -1) < generation then
    return false
  end
  logger.warn("deploy: the `apply` of %s has failed at entry %d, so %s applies that entry",
    messages.label(stores.name_of(failed)), self.index, messages.label(successor.name))
  self.skipped, self.retry_at = generation, 0
  driver:keep_note(SKIPPED, tostring(generation))
  self:retry()
  code:set_skipped(generation)
  return true
end

---Why the member applies nothing, and the remedy.
---@return string?
function methods:problem()
  if self.index == self.driver.applied + 1 then
    return ("`apply` has failed at entry %d: %s; deploy a release that handles the entry, or run `lunode deploy "
      .. "--rollback DATA…`"):format(self.index, secrets.redact(self.message))
  end
end

return M
