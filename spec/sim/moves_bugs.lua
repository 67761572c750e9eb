-- Mistakes that other stores shipped in moving slots, each as a change of the source of our nodes. Contains no specs.
--
-- kinds: the faults of the world that is to find it (spec/sim/moves_worlds.lua); none: it needs none. world: a
-- function there (default: linearizable). is_quick: it is found at once, and so in each run.
return {
  {
    name = "what is written while the rows are read is forgotten", -- dragonflydb/dragonfly#3218
    module = "lunode.groups.changes", from = "    table.remove(self.scans, 1)\n",
    to = "    table.remove(self.scans, 1)\n    repeat until not self.trackers[#self.trackers]:next()\n",
  },
  {
    name = "keys expire at the new group while they are copied", -- dragonflydb/dragonfly#6918, apache/kvrocks#1223
    module = "lunode.kv.groups",
    from = "return row >= keys.SLOTS_END or self.ownership.served[(keys.position(row))] or false", to = "return true",
  },
  {
    name = "keys that came are counted twice", -- valkey-io/valkey#2749
    module = "lunode.groups.transitions", from = "  db:add_counts(copy.keys, copy.expires)",
    to = "  db:add_counts(2 * copy.keys, copy.expires)",
  },
  {
    name = "only the leader deletes what has left", is_quick = true, -- redis/redis#11084
    module = "lunode.groups.transitions",
    from = "    db.store:delete_range(forget(db, first, last))\n    ownership:set(db, first, last, \"gone\"",
    to = "    if groups:leads() then db.store:delete_range(forget(db, first, last)) end\n"
      .. "    ownership:set(db, first, last, \"gone\"",
  },
  {
    name = "a move is finished although a part of it has failed", kinds = "NETWORK", -- redis/redis#2969
    module = "lunode.groups.target",
    from = "  if not n then\n    moves:log_and_wait(\"refuse\", { number })\n    return nil, err\n  end",
    to = "  n = n or transitions.copy(groups:store()).n",
  },
  {
    name = "the new owner says so before its followers know", kinds = "PROCESSES", -- redis/redis#6339
    module = "lunode.groups.target", from = "  moves:log_and_wait(\"take\", { number, n })",
    to = "  moves:ask(part.from, \"TAKEN\", number, 0, 0)\n  moves:log_and_wait(\"take\", { number, n })",
  },
  {
    name = "nobody looks after slots that are between two groups", kinds = "PROCESSES", seed = 2, -- redis/redis#5270
    module = "lunode.groups.moves",
    from = "  if forlorn[1] and not is_busy(self.inquirer) then", to = "  if false then",
  },
  {
    name = "a transaction is checked when it comes, and not when it runs", kinds = "DISKS", -- redis/redis#2515
    module = "lunode.kv.groups",
    from = "  local position = single[entry]\n  if position and self.ownership",
    to = "  local applying = self.node.executor.applying\n  if applying and applying.name == \"exec\" then return end\n"
      .. "  local position = single[entry]\n  if position and self.ownership",
  },
  {
    name = "the source takes slots back where the target does not answer", world = "unheard", -- apache/kvrocks#3147
    module = "lunode.groups.moves",
    from = "    elseif reply then\n      self:log_and_wait(\"stay\"", to = "    else\n      self:log_and_wait(\"stay\"",
  },
  {
    name = "WATCH does not hear that a slot moves", -- redis/redis#151
    module = "lunode.groups.transitions", from = "  groups:are_leaving(first, last)\n", to = "",
  },
}
