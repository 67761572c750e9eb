-- A service's store and tables against SQLite, which repeats the calls in the order of the service's journal. Many
-- calls fail after their writes. Meanwhile there are faults, a migration with a new index, and a slot migration.

local common = require "spec.workloads.common"
local kit = require "spec.service.kit"
local models = require "spec.workloads.sqlite.model"
local mutation = require "spec.support.mutation"
local sim = require "lunode.sim"
local sorted = require "lunode.sorted"
local steps = require "spec.workloads.sqlite.steps"
local tmp = require "lunode.test.tmp"

local has_sqlite, driver = pcall(require, "luasql.sqlite3")
if not has_sqlite then
  return it("a service agrees with SQLite", function()
    pending "lua-sql-sqlite3 is not installed (./dev test --all installs it)"
  end)
end

local KEY, TOPOLOGIES, SPANS = "key", { 1, 3, { g1 = 1, g2 = 1 } }, { 4, 12, 60, 12 }

local function perform(plan, client, call)
  call.id = #plan.calls + 1
  plan.calls[call.id] = call
  local result, err = client:call(call.name, { KEY, call })
  call.result, call.has_failed = result, err and err.definite
  return result
end

-- In a task of a client's node: bursts of concurrent calls, which share write sets.
local function load(plan, client)
  local task, random = require "lunode.task", require("lunode.loop").random
  local read, write = steps.new(random, plan.span)
  while not plan.is_over do
    local burst = {}
    for i = 1, random(1, 8) do
      local call = { name = random(1, 4) == 1 and "read" or "write", steps = {} }
      call.ending = ({ "fail", "fail", "wait" })[random(1, 10)]
      for j = 1, random(1, 8) do
        local may_write = call.name == "write" and random(1, 3) > 1
        call.steps[j] = may_write and write() or read()
      end
      burst[i] = task.spawn(perform, plan, client, call)
    end
    for _, one in ipairs(burst) do one:join() end
    task.sleep(random(0, 300) / 1000)
  end
end

local function read_everything(plan, client)
  local all = { { "pages", "added", { limit = 1000 }, 1 }, { "prefix", "row/", {} } }
  for _, index in ipairs(sorted.keys(models.INDEXES)) do
    all[#all + 1] = { "pages", index, { limit = 7, reverse = true }, 100 }
  end
  repeat
    require("lunode.task").sleep(1)
    local outcome = perform(plan, client, { name = "read", steps = all })
  until outcome and not outcome.results[1].failure -- the new index is complete
  return assert(client:call("journal", { KEY }))
end

-- The outcomes of all reads, and of the writes that have taken effect, in the order in which they ran.
local function serialize(plan, journal)
  local outcomes = {}
  for i, row in ipairs(journal) do
    local call = plan.calls[row[2].id]
    assert(not (call.position or call.ending or call.has_failed), "a write is repeated, or has failed and taken effect")
    call.position, outcomes[i] = row[2].writes, row[2]
  end
  for _, call in ipairs(plan.calls) do
    if call.name == "read" then
      outcomes[#outcomes + 1] = call.result
    else
      assert(not call.result or call.result == call.position, "an acknowledged write is lost")
    end
  end
  local function rank(outcome)
    return (">i8i8zi8"):pack(outcome.writes, outcome.version, plan.calls[outcome.id].name, outcome.id)
  end
  table.sort(outcomes, function(a, b) return rank(a) < rank(b) end)
  return outcomes
end

local function compare(plan, outcomes)
  local model <close> = models.new(driver)
  for _, outcome in ipairs(outcomes) do
    local missing_index = outcome.version == 1 and "EINVAL" or "EAGAIN"
    for i, step in ipairs(plan.calls[outcome.id].steps) do
      local result = outcome.results[i]
      if not ((step[2] == "added" or step[3] == "added") and result.failure == missing_index) then
        assert.same({ step, model:run(outcome, step) }, { step, result }, "a step differs from SQLite's")
      end
    end
  end
end

local function workload(world)
  local members, text = TOPOLOGIES[(world.seed - 1) % #TOPOLOGIES + 1], tmp.read "spec/workloads/sqlite/script.lua"
  text = text:gsub("SHARDED = 1, false", "SHARDED = 1, " .. tostring(type(members) == "table"))
  local cluster = kit.start(world, tmp.write(tmp.dir() .. "/script.lua", text), { members = members })
  if cluster.groups then
    cluster.groups:order("add-group", "g1")
  end
  local plan = { calls = {}, span = SPANS[world.seed % #SPANS + 1] }
  local client = cluster:spawn(function(own) load(plan, own) end)
  world:get(client.node).is_client = true
  common.explore(world, { duration = 5, nodes = cluster.names })
  world:run(5)
  cluster:till("calls", function() return #plan.calls > 100 end)
  if cluster.groups then
    cluster:move(KEY, "g2")
    cluster:wait_for_moves()
  end
  for _, name in ipairs(cluster.names) do
    cluster.files[name] = text:gsub("SHARDED = 1,", "SHARDED = 2,")
  end
  world:fault { kind = "reload", nodes = cluster.names }
  world:run(3)
  plan.is_over = true
  cluster:wait(client)
  compare(plan, serialize(plan, cluster:run(function(own) return read_everything(plan, own) end)))
end

sim_it("a service agrees with SQLite", common.options(3, 100), workload)

local BUG = {
  module = "lunode.service.state.pending", violation = "differs from SQLite", seeds = 3,
  from = "return gaps.scan(self, merge, from, to, options)", to = "return self.store:scan(from, to, options)",
}

mutation.it("SQLite reveals a scan that misses the writes of its own call", BUG, function()
  mutation.assert_detected(BUG, function(seed)
    workload(sim.new { seed = seed })
  end)
end)
