-- Bugs in a replicated key-value node, as patches. spec/support/mutation.lua describes the fields. Contains no specs.

local scenarios = require "spec.kv.cluster.scenarios"
local worlds = require "spec.kv.cluster.worlds"

local DIVERGED, STALE = "^entry %d+ leaves another state", "^a read returned a stale value"
local NOT_LINEARIZABLE = "is not linearizable"

local function random(workload, faults)
  return function(world)
    worlds[workload](world, 3, worlds[faults], { log_keep = 1000 })
  end
end

return {
  {
    name = "a member reads without asking anybody",
    module = "lunode.kv.cluster.standing", from = "if not entry.reads then\n    return true",
    to = "if true then\n    return true",
    scenario = scenarios.read_on_partitioned_follower, violation = STALE,
    full = { scenario = random("linearizable", "NETWORK"), violation = NOT_LINEARIZABLE, seed = 5 },
  },
  {
    name = "what is unknown is sent again",
    module = "lunode.kv.cluster.proposals",
    from = "    unsettle(self)\n    if up then",
    to = "    take_back(self, self.first)\n    if up then",
    scenario = scenarios.reset_while_forwarding, violation = "^a command was not executed exactly once",
    full = { scenario = random("linearizable", "NETWORK"), violation = NOT_LINEARIZABLE, seed = 3, seeds = 200 },
  },
  {
    name = "entries are applied before they are committed",
    module = "lunode.raft.core", from = "math.min(self.commit, self.log.persisted)", to = "self.log.persisted",
    scenario = scenarios.write_on_partitioned_leader, violation = DIVERGED, without_invariants = true,
    full = { scenario = random("alike", "NETWORK"), violation = DIVERGED, seed = 2 },
  },
  {
    name = "the same, by the assertion in the Raft core",
    module = "lunode.raft.core", from = "math.min(self.commit, self.log.persisted)", to = "self.log.persisted",
    scenario = random("alike", "NETWORK"), violation = "invariant: only committed entries are applied", seeds = 1,
    is_covered = true,
  },
  {
    name = "a command draws lots on its own",
    module = "lunode.kv.node.context", from = "if not self.seed and not self.db.writing then", to = "if true then",
    scenario = random("alike", "NETWORK"), violation = DIVERGED,
    is_covered = true,
  },
  {
    name = "a key's time to live goes by the member's clock",
    module = "lunode.kv.path.committed",
    from = "ctx.now, db.now, executor.seed = entry.time, entry.time, entry.seed",
    to = "node:read_clock() executor.seed = entry.seed",
    scenario = random("alike", "PROCESSES"), violation = DIVERGED,
    is_covered = true,
  },
  {
    name = "a new leader reads before it knows what is committed",
    module = "lunode.raft.core.reads", from = "return self.commit >= self.noop_index", to = "return true",
    scenario = scenarios.read_on_new_leader, violation = STALE,
    full = { scenario = random("linearizable", "PROCESSES"), violation = NOT_LINEARIZABLE, seed = 4, seeds = 200 },
  },
  {
    name = "a leader is kinder to transactions",
    module = "lunode.kv.cluster.watches", from = "return record ~= nil and is_same(ctx.db, record)",
    to = "return record ~= nil and (is_same(ctx.db, record) or self.node.writes.standing:leads())",
    scenario = random("alike", "NETWORK"), violation = DIVERGED, seed = 2,
    is_covered = true,
  },
}
