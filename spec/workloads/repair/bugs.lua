-- Bugs that repair and health have had, as patches for spec/support/mutation.lua.

return {
  {
    name = "a repair from a leader that nobody has compared",
    module = "lunode.raft.repair", from = "  self.integrity:verify(nil, on_report)",
    to = '  on_report { "leader-confirmed", "yes" }', violation = "a repair has copied a wrong row",
    directed = { "spec/raft/repair/members_spec.lua", "service lets a damaged member outvote", "is ok, not diverged" },
  },
  {
    name = "a leader whose slow clock sets the time",
    module = "lunode.raft.driver.clock", from = " or self.own < low - TOLERANCE and low", to = "",
    violation = "one wrong clock has set the time",
  },
  {
    name = "a member with a stalled disk that reports no problem",
    module = "lunode.raft.driver", from = "    return find_stall(self)", to = "",
    violation = "a healthy cluster takes no writes",
  },
  {
    name = "a member that follows a leader which contradicts its committed entries",
    module = "lunode.raft.core.follower", from = "not self.installing and find_fork(self, m)", to = "false",
    violation = "a healthy cluster takes no writes",
    directed = { "spec/raft/repair/members_spec.lua", "service raises the alarm", "is ok, not diverged" },
  },
  {
    name = "a log that is cut short and passes as a torn write",
    module = "lunode.raft.storage",
    from = 'guarded_log.open(dir, given, is_expected and "expected" or "guarded")',
    to = 'require("lunode.log").open(dir, given)', violation = "a leader lacks an acknowledged write",
    directed = { "spec/raft/repair/files_heal_spec.lua", "service names `recover` if two", "to 'matches'" },
  },
  {
    name = "an outdated member that trusts a majority of earlier voters",
    module = "lunode.raft.repair.witnesses", from = "(has_majority or has_all)",
    to = "(has_majority or has_all or count(here.config.voters, witnesses) >= here.config.quorum)",
    violation = "a leader lacks an acknowledged write",
    directed = { "spec/raft/repair/files_heal_spec.lua", "counts no majority", "to be equal" },
  },
  {
    name = "an outdated member that waits for removed voters",
    module = "lunode.raft.repair.witnesses", from = "configs.decode((leader or longest).config) or here.config",
    to = "here.config",
    violation = "a member stays outdated",
    directed = {
      "spec/raft/repair/files_heal_spec.lua", "heals if all other voters were replaced", "is outdated, not ok",
    },
  },
}
