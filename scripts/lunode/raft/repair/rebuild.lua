-- Replaces the state of a running follower with a snapshot of the leader's. Does not decide whether that is right.
--
-- The member keeps its log, term and vote, and continues to acknowledge entries, so it breaks no promise that Raft
-- relies on. It only stops applying entries until the snapshot has arrived: then the snapshot is at least as new as
-- the state that it replaces, and no entry is applied twice. If anything fails, the old state stays in use.

local logger = require "lunode.logger"
local loop = require "lunode.loop"

local M = {}

local ASK_AGAIN = 0.5 -- seconds
local DRAIN = 0.5 -- seconds for which a healthy member still applies entries, to answer the writes in flight
local TIMEOUT = 60 -- seconds without progress

---@class lunode.raft.rebuild
---@field state string  of the last rebuild since the start: "", "running", "done", or why it failed
---@field private core lunode.raft
---@field private snapshots lunode.raft.snapshots
---@field private request fun(source: string)
---@field private resume fun()
---@field private source string?
---@field private ask_at number
---@field private received integer?  chunks
---@field private deadline number
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.rebuild" }

---@param core lunode.raft
---@param snapshots lunode.raft.snapshots
---@param request fun(source: string)  asks for a snapshot that includes all applied entries
---@param resume fun()  applies the entries that have waited
---@return lunode.raft.rebuild
function M.new(core, snapshots, request, resume)
  return setmetatable({
    core = core, snapshots = snapshots, request = request, resume = resume, state = "", source = nil, ask_at = 0,
    received = nil, deadline = 0,
  }, metatable)
end

---Begins to rebuild this member.
---@param source string  the leader
---@param is_serving boolean  it may have writes in flight
---@return string? refusal
function methods:start(source, is_serving)
  local core = self.core
  if core.leader ~= source or core.installing then
    return ("%s does not follow %s at the moment"):format(core.id, source)
  elseif self.state == "running" then
    return self.source ~= source and ("%s is being rebuilt from %s"):format(core.id, self.source) or nil
  end
  logger.warn("raft: rebuilding this member from a snapshot of %s", source)
  self.state, self.source, self.deadline = "running", source, loop.now() + TIMEOUT
  self.ask_at, self.snapshots.is_rebuilding = is_serving and loop.now() + DRAIN or 0, not is_serving
end

local function give_up(self, reason)
  logger.error("raft: the rebuild failed, and the old data stay in use: %s", reason)
  self.state, self.snapshots.is_rebuilding, self.snapshots.incoming = reason, false, nil
  self.resume()
end

function methods:tick()
  if self.state ~= "running" or self.core.installing then
    return
  end
  local leader, incoming, now = self.core.leader, self.snapshots.incoming, loop.now()
  if incoming and incoming.n ~= self.received then
    self.received, self.deadline = incoming.n, now + TIMEOUT
  end
  if leader and leader ~= self.source then
    give_up(self, ("%s became the leader in place of %s"):format(leader, self.source))
  elseif now > self.deadline then
    give_up(self, ("the snapshot of %s made no progress for %d s"):format(self.source, TIMEOUT))
  elseif now >= self.ask_at then
    self.ask_at, self.snapshots.is_rebuilding = now + ASK_AGAIN, true
    self.request(self.source)
  end
end

---A snapshot has replaced the state.
function methods:was_replaced()
  if self.state == "running" then
    self.state, self.snapshots.is_rebuilding = "done", false
  end
end

return M
