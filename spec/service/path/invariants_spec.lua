-- The rules of the leader's write path, each as a scenario that passes, and fails once the rule is broken on purpose.

local kit = require "spec.service.kit"
local mutation = require "spec.support.mutation"
local tmp = require "lunode.test.tmp"

local FIELDS = [[
  sharded = SPREAD, version = VERSION, keys = { add = 1, check = 1, get = 1 },
  migrate = function(ctx)
    for key in SPREAD and ctx:keys() or ("k"):gmatch "." do ctx.store:put(key, 100 * ctx.store:get(key)) end
  end,
  write = {
    add = function(ctx, key, steps)
      local value = (ctx.store:get(key) or 0) + (VERSION == 1 and 1 or 100)
      for _ = 1, steps or 0 do end
      ctx.store:put(key, value)
      return value
    end,
    check = function(ctx, key) return nil, tostring(ctx.store:get(key)), "ESEEN" end,
    fill = function(ctx, value) for i = 1, 40 do ctx.store:put("row" .. i, value) end end,
  },
  read = {
    get = function(ctx, key) return ctx.store:get(key) end,
    count = count,
  },
  metrics = function(ctx) return { rows = count(ctx) } end]]

local function source(version, is_spread)
  return kit.source(FIELDS, ([[
    local VERSION, SPREAD = %d, %s
    local function count(ctx)
      local rows = 0
      for _ in ctx.store:scan_prefix "row" do rows = rows + 1 end
      return rows
    end]]):format(version, is_spread))
end

local function start(world, options)
  options = options or {}
  options.is_pipelined = true
  return kit.start(world, tmp.write(tmp.dir() .. "/script.lua", source(1, options.sharded)), options)
end

local function expect(violation, expected, actual)
  if expected ~= actual then
    error(("%s: expected %s, got %s"):format(violation, expected, actual))
  end
end

local function wait_for_append(cluster, name)
  cluster:till("a write set in flight", function()
    local first = cluster.members[name].writer.flight[1]
    return first and first.has_entry
  end)
end

-- The leader has run an addition that never commits.
local function strand_addition(cluster)
  local leader, second, third = cluster:settle()
  assert(cluster:call(leader, "add", "k") == 1)
  local partition = cluster:isolate(leader)
  local call = cluster:send(leader, "add", "k")
  wait_for_append(cluster, leader)
  return call, partition, leader, second, third
end

-- Delays what the leader's followers acknowledge, so that its write sets stay in flight.
local function slow_down(cluster, names)
  return cluster.world:fault { kind = "disk_latency", nodes = names, seconds = 0.2 }
end

local scenarios = {}

function scenarios.stale_read(world)
  local cluster = start(world)
  local _, _, leader = strand_addition(cluster)
  expect("a read saw a pending row", 1, cluster:redis(leader, { "READONLY" }, { "get", "k" })[2])
end

function scenarios.dependent_error(world)
  local cluster = start(world)
  local _, _, leader = strand_addition(cluster)
  local _, err = cluster:call(leader, "check", "k")
  expect("a reply showed a row that never committed", false, err.message == "2")
end

function scenarios.deposed_leader(world)
  local cluster = start(world)
  local leader, second, third = cluster:settle()
  assert(cluster:call(leader, "add", "k") == 1)
  local call = cluster:spawn(function()
    local peer <close> = require("lunode.rpc").peer(leader .. ":7000")
    peer:call("get", { "k" })
    while not cluster.is_replaced do
      require("lunode.task").sleep(0.01)
    end
    return peer:call("check", { "k" }, { timeout = 100 })
  end)
  world:run(0.1)
  cluster:isolate(leader)
  world:pause(leader)
  assert(cluster:call(cluster:roles { second, third }, "add", "k") == 2)
  cluster.is_replaced = true
  world:run(0.1)
  cluster.members[leader].abandonment.awake = math.huge -- it does not notice the pause, as on a suspended machine
  world:resume(leader)
  local _, err = cluster:wait(call)
  expect("a deposed leader answered from its old rows", false, err.message == "1")
end

