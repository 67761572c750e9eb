-- The bugs that the workload of deploys (deploys/init.lua) must detect.

local common = require "spec.workloads.common"
local deploys = require "spec.workloads.deploys.init"

common.mutations("the workload of deploys detects", {
  {
    name = "a refused deploy that the members keep offering",
    violation = "^a refused deploy took effect", module = "lunode.service.deploy.upgrades",
    from = "  self.failure, self.prepared = failure, nil",
    to = "if self.prepared and not self.prepared.err then offer(self, self.prepared.code, 1, true) end "
      .. "self.failure, tokens_of = failure, function() return {} end",
  },
  {
    name = "a reload that ignores a module that is required in a function",
    violation = "^exit code 0 was wrong", module = "lunode.service.code",
    from = "and collections.equal(code.late, current.late)", to = "",
  },
  {
    name = "a reload that does not wait for the other members",
    violation = "^exit code 0", module = "lunode.service.deploy.reload",
    from = "(is_done or loop.now() > deadline)", to = "true",
  },
  {
    name = "a dry run that does not run migrate_row",
    violation = "^the dry run differs", module = "lunode.service.deploy.dry_run",
    from = "from or definition.version", to = "definition.version",
  },
  {
    name = "a prefix bound that misses ids with 0xFF", violation = "^an index differs",
    module = "lunode.service.tables", from = "and keyed.behind(prefix) or prefix", to = "and false or prefix",
  },
  {
    name = "a retyped field that keeps its index",
    violation = "^a retyped index was accepted", module = "lunode.service.state.migration",
    from = "if retyped and not", to = "if false and not",
  },
  {
    name = "a dropped field that cannot be written back", violation = "^a write failed",
    module = "lunode.service.tables.schema", from = "return stored and old ~= nil", to = "return false and old ~= nil",
  },
  {
    name = "a new setting that older code refuses", violation = "^a member does not serve",
    module = "lunode.code.settings", from = "not taken[option.name] and option or nil, true", to = "nil, true",
  },
  {
    name = "a renamed setting that older code loses", violation = "^the settings differ",
    module = "lunode.code.settings", from = "value = self.history:last(setting)", to = "value = nil",
  },
  {
    name = "a step of migrate that runs again", violation = "^the balance differs",
    module = "lunode.service.state.steps", from = "from)\n    for to = from + 1, version do\n      if steps[to] then\n"
      .. "        local result", to = "from)\n    for to = 2, version do if steps[to] then local result",
  },
}, deploys.run, "spec/workloads/deploys/pins.lua")

common.mutations("the workload of a machine's deploys detects", {
  {
    name = "a reload that does not save the state", violation = "an entry was applied again",
    module = "lunode.node.replicated", from = "return self.driver:save_state(pieces)", to = "return true",
  },
}, require "spec.workloads.deploys.machine", "spec/workloads/deploys/machine_pins.lua")

common.mutations("the workload of kv reloads detects", {
  {
    name = "refused files that keep their commands", violation = "^a refused deploy took effect",
    module = "lunode.kv.load_files", from = "custom.set_commands(old)", to = "",
  },
  {
    name = "replaced files that keep their timers", violation = "^exit code 0 was wrong",
    module = "lunode.kv.load_files", from = "set:take_over()", to = "",
  },
}, require "spec.workloads.deploys.kv", "spec/workloads/deploys/kv_pins.lua")
