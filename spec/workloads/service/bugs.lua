-- Bugs that services have had, as patches for spec/support/mutation.lua.

return {
  {
    name = "a call that gets the time of a slow operation before it",
    module = "lunode.service.path.writer", from = " or executor.slices ~= self.slice\n", to = "\n",
    violation = "^ctx.now is outside of the call",
    directed = { "spec/service/path/delays_spec.lua", "at which it has been sent: stamp", "to be the same" },
  },
  {
    name = "an expiry that a watch misses while its slot moves",
    module = "lunode.service.jobs.sweeper", from = "if not is_in_transit(writer.machine, row) then",
    to = "if true then",
    violation = "^a watcher's copy differs",
    directed = { "spec/service/watch/gaps_spec.lua", "reports each expiry once", "to be the same" },
  },
  {
    name = "an aborted read that runs again with the arguments that it has changed",
    module = "lunode.service.path.operations", from = "  if call.packed then -- an earlier run",
    to = "  if call.packed and not call.request.wait then\n  elseif call.packed then -- an earlier run",
    violation = "^an operation got arguments that it had changed",
    directed = { "spec/service/path/delays_spec.lua", "the arguments that were sent: sum", "to be equal" },
  },
  {
    name = "a member with an older copy of its disk that never catches up",
    module = "lunode.raft.core.follower", from = "    self.update.lost = match\n", to = "",
    violation = "^the cluster does not serve",
    directed = { "spec/raft/health_spec.lua", "service that is outdated gets the lost entries", "is ok, not outdated" },
  },
  {
    name = "a diverged member that leads and serves",
    module = "lunode.raft.health", from = '"outvoted", state = "diverged", handicap = 2, is_wrong = true,',
    to = '"outvoted", state = "diverged", handicap = 0,', violation = "^a diverged member has served",
    directed = { "spec/raft/health_spec.lua", "service that is diverged says so", "to be the same" },
  },
  {
    name = "a new index that lacks the last record of each step of the migration",
    module = "lunode.service.deploy.migrator", from = "if has_catalog and job.row == row then",
    to = "if has_catalog and job.row == row and left > 1 then", violation = "^an index differs from the journal",
  },
  {
    name = "a member without the code that leads",
    module = "lunode.raft.health", from = "2, remedy = fix_code", to = "0, remedy = fix_code",
    violation = "^the cluster does not serve: %S+ ECODE",
    directed = { "spec/raft/health_spec.lua", "service that is code says so", "to 'matches'" },
  },
}
