-- The bugs that the workload of deploys (deploys/init.lua) must detect.

local deploys = require "spec.workloads.deploys.init"
local mutation = require "spec.support.mutation"

mutation.describe("the workload of deploys detects", {
  {
    name = "a refused deploy that the members keep offering", seed = 4, scenario = deploys.run,
    violation = "^a refused deploy took effect", module = "lunode.service.deploy.upgrades",
    from = "  if id and self.driver:is_leader() then",
    to = "if self.prepared and not self.prepared.err then offer(self, self.prepared.code, 1, true) end "
      .. "if id and self.driver:is_leader() then local function tokens_of() return {} end",
  },
  {
    name = "a reload that ignores a module that is required in a function", scenario = deploys.run,
    violation = "^exit code 0 was wrong", module = "lunode.service.code",
    from = "and collections.equal(code.late, current.late)", to = "",
  },
  {
    name = "a reload that does not wait for the other members", seed = 5, scenario = deploys.run,
    violation = "^exit code 0", module = "lunode.service.deploy.reload",
    from = "(is_done or loop.now() > deadline)", to = "true",
  },
  {
    name = "a dry run that does not run migrate_row", scenario = deploys.run,
    violation = "^the dry run differs", module = "lunode.service.deploy.dry_run",
    from = "from or definition.version", to = "definition.version",
  },
  {
    name = "a prefix bound that misses ids with 0xFF", scenario = deploys.run, violation = "^an index differs",
    module = "lunode.service.tables", from = "and keyed.behind(prefix) or prefix", to = "and false or prefix",
  },
  {
    name = "a retyped field that keeps its index", seed = 6, scenario = deploys.run,
    violation = "^a retyped index was accepted", module = "lunode.service.state.migration",
    from = "if retyped and not", to = "if false and not",
  },
  {
    name = "a dropped field that cannot be written back", scenario = deploys.run, violation = "^a write failed",
    module = "lunode.service.tables.schema", from = "return stored and old ~= nil", to = "return false and old ~= nil",
  },
  {
    name = "a new setting that older code refuses", scenario = deploys.run, violation = "^a member does not serve",
    module = "lunode.node.settings", from = "not taken[option.name] and option or nil, true", to = "nil, true",
  },
  {
    name = "a renamed setting that older code loses", scenario = deploys.run, violation = "^the settings differ",
    module = "lunode.node.settings", from = "value = self.history:last(setting)", to = "value = nil",
  },
  {
    name = "a step of migrate that runs again", scenario = deploys.run, violation = "^the balance differs",
    module = "lunode.service.state.steps", from = "from)\n    for to = from + 1, version do\n      if steps[to] then\n"
      .. "        local result", to = "from)\n    for to = 2, version do if steps[to] then local result",
  },
})
