-- The health of a node whose log and store have no second copy.

local healths = require "lunode.raft.health"
local log_scrub = require "lunode.raft.repair.log_scrub"

local M = {}

---@param replica lunode.replica
---@param full? string  the reason to give while the disk is full
---@return lunode.raft.health health
---@return fun() tick  scrubs the rows and the log; to be called several times a second, between entries
function M.new(replica, full)
  local health = healths.new(replica.dir, function()
    return not replica.closed and replica.store or nil
  end)
  health:watch("full", function()
    if replica.closed then
      return nil
    end
    local stats = replica.log:stats()
    if stats.full then -- the log tries again only when it is asked, and a node that is not ready gets no writes
      replica.log:room(stats.disk_bytes // stats.segments, false)
    end
    return (stats.full or replica.store:stats().full) and (full or healths.FULL)
  end)
  health:watch("stalled", function()
    return health:stalled_sync(replica:syncing_since())
  end)
  function health.on_change()
    replica.refusal = health.causes.deleted
  end
  function replica.on_flush_error(err)
    health:flush_failed(function()
      replica:fail(err)
    end)
  end
  local scrub_log = log_scrub.new(replica.log, health, function(index)
    if replica.store:stats().durable < index then
      return replica:flush_store()
    end
    replica.log:truncate_prefix(index)
  end)
  return health, function()
    health:tick()
    if not replica.closed then
      scrub_log()
    end
  end
end

return M
