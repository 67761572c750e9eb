-- Keeps a command that blocks the event loop for long from causing an election. It knows no command: the store reports
-- the rows that any of them reads or writes, and the member then sends heartbeats from within the command.
--
-- A command may go on without the store, to sort or to encode what it has read. So these heartbeats also ask the
-- other members to wait. That delays a failover, so the time is proportional to that command's work so far. Short
-- commands ask for no time, however many of them an iteration runs.
local buggify = require "lunode.buggify"
local loop = require "lunode.loop"

local M = {}

local REPORTED_ROWS = buggify.value("kv rows in a report of work", 1000, 16)
local REPORT_SECONDS = 0.01 -- that a command may take for those rows on a busy machine, with its sorting and its reply
local MAX_SECONDS = 60 -- of an iteration; after that, the member is better replaced

---@class lunode.kv.long_commands
---@field private node lunode.kv.node
---@field private driver lunode.raft.driver
---@field private turn number  loop.now of the iteration that the other fields describe
---@field private has_excused boolean  see `excuse_followers`
---@field private command integer?  executor.begun of the command that the next two fields describe
---@field private began number  loop.clock of its first report
---@field private expected number  seconds, the sum of its estimates
---@field private announced number  seconds of silence, in the last heartbeats; 0 before the first
---@field private sent_at number  loop.clock of those
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.long_commands" }

---@param node lunode.kv.node
---@param driver lunode.raft.driver
---@return lunode.kv.long_commands
function M.new(node, driver)
  return setmetatable({
    node = node, driver = driver, turn = 0, has_excused = false, command = nil, began = 0, expected = 0, announced = 0,
    sent_at = 0,
  }, metatable)
end

---@param store lunode.store_handle  the member's current one
function methods:watch(store)
  store:on_work(REPORTED_ROWS, function()
    if self.node.ctx.now then -- otherwise no command runs
      self:expect(REPORT_SECONDS)
    end
  end)
end

-- Connections may have timed out during the command, so the leader must not miss its followers for a while. One that
-- was already cut off gets no such delay, or it might never step down.
---@private
function methods:excuse_followers()
  local driver, began = self.driver, self.turn
  self.has_excused = true
  if driver:has_quorum() then
    loop.defer(function()
      if not driver.closed then
        driver:announce_seconds(2 * (loop.clock() - began))
      end
    end)
  end
end

---The running command has more work to do. Sends heartbeats if they are due. It does not use the store.
---@param seconds number  an estimate for a busy machine; 0 only checks the time
function methods:expect(seconds)
  local driver, turn, now = self.driver, loop.now(), loop.clock()
  if turn ~= self.turn then
    self.turn, self.has_excused, self.command, self.announced = turn, false, nil, 0
  end
  local command = self.node.executor.begun
  if command ~= self.command then
    self.command, self.began, self.expected = command, now, 0
  end
  self.expected = self.expected + seconds
  local silence, timeout = 2 * math.max(self.expected, 2 * (now - self.began)), driver:election_timeout()
  local has_grown = silence >= math.max(timeout, 2 * self.announced)
  local is_late = now >= math.max(turn + timeout / 4, self.sent_at + driver:heartbeat())
  if not (has_grown or is_late) or now > turn + MAX_SECONDS then
    return
  elseif silence >= timeout and not self.has_excused then
    self:excuse_followers()
  end
  self.announced, self.sent_at = silence, now
  driver:repeat_heartbeats(silence)
end

return M
