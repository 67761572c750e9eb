-- Bugs that other stores shipped in slot migration, as patches to our nodes. spec/support/mutation.lua describes the
-- fields. Contains no specs.

local scenarios = require "spec.kv.groups.moves_scenarios"
local worlds = require "spec.kv.groups.moves_worlds"

local LOST, TWO_OWNERS = "^an acknowledged write was lost", "^slot %d+ is served by g1 and g2"

local function random(faults)
  return function(world)
    worlds.linearizable(world, { g1 = 3, g2 = 3 }, faults, { log_keep = 1000 })
  end
end

local function unheard(world)
  worlds.unheard(world, { g1 = 1, g2 = 1 })
end

return {
  {
    name = "what is written while the rows are read is forgotten", -- dragonflydb/dragonfly#3218
    module = "lunode.groups.changes", from = "    table.remove(self.scans, 1)\n",
    to = "    table.remove(self.scans, 1)\n    repeat until not self.trackers[#self.trackers]:next()\n",
    scenario = scenarios.write_after_copy, violation = LOST,
    full = { scenario = random(), violation = "is not linearizable" },
  },
  {
    name = "keys expire at the new group while they are copied", -- dragonflydb/dragonfly#6918, apache/kvrocks#1223
    module = "lunode.kv.groups",
    from = "return row >= keys.SLOTS_END or self.ownership.served[(keys.position(row))] or false", to = "return true",
    scenario = scenarios.expiry_removed_after_copy, violation = "^a key lost members",
    full = { scenario = random(), violation = "^a session has lost %d+ fields" },
  },
  {
    name = "keys that came are counted twice", -- valkey-io/valkey#2749
    module = "lunode.groups.transitions", from = "  db:add_counts(copy.keys, copy.expires)",
    to = "  db:add_counts(2 * copy.keys, copy.expires)",
    scenario = scenarios.write_after_copy, violation = "^group g%d has %d+ keys, and counts",
    full = { scenario = random() },
  },
  {
    name = "only the leader deletes what has left", -- redis/redis#11084
    module = "lunode.groups.transitions",
    from = "    db.store:delete_range(forget(db, first, last))\n    ownership:set(db, first, last, \"gone\"",
    to = "    if groups:leads() then db.store:delete_range(forget(db, first, last)) end\n"
      .. "    ownership:set(db, first, last, \"gone\"",
    scenario = scenarios.replicated_source, violation = "^entry %d+ leaves another state",
    full = { scenario = random() },
  },
  {
    name = "a move is finished although a part of it has failed", -- redis/redis#2969
    module = "lunode.groups.target",
    from = "  if not n then\n    moves:log_and_wait(\"refuse\", { number })\n    return nil, err\n  end",
    to = "  n = n or transitions.copy(groups:store()).n",
    scenario = scenarios.partition_during_copy, violation = TWO_OWNERS,
    full = { scenario = random(worlds.NETWORK), seed = 2 },
  },
  {
    name = "the new owner says so before its followers know", -- redis/redis#6339
    module = "lunode.groups.target", from = "  moves:log_and_wait(\"take\", { number, n })",
    to = "  local copy = transitions.copy(groups:store())\n"
      .. "  moves:ask(part.from, \"TAKEN\", number, copy.keys, copy.expires)\n"
      .. "  moves:log_and_wait(\"take\", { number, n })",
    scenario = scenarios.target_loses_quorum, violation = LOST,
  },
  {
    name = "nobody looks after slots that are between two groups", -- redis/redis#5270
    module = "lunode.groups.moves",
    from = "  if forlorn[1] and not is_busy(self.inquirer) then", to = "  if false then",
    scenario = scenarios.handover_abandoned, violation = "^slots have no owner",
    full = { scenario = random(worlds.PROCESSES), violation = "^the move does not end", seed = 2 },
  },
  {
    name = "a transaction is checked when it comes, and not when it runs", -- redis/redis#2515
    module = "lunode.kv.groups",
    from = "  if single[entry] == 1 and self.ownership.served[slot_of_first(a)] or entry.name",
    to = "  local applying = self.node.executor.applying\n  if applying and applying.name == \"exec\" then return end\n"
      .. "  if single[entry] == 1 and self.ownership.served[slot_of_first(a)] or entry.name",
    scenario = scenarios.transactions_during_handover, violation = LOST,
    full = { scenario = random(worlds.DISKS), violation = "^%d+ was written, and %d+ is there", seed = 2 },
  },
  {
    name = "the source takes slots back where the target does not answer", -- apache/kvrocks#3147
    module = "lunode.groups.moves",
    from = "    elseif reply then\n      self:log_and_wait(\"stay\"", to = "    else\n      self:log_and_wait(\"stay\"",
    scenario = unheard, violation = TWO_OWNERS, is_covered = true,
  },
  {
    name = "WATCH does not hear that a slot moves", -- redis/redis#151
    module = "lunode.groups.transitions", from = "  groups:are_leaving(first, last)\n", to = "",
    scenario = scenarios.watched_key_changes_elsewhere, violation = "^EXEC ran although a watched key had changed",
    full = { scenario = random(), violation = "^%d+ was copied as %d+", seed = 4 },
  },
}