-- The followers have an acknowledged write, and do not know yet that it is committed.
function scenarios.inherited_entry(world)
  local cluster = start(world)
  local leader, second, third = cluster:settle()
  local call = cluster:send(leader, "add", "k")
  wait_for_append(cluster, leader)
  local driver = cluster.members[leader].driver
  cluster:till("the followers to have the entry", function()
    local last = cluster.members[second].driver.storage.log:last()
    return last > driver.applied and last == cluster.members[third].driver.storage.log:last()
  end)
  world:fault { kind = "one_way", from = { leader }, to = { second, third } }
  assert(cluster:wait(call) == 1)
  world:crash(leader)
  slow_down(cluster, { second, third })
  local calls = { cluster:send(second, "add", "k"), cluster:send(third, "add", "k") }
  expect("a new leader overwrote an acknowledged write", 2 + 3, cluster:wait(calls[1]) + cluster:wait(calls[2]))
end

-- The followers commit a write of a deposed leader, which then receives a snapshot that contains it.
function scenarios.returns_by_snapshot(world)
  local cluster = start(world, { is_log_short = true })
  local leader, second, third = cluster:settle()
  local call = cluster:send(leader, "add", "k")
  wait_for_append(cluster, leader)
  world:fault { kind = "one_way", from = { second, third }, to = { leader } }
  world:run(0.05)
  world:pause(leader)
  local successor = cluster:roles { second, third }
  local driver, last = cluster.members[successor].driver, cluster.members[leader].driver.storage.log:last()
  assert(cluster:call(successor, "get", "k") == 1)
  for _ = 1, 20 do
    cluster:call(successor, "fill", ("x"):rep(100))
  end
  assert(driver.storage.log:first() > last + 1, "the log was truncated")
  world:heal()
  world:resume(leader)
  local result, err = cluster:wait(call)
  assert(result or not err.definite, "the call has taken effect")
  cluster:settle()
  expect("a call was executed again", 1, cluster:call(leader, "get", "k"))
end

function scenarios.leads_again(world)
  local cluster = start(world)
  local call, partition, leader, second, third = strand_addition(cluster)
  local successor = cluster:roles { second, third }
  for _ = 1, 3 do
    assert(cluster:call(successor, "add", "k"))
  end
  partition:stop()
  assert(cluster:wait(call))
  successor = cluster:settle()
  cluster:inside(successor, function(member)
    member.driver:transfer(leader, function() end)
  end)
  cluster:roles { leader }
  expect("rows of an earlier term were still pending", 6, cluster:call(leader, "add", "k"))
end

function scenarios.suspended_across_terms(world)
  local cluster = start(world, { step_seconds = 0.001 })
  local leader, second = cluster:settle()
  local call = cluster:send(leader, "add", "k", 50000)
  cluster:till("a suspended handler", function()
    return cluster.members[leader].executor.is_suspended
  end)
  cluster:inside(leader, function(member)
    member.driver:transfer(second, function() end)
  end)
  cluster:roles { second }
  assert(cluster:call(second, "add", "k") == 1)
  local value = cluster:wait(call)
  assert(not cluster.members[leader].failed, cluster.members[leader].failed)
  expect("a write set was computed in another term", 2, value)
end

function scenarios.users(world)
  local cluster = start(world)
  local leader, second, third = cluster:settle()
  slow_down(cluster, { second, third })
  local change = cluster:send(leader, "service.acl", "SETUSER", "default", "-add")
  wait_for_append(cluster, leader)
  local _, err = cluster:call(leader, "add", "k")
  assert(cluster:wait(change) == "OK")
  expect("a write was logged after its permission was revoked", "EPERM", err and err.code)
end

function scenarios.code(world)
  local cluster = start(world)
  local leader, second, third = cluster:settle()
  assert(cluster:call(leader, "add", "k") == 1)
  slow_down(cluster, { second, third })
  for name in pairs(cluster.files) do
    cluster.files[name] = source(2, nil)
  end
  cluster:reload(leader)
  cluster:till("the new code in flight", function()
    local first = cluster.members[leader].writer.flight[1]
    return first and first.effects and first.effects.code
  end)
  expect("old code ran on migrated rows", 200, cluster:call(leader, "add", "k"))
end

function scenarios.slots(world)
  local cluster = start(world, { members = { g1 = 1, g2 = 1 }, sharded = true })
  cluster.groups:order("add-group", "g1")
  local acknowledged, is_over, writers = 0, false, {}
  for i = 1, 2 do
    writers[i] = cluster:spawn(function(client)
      local task, tasks = require "lunode.task", {}
      while not is_over do
        tasks[#tasks + 1] = task.spawn(function()
          assert(client:add "k")
          acknowledged = acknowledged + 1
        end)
        task.sleep(0.04)
      end
      for _, one in ipairs(tasks) do
        one:join()
      end
    end, { "g1-1:7000" })
  end
  cluster:till("writes", function()
    return acknowledged > 0
  end)
  world:fault { kind = "disk_latency", nodes = { "g1-1" }, seconds = 0.03 }
  cluster:move("k", "g2")
  cluster:wait_for_moves()
  is_over = true
  cluster:wait(writers[1])
  cluster:wait(writers[2])
  expect("writes were lost with their slot", acknowledged, cluster:call("g2-1", "get", "k"))
