-- The figures of what nodes are made of: their log, their store, their part in a cluster.

local M = {}

---@param writer lunode.metrics.writer
---@param stats table  as log:stats() gives it
function M.log(writer, stats)
  writer:put("lunode_log_bytes", "gauge", "Size of the log on the disk", stats.disk_bytes)
  writer:put("lunode_log_unsynced_bytes", "gauge", "What a power cut would take of the log", stats.unsynced_bytes)
  writer:put("lunode_log_syncs_total", "counter", "How often the log was synced", stats.syncs)
  writer:put("lunode_log_last_sync_seconds", "gauge", "How long the last sync took", stats.last_sync_seconds)
  writer:put("lunode_log_full", "gauge", "Whether the disk has no room for the log", stats.full and 1 or 0)
end

---@param writer lunode.metrics.writer
---@param stats table  as store:stats() gives it
function M.store(writer, stats)
  writer:put("lunode_store_bytes", "gauge", "Size of the store on the disk", stats.disk_bytes)
  writer:put("lunode_store_overlay_bytes", "gauge", "Writes in memory, not flushed yet", stats.overlay_bytes)
  writer:put("lunode_store_last_flush_seconds", "gauge", "How long the last flush took", stats.flush_time)
  writer:put("lunode_store_full", "gauge", "Whether the disk has no room for the store", stats.full and 1 or 0)
  writer:put("lunode_store_cache_bytes", "gauge", "Rows that are kept in memory", stats.cache_bytes)
  writer:put("lunode_store_cache_hits_total", "counter", "Rows that were found in memory", stats.cache_hits)
  writer:put("lunode_store_cache_misses_total", "counter", "Rows that the engine was asked for", stats.cache_misses)
end

---@param writer lunode.metrics.writer
---@param driver lunode.raft.driver
function M.raft(writer, driver)
  local status = driver:status()
  local commit = status.commit or status.applied
  writer:put("lunode_raft_is_leader", "gauge", "Whether this member leads", status.role == "leader" and 1 or 0)
  writer:put("lunode_raft_has_leader", "gauge", "Whether this member knows who leads", status.leader and 1 or 0)
  writer:put("lunode_raft_term", "gauge", "The term: it grows with each election", status.term or 0)
  writer:put("lunode_raft_commit_index", "gauge", "The last entry that a majority has, as known here", commit)
  writer:put("lunode_raft_applied_index", "gauge", "The last entry that was applied here", status.applied)
  writer:put("lunode_raft_diverged", "gauge", "Whether a verification found this member's data to be different",
    driver.divergence and 1 or 0)
  writer:put("lunode_raft_digest_mismatches_total", "counter", "Digests that were not the leader's",
    driver.digest_mismatches or 0)
  for _, peer in ipairs(status.role == "leader" and status.peers or {}) do
    writer:put("lunode_raft_peer_lag_entries", "gauge", "Entries that another member lacks, as the leader knows",
      math.max(0, (status.last or commit) - (peer.match or 0)), { peer = peer.id })
  end
end

return M
