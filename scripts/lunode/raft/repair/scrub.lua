-- Verifies and repairs a running member's log, metadata and FORMAT files, and a stored snapshot.
-- Part of repair.lua; health.lua scrubs the rows of a store.

local healths = require "lunode.raft.health"
local log_scrub = require "lunode.raft.repair.log_scrub"
local loop = require "lunode.loop"

local M = {}

---@class lunode.raft.scrub
---@field tick fun(self)  to be called several times a second

---@param parts lunode.raft.repair_parts
---@return lunode.raft.scrub
function M.new(parts)
  local files_at = loop.now() + healths.scrub.min_rest -- opening has just read these files
  local scrub_log = log_scrub.new(parts.storage.log, parts.health, function(index)
    if parts.core.applied >= index and not parts.health.is_halted then
      parts.state:drop_log(index) -- members that lack those entries get a snapshot
    end
  end)
  return { tick = function()
    scrub_log()
    if loop.now() >= files_at and not parts.core.installing then
      files_at = loop.now() + healths.scrub.min_rest
      parts.state:scrub()
    end
  end }
end

return M
