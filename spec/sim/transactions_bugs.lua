-- Mistakes that can be made with two phases, each as a change of the source of our nodes. Contains no specs.
--
-- world: the function of spec/sim/transactions_worlds.lua that is to find it (default: run, without faults). is_quick:
-- it is found at once, and so in each run.
return {
  {
    name = "slots are served while others have yet to commit", is_quick = true,
    module = "lunode.kv.groups.transactions.parts",
    from = "    groups.ownership.served[at] = nil\n", to = "",
  },
  {
    name = "the decision is forgotten", world = "unheard", is_quick = true,
    module = "lunode.kv.groups.transactions.parts",
    from = "    ctx.db:put_own(DECIDED .. id, others)\n", to = "",
  },
  {
    name = "a locked slot moves", is_quick = true, module = "lunode.groups.transitions",
    from = "elseif not ownership.served[at] then", to = "elseif false then",
  },
  {
    name = "keys that are watched are looked at in one group only",
    module = "lunode.kv.groups.transactions.plan",
    from = "  for _, key in ipairs(watched) do", to = "  for _, key in ipairs { watched[1] } do",
  },
}