end

-- New code comes while a slot is being handed over, and the handover then fails.
function scenarios.migration(world)
  local cluster = start(world, { members = { g1 = 1, g2 = 1 }, sharded = true })
  cluster.groups:order("add-group", "g1")
  assert(cluster:call(cluster:roles { "g1-1" }, "add", "k") == 1)
  world:fault { kind = "disk_latency", nodes = { "g1-1" }, seconds = 0.3 }
  cluster:move("k", "g2")
  cluster:till("the handover", function()
    return cluster.members["g1-1"].groups.ownership:state(require("lunode.slot").of "k") == "leaving"
  end)
  world:crash "g2-1"
  for name in pairs(cluster.files) do
    cluster.files[name] = source(2, true)
  end
  cluster:reload "g1-1"
  world:run(1.5)
  world:heal()
  world:restart "g2-1"
  cluster:wait_for_moves()
  cluster:till("the new code", function()
    return cluster.members["g2-1"].machine.version == 2
  end)
  expect("a migration missed a slot", 100, cluster:call("g2-1", "get", "k"))
end

-- The source is asked to let a slot go while its migration is in the log, but not yet applied.
function scenarios.migration_ahead(world)
  local cluster = start(world, { members = { g1 = 1, g2 = 1 }, sharded = true })
  cluster.groups:order("add-group", "g1")
  assert(cluster:call(cluster:roles { "g1-1" }, "add", "k") == 1)
  world:fault { kind = "disk_latency", nodes = { "g1-1" }, seconds = 0.3 }
  cluster:move("k", "g2")
  cluster:till("the copy", function()
    return cluster.members["g2-1"].groups.ownership:state(require("lunode.slot").of "k") == "arriving"
  end)
  for _, name in ipairs { "g1-1", "g2-1" } do
    cluster.members[name].starts.is_wary = false -- as after a transfer: no count precedes the migration
    cluster.files[name] = kit.source(FIELDS, "local VERSION, SPREAD = 2, true")
    cluster:reload(name)
    world:run(3)
  end
  world:heal()
  cluster:wait_for_moves()
  expect("a slot was migrated twice", 100, cluster:call("g2-1", "get", "k"))
end

-- The leader fails after the write set has reached the followers, and before it answers.
function scenarios.retry(world)
  local cluster = start(world)
  local leader, second, third = cluster:settle()
  local call = cluster:spawn(function(client)
    return client:add "k"
  end, { leader .. ":7000", second .. ":7000" })
  wait_for_append(cluster, leader)
  world:fault { kind = "one_way", from = { second, third }, to = { leader } }
  world:run(0.1)
  world:crash(leader)
  expect("a retry was executed again", 1, cluster:wait(call))
end

function scenarios.parts(world)
  local cluster = start(world, { entry_bytes = 1000 })
  local leader, second, third = cluster:settle()
  local before = cluster.members[leader].driver.applied
  cluster:send(leader, "fill", ("x"):rep(300))
  cluster:till("some of the parts", function()
    return cluster.members[leader].driver.storage.log:last() > before + 2
  end)
  world:pause(leader)
  local successor = cluster:roles { second, third }
  assert(cluster.members[successor].driver.applied > before + 2, "the parts are committed")
  expect("a part of a write set was visible", 0, cluster:call(successor, "count"))
  assert(not select(2, cluster:call(successor, "fill", "y")))
  expect("a complete write set was not visible", 40, cluster:call(successor, "count"))
end

-- The parts are applied in separate loop iterations.
function scenarios.half_applied(world)
  local cluster = start(world, { members = 1, entry_bytes = 1000 })
  local name, counts, is_over = cluster:settle(), {}, false
  cluster:inside(name, function(member)
    local hook = require("lunode.loop").before_sleep(function()
      counts[require("lunode.service.protocols.figures").of_service(member).rows or 0] = true
    end)
    repeat
      require("lunode.task").sleep(0.01)
    until is_over
    hook:close()
  end)
  assert(not select(2, cluster:call(name, "fill", ("x"):rep(300))))
  world:run(0.05)
  is_over = true
  assert(counts[0] and counts[40])
  counts[0], counts[40] = nil, nil
  expect("metrics showed a part of a write set", nil, (next(counts)))
