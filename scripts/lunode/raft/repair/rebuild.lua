-- Replaces the store of a running follower with a snapshot of the leader's. Does not decide whether that is right.
--
-- The member keeps its log, term and vote, and continues to acknowledge entries, so it breaks no promise that Raft
-- relies on. It only stops applying entries until the snapshot has arrived: then the snapshot is at least as new as
-- the store that it replaces, and no entry is applied twice. If anything fails, the old store stays in use.

local logger = require "lunode.logger"
local loop = require "lunode.loop"

local M = {}

local ASK_AGAIN = 0.5 -- seconds
local DRAIN = 0.5 -- seconds for which a healthy member still applies entries, to answer the writes in flight
local TIMEOUT = 60 -- seconds without progress

---@class lunode.raft.rebuild
---@field state string  of the last rebuild since the start: "", "running", "done", or why it failed
---@field least integer  the snapshot must be at this index or later
---@field private driver lunode.raft.driver
---@field private request fun(source: string, index: integer)  asks for a snapshot at that index or later
---@field private source string?
---@field private ask_at number
---@field private received integer?  chunks
---@field private deadline number
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.rebuild" }

---@param driver lunode.raft.driver
---@param request fun(source: string, index: integer)
---@return lunode.raft.rebuild
function M.new(driver, request)
  return setmetatable({
    driver = driver, request = request, state = "", least = 0, source = nil, ask_at = 0, received = nil,
    deadline = 0,
  }, metatable)
end

---Begins to rebuild this member.
---@param source string  the leader
---@return string? refusal
function methods:start(source)
  local driver = self.driver
  if driver.core.leader ~= source or driver.core.installing then
    return ("%s does not follow %s at the moment"):format(driver.id, source)
  elseif self.state == "running" then
    return self.source ~= source and ("%s is being rebuilt from %s"):format(driver.id, self.source) or nil
  end
  logger.warn("raft: rebuilding this member from a snapshot of %s", source)
  self.state, self.source, self.ask_at, self.deadline = "running", source, 0, loop.now() + TIMEOUT
  driver.state.holds_writes = true
  if driver.health.needs_repair then
    driver.state.rebuilding = true
  else
    self.ask_at = loop.now() + DRAIN
  end
end

local function give_up(self, reason)
  logger.error("raft: the rebuild failed, and the old data stay in use: %s", reason)
  self.state, self.driver.state.rebuilding, self.driver.snapshots.incoming = reason, false, nil
  self.driver.state.holds_writes = false
  self.driver:go_on()
end

function methods:tick()
  local driver, now = self.driver, loop.now()
  if self.state ~= "running" or driver.core.installing then
    return
  end
  local leader, incoming = driver.core.leader, driver.snapshots.incoming
  if incoming and incoming.n ~= self.received then
    self.received, self.deadline = incoming.n, now + TIMEOUT
  end
  if leader and leader ~= self.source then
    give_up(self, ("%s became the leader in place of %s"):format(leader, self.source))
  elseif now > self.deadline then
    give_up(self, ("the snapshot of %s made no progress for %d s"):format(self.source, TIMEOUT))
  elseif now >= self.ask_at then
    self.ask_at, driver.state.rebuilding = now + ASK_AGAIN, true
    self.request(self.source, math.max(driver.applied, self.least, 1)) -- no snapshot exists of entry 0
  end
end

---A snapshot has replaced the store.
function methods:was_replaced()
  if self.state == "running" then
    self.state, self.driver.state.rebuilding, self.driver.state.holds_writes = "done", false, false
  end
end

---Sends a snapshot to a member that is being rebuilt. The member asks again if that is not possible yet.
---@param driver lunode.raft.driver  of the leader
---@param to string
---@param index integer  the last entry that the member has applied
function M.send(driver, to, index)
  local core = assert(driver.core)
  local peer = core.role == "leader" and core.peers[to]
  if driver.applies_on then -- a busy leader is within an entry at nearly every request
    driver.after_entry = function()
      M.send(driver, to, index)
    end
  elseif peer and driver.applied >= index and not driver.snapshots.transfers[to] then
    driver.state.copies:require_index(index)
    driver.snapshots:send { type = "snapshot", from = driver.id, to = to, term = core.term, session = peer.session }
  end
end

return M
