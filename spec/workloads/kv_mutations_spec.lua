-- Bugs that `lunode kv` once had. The undirected workload must find each of them.

local common = require "spec.workloads.common"

common.mutations("the kv workload finds the injected bug:", {
  {
    name = "a stream stores the first id that a read has cached",
    module = "lunode.kv.data.stream",
    from = "index.first = c.count > c.more and M.first(db, c) or index.last",
    to = "index.first = index.head or index.first",
    violation = "members have diverged",
    directed = { "spec/kv/cluster/caches_spec.lua", "whose later entry is deleted", "leaves another state" },
  },
  {
    name = "a sorted set that a range command empties leaves its rank rows behind",
    module = "lunode.kv.data.zset", from = "c.count > 0 or db.drops_emptied_ranks", to = "c.count > 0",
    violation = "rows belong to no key",
    directed = { "spec/kv/cluster/caches_spec.lua", "keep no rank rows", "to be equal" },
  },
  {
    name = "an undone command rewrites the collections that a member has cached",
    module = "lunode.kv.data.collection", from = "c.was_dirty or not self.db.undo_keeps_clean", to = "true",
    violation = "the digests of .* differ",
  },
  {
    name = "a member takes a read error for a command's outcome, and skips the write",
    module = "lunode.kv.cluster.applier", from = "return self.driver:has_store_failed()",
    to = "self.driver.applier.failures_before = self.driver.store:failures() return false",
    violation = "members have diverged",
    directed = { "spec/raft/health_spec.lua", "no outcome of a command on the leader", "to be the same" },
  },
  {
    name = "a member takes a new identity in place of one that it cannot read",
    module = "lunode.raft.storage.metadata", from = 'code ~= "ENOENT" and err or nil, code', to = "nil",
    violation = "is down or behind",
    directed = { "spec/raft/storage/unreadable_spec.lua", "keeps its identity", "to be equal" },
  },
  {
    name = "a read passes the sync of its own key",
    module = "lunode.kv.path.unsynced", from = "self.young[key] or self.old[key] or 0", to = "self.old[key] or 0",
    violation = "a read has shown an unsynced write",
  },
}, require "spec.workloads.kv", "spec/workloads/kv/pins.lua")