end

local WRITER = "lunode.service.path.writer"

local bugs = {
  {
    name = "hides pending rows from reads", scenario = scenarios.stale_read, violation = "^a read saw a pending row",
    module = "lunode.service.path.reads", from = "= machine.store, false",
    to = "= self.parking.member.writer.pending, false",
  },
  {
    name = "holds an error until the rows that it has seen commit", scenario = scenarios.dependent_error,
    violation = "^a reply showed a row that never committed", module = WRITER,
    from = "      check_leadership(self, batch)\n    end\n    if",
    to = "check_leadership(self, batch) end_jobs(self, batch.jobs) batch.jobs = {} end if",
  },
  {
    name = "checks the leadership for calls that write nothing", scenario = scenarios.deposed_leader,
    violation = "^a deposed leader answered", module = WRITER,
    from = "batch.is_checking = true", to = "batch.is_complete = true self:complete() do return end",
  },
  {
    name = "runs no handler before an entry of its own term is applied", scenario = scenarios.inherited_entry,
    violation = "^a new leader overwrote", module = WRITER,
    from = "not driver:is_established()", to = "false",
  },
  {
    name = "does not run a call again that a snapshot may contain", scenario = scenarios.returns_by_snapshot,
    violation = "^a call was executed again", module = WRITER,
    from = "  end_complete(self)\n  give_up", to = "  self:complete()\n  give_up",
  },
  {
    name = "discards pending rows with the leadership", scenario = scenarios.leads_again,
    violation = "^rows of an earlier term", module = WRITER,
    from = "self.open, self.sending, self.pending = nil, nil, nil",
    to = [[if self.pending then
        local old, new = self.pending, pendings.new
        function pendings.new(store) local p = new(store) for _, k in ipairs(old:keys()) do p:put(k, old:get(k)) end
          return p end
      end
      self.open, self.sending, self.pending = nil, nil, nil]],
  },
  {
    name = "appends a write set only in the term that computed it", scenario = scenarios.suspended_across_terms,
    violation = "a write set belongs to its term", module = WRITER,
    from = "requeue(self, kept + 1)", to = "",
  },
  {
    name = "orders changes of users with writes", scenario = scenarios.users,
    violation = "^a write was logged after its permission", module = "lunode.service.path.operations",
    from = "writer:effects().users", to = "writer:effects(true).users",
  },
  {
    name = "orders changes of code with writes", scenario = scenarios.code,
    violation = "^old code ran on migrated rows", module = "lunode.service.deploy.switch",
    from = "= writer:effects()", to = "= writer:effects(true)",
  },
  {
    name = "orders changes of slot ownership with writes", scenario = scenarios.slots,
    violation = "^writes were lost with their slot", module = WRITER, from = "self.direct > 0 or", to = "",
  },
  {
    name = "orders migrations with the handover of slots", scenario = scenarios.migration,
    violation = "^a migration missed a slot", module = "lunode.service.deploy.switch",
    from = "if migrate and machine.groups and", to = "if false and",
  },
  {
    name = "hands over no rows that were migrated after the versions were compared",
    scenario = scenarios.migration_ahead, violation = "^a slot was migrated twice",
    module = "lunode.service.sharding.groups",
    from = "version_of(self) ~= own", to = "false",
  },
  {
    name = "commits the deduplication record with the writes", scenario = scenarios.retry,
    violation = "^a retry was executed again", module = "lunode.service.path.operations",
    from = "  elseif record then\n", to = [[  elseif record then -- in the next write set
    require("lunode.loop").timer(0.5, function() writer:add { done = function() end, run = function()
      requests.remember(writer, record, call)
    end } end)
  elseif record then
]],
  },
  {
    name = "makes a write set of several entries visible at the last", scenario = scenarios.parts,
    violation = "^a part of a write set was visible", module = "lunode.service.state.machine",
    from = "  self.has_parts = true\n", to = "  self.has_parts = true write_set.apply(self.store, body, 1)\n",
  },
  {
    name = "hides a write set from metrics while its parts are applied", scenario = scenarios.half_applied,
    violation = "^metrics showed a part", module = "lunode.service.path.executor",
    from = "if machine.applying then", to = "if false then",
  },
}

for _, bug in ipairs(bugs) do
  bug.seeds = 3 -- the scenarios are directed
end
mutation.describe("the write path of a service", bugs)
