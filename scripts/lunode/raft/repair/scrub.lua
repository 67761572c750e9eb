-- Verifies and repairs a running member's log, metadata and FORMAT files, and a stored snapshot.
-- Part of repair.lua; health.lua scrubs the rows of a store.
--
-- A damaged log needs no peer while the member runs: the hard state and the unapplied entries are in memory. The log
-- continues in a new segment, and the old ones are deleted as soon as the state has their entries durably. Members that
-- lack those entries get a snapshot.

local healths = require "lunode.raft.health"
local loop = require "lunode.loop"

local M = {}

local RETRY = 1 -- seconds

---@class lunode.raft.scrub
---@field private storage lunode.raft.storage
---@field private state lunode.raft.state
---@field private health lunode.raft.health
---@field private core lunode.raft
---@field private log_at number
---@field private repair_at number
---@field private files_at number
---@field private began number?  the pass over the log
---@field private has_failed boolean  the last pass met an I/O error
---@field private boundary integer?  the last entry of the segments that are to be deleted
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.scrub" }

---@param parts lunode.raft.repair_parts
---@return lunode.raft.scrub
function M.new(parts)
  local due = loop.now() + healths.scrub.min_rest -- opening has just read these files
  return setmetatable({
    storage = parts.storage, state = parts.state, health = parts.health, core = parts.core, log_at = due,
    repair_at = 0, files_at = due, began = nil, has_failed = false, boundary = nil,
  }, metatable)
end

local function verify_log(self, now)
  local limits, began = healths.scrub, self.began or now
  local is_complete, err, code = self.storage.log:scrub(3 * limits.bytes)
  if is_complete == false then
    self.began, self.log_at = began, now + limits.interval
    return
  elseif code == "ECORRUPT" or code == "EIO" and self.has_failed then -- one I/O error may be transient
    return self.health:set("log", err)
  end
  self.began, self.has_failed = nil, code == "EIO"
  self.log_at = now + math.min(math.max((now - began) * limits.rest, limits.min_rest), limits.max_rest)
end

local function repair_log(self, now)
  local log = self.storage.log
  local boundary = self.boundary or log:roll() and log:last() -- a full disk refuses the new segment
  self.boundary, self.repair_at = boundary and math.min(boundary, log:last()), now + (boundary and 0 or RETRY)
  if self.boundary and log:first() > self.boundary then
    self.boundary, self.began, self.has_failed, self.log_at = nil, nil, false, now + healths.scrub.min_rest
    self.health:set("log", nil)
  elseif self.boundary and self.core.applied >= self.boundary and not self.health.is_halted then
    self.state:drop_log(self.boundary)
  end
end

---To be called several times a second.
function methods:tick()
  local now = loop.now()
  local causes = self.health.causes
  if causes.log and now >= self.repair_at and not causes.deleted then
    repair_log(self, now)
  elseif now >= self.log_at and not (causes.log or causes.deleted) then
    verify_log(self, now)
  end
  if now >= self.files_at and not self.core.installing then
    self.files_at = now + healths.scrub.min_rest
    self.state:scrub()
  end
end

return M
