-- The figures of what nodes are made of: their log, their store, their part in a cluster.

local M = {}

---@param writer lunode.metrics.writer
---@param stats table  as log:stats() gives it
function M.log(writer, stats)
  writer:put("lunode_log_bytes", "gauge", "Size of the log on disk", stats.disk_bytes)
  writer:put("lunode_log_unsynced_bytes", "gauge", "Bytes of the log that are not synced to disk", stats.unsynced_bytes)
  writer:put("lunode_log_syncs_total", "counter", "Log syncs", stats.syncs)
  writer:put("lunode_log_last_sync_seconds", "gauge", "Duration of the last log sync", stats.last_sync_seconds)
  writer:put("lunode_log_full", "gauge", "Whether the log's disk is full", stats.full and 1 or 0)
end

---@param writer lunode.metrics.writer
---@param stats table  as store:stats() gives it
function M.store(writer, stats)
  writer:put("lunode_store_bytes", "gauge", "Size of the store on disk", stats.disk_bytes)
  writer:put("lunode_store_overlay_bytes", "gauge", "Bytes of writes that are not flushed yet", stats.overlay_bytes)
  writer:put("lunode_store_last_flush_seconds", "gauge", "Duration of the last flush", stats.flush_time)
  writer:put("lunode_store_full", "gauge", "Whether the store's disk is full", stats.full and 1 or 0)
  writer:put("lunode_store_cache_bytes", "gauge", "Size of the row cache", stats.cache_bytes)
  writer:put("lunode_store_cache_hits_total", "counter", "Row cache hits", stats.cache_hits)
  writer:put("lunode_store_cache_misses_total", "counter", "Row cache misses", stats.cache_misses)
end

---@param writer lunode.metrics.writer
---@param driver lunode.raft.driver
function M.raft(writer, driver)
  local status = driver:status()
  local commit = status.commit or status.applied
  writer:put("lunode_raft_is_leader", "gauge", "Whether this member is the leader", status.is_leader and 1 or 0)
  writer:put("lunode_raft_has_leader", "gauge", "Whether this member knows a leader", status.leader and 1 or 0)
  writer:put("lunode_raft_term", "gauge", "Current Raft term", status.term or 0)
  writer:put("lunode_raft_commit_index", "gauge", "Index of the last entry known to be committed", commit)
  writer:put("lunode_raft_applied_index", "gauge", "Index of the last applied entry", status.applied)
  writer:put("lunode_raft_diverged", "gauge", "Whether a verification found this member's data to be different",
    driver:get_health():is_diverged() and 1 or 0)
  writer:put("lunode_raft_slow", "gauge", "Whether a majority measures this member as much slower than the others",
    driver:get_health().slow and 1 or 0)
  writer:put("lunode_raft_digest_mismatches_total", "counter", "Digests that differed from the leader's",
    status.digest_mismatches)
  for _, peer in ipairs(status.peers or {}) do
    writer:put("lunode_raft_peer_lag_entries", "gauge", "Replication lag of a follower, in log entries",
      math.max(0, (status.last or commit) - (peer.match or 0)), { peer = peer.id })
    writer:put("lunode_raft_peer_healthy", "gauge",
      "Whether a follower answers its leader, is healthy and needs no snapshot", driver:is_healthy(peer.id) and 1 or 0,
      { peer = peer.id })
  end
  local config = driver:config()
  writer:put("lunode_raft_voters", "gauge", "Voting members of the cluster", #config.voters)
  if status.is_leader then
    local healthy = 0
    for _, id in ipairs(config.voters) do
      healthy = healthy + (driver:is_healthy(id) and 1 or 0)
    end
    writer:put("lunode_raft_failure_tolerance", "gauge",
      "Healthy voters that may still fail without a loss of the quorum, on the leader",
      math.max(healthy - config.quorum, 0))
  end
end

---@param writer lunode.metrics.writer
---@param health lunode.raft.health
function M.health(writer, health)
  health:look()
  for _, state in ipairs(health.STATES) do
    writer:put("lunode_unsound", "gauge", "Whether the node is in this state, which needs attention",
      health.state == state and 1 or 0, { state = state })
  end
  writer:put("lunode_self_repairs_total", "counter", "Automatic repairs of the store, the log or the metadata",
    health:count_repairs())
  writer:put("lunode_scrub_passes_total", "counter", "Scrubs that read all rows without a failure", health.scrubs)
end

---What any kind of node reports of its script.
---@class lunode.code_report
---@field running string?  names the code that runs; members with the same code have the same name for it
---@field is_changing boolean?  a machine is about to switch to other code or settings
---@field rollback string?  the name of what the release has replaced, or "unfinished" during another deploy
---@field rollback_obstacle string?  why a rollback to that release would be refused
---@field deploy "pending"|"rejected"|"stuck"|nil  the state of other code, or of the running code's data
---@field reason string?  for that state
---@field failure string?  of background work that has stopped, or makes no progress

---@param writer lunode.metrics.writer
---@param report lunode.code_report
function M.code(writer, report)
  writer:put("lunode_code_info", "gauge", "The code that this member runs", 1, { code = report.running or "" })
  for _, state in ipairs { "pending", "rejected", "stuck" } do
    writer:put("lunode_deploy", "gauge", "Whether a deploy is in this state on this member",
      report.deploy == state and 1 or 0, { state = state })
  end
  writer:put("lunode_background_failed", "gauge", "Whether background work of the script has failed",
    report.failure and 1 or 0)
end

return M
