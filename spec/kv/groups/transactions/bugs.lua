-- Bugs in two-phase commit, as patches to our nodes. spec/support/mutation.lua describes the fields. Contains no specs.

local scenarios = require "spec.kv.groups.transactions.scenarios"
local worlds = require "spec.kv.groups.transactions.worlds"

local NOT_LINEARIZABLE, PARTIAL = '^key "all" is not linearizable', "^a transaction is done in part"

local function random(world)
  worlds.run(world, { g1 = 1, g2 = 1 }, nil, { log_keep = 1000 })
end

local function unheard(world)
  worlds.unheard(world, { g1 = 1, g2 = 1 })
end

return {
  {
    name = "slots are served while others have yet to commit",
    module = "lunode.kv.groups.transactions.parts",
    from = "    groups.ownership.served[at] = nil\n", to = "",
    scenario = scenarios.read_between_commits, violation = "^a read saw half of a transaction",
    full = { scenario = random, violation = NOT_LINEARIZABLE },
  },
  {
    name = "a read does not notice that a slot has changed",
    module = "lunode.kv.groups.transactions.versions",
    from = "(self.changed[at] or 0) > version", to = "false",
    scenario = scenarios.writes_during_a_read, violation = "^a read saw a state that never existed",
  },
  {
    name = "the decision is forgotten",
    module = "lunode.kv.groups.transactions.parts",
    from = "    ctx.db:put_own(DECIDED .. id, others)\n", to = "",
    scenario = unheard, violation = PARTIAL, is_covered = true,
  },
  {
    name = "a locked slot moves", module = "lunode.groups.transitions",
    from = "elseif not ownership.served[at] then", to = "elseif false then",
    scenario = scenarios.move_between_commits, violation = PARTIAL,
    full = { scenario = random, violation = NOT_LINEARIZABLE },
  },
  {
    name = "keys that are watched are looked at in one group only",
    module = "lunode.kv.groups.transactions.plan",
    from = "  for _, key in ipairs(watched) do", to = "  for _, key in ipairs { watched[1] } do",
    scenario = scenarios.watched_keys_in_two_groups, violation = "^EXEC ran although a watched key had changed",
    full = { scenario = random, violation = NOT_LINEARIZABLE, seed = 4 },
  },
}
