-- The workloads for weaker guarantees: each anomaly has a wrong node, and the statistics have known values.
local history = require "lunode.sim.history"
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"

local NODE = "spec/sim/workload/weak_node.lua"
local PASSING_SEEDS = os.getenv "LUNODE_FULL" == "1" and 2 or 1

local function start(model, members, settings, options, seed)
  local world = sim.new { seed = seed }
  settings.sums = model:find "counter$" ~= nil
  return world:cluster(NODE, members, { settings = settings }):workload(model, options), world
end

-- Returns the error of the first seed that fails.
local function violation(model, members, bug, seeds, options)
  for seed = 1, seeds do
    local workload, world = start(model, members, { bug = bug }, options, seed)
    world:run(1)
    local ok, err = pcall(workload.check, workload)
    if not ok then
      return err
    end
  end
end

local SET = {
  garbles = "malformed result", invents = "phantom", refuses = "aborted read", repeats = "duplicate",
  drops = "lost write", ["keeps to itself"] = "divergence",
}
local COUNTER = {
  garbles = "malformed result", invents = "phantom", refuses = "aborted read", repeats = "phantom",
  drops = "lost write", ["keeps to itself"] = "divergence",
}
local BUGS = {
  unique_ids = { garbles = "malformed result", repeats = "duplicate" },
  broadcast = SET,
  eventual_set = SET,
  eventual_counter = COUNTER,
  pn_counter = COUNTER,
  log = {
    garbles = "malformed result", invents = "phantom", refuses = "aborted read", repeats = "duplicate",
    reuses = "offset conflict", ["goes back"] = "reordered send", rewinds = "reordered poll", skips = "skipped message",
    drops = "lost write", ["commits more"] = "phantom", ["forgets commits"] = "lost commit",
    ["keeps the first commit"] = "lost commit",
  },
  read_uncommitted = {
    garbles = "malformed result", invents = "phantom", ["ignores own writes"] = "internal inconsistency",
    drops = "lost write", ["writes at once"] = "write cycle (G0)", ["reads uncommitted"] = false,
  },
  read_committed = {
    refuses = "aborted read (G1a)", ["reads uncommitted"] = "intermediate read (G1b)", ["reads the latest"] = false,
    ["never conflicts"] = false,
  },
  snapshot_isolation = {
    ["reads again"] = "non-repeatable read", ["never conflicts"] = "lost update",
    ["repeats reads only"] = "read skew (G-single or G-nonadjacent)",
  },
}

for model, bugs in pairs(BUGS) do
  describe("the workload " .. model, function()
    local members = (model == "log" or model:find "^read_" or model == "snapshot_isolation") and 1 or 2
    it("accepts a correct node", function()
      assert.is_nil(violation(model, members, "", PASSING_SEEDS))
    end)

    for bug, name in pairs(bugs) do
      it(("%s a node that %s"):format(name and "rejects" or "accepts", bug), function()
        local err = violation(model, members, bug, name and 20 or PASSING_SEEDS)
        assert.equal(name, (err or ""):match "is violated: ([^\n]*)" or err or false, err)
      end)
    end
  end)
end

describe("transactions on lists", function()
  it("pass a correct store, and name the anomalies of others", function()
    assert.is_nil(violation("snapshot_isolation", 1, "", 2, { lists = true }))
    for bug, name in pairs { invents = "malformed result", refuses = "aborted read", ["never conflicts"] = "" } do
      assert.matches("is violated: " .. name, violation("snapshot_isolation", 1, bug, 1, { lists = true }))
    end
  end)

  it("find the appends that a restart has lost", function()
    local workload, world = start("read_committed", 1, {}, { lists = true })
    world:run(1)
    workload:stop()
    world:restart "n1"
    assert.error_matches(function() workload:check() end, "lost write\nThe append of")
  end)

  it("are serializable only without write skew", function()
    assert.matches("serializable is violated: dependency cycle", violation("serializable", 1, "", 10))
    local workload, world = start("serializable", 1, { validates_reads = true })
    world:run(3)
    assert.is_true(workload:check())
  end)
end)

it("a running member must answer the final reads", function()
  assert.matches("read does not succeed .* through n2; its last error: .*not ready",
    violation("eventual_set", 2, "hides", 1))
end)

it("the report of calls that never succeed shows the message of a protocol's error", function()
  local world = require("lunode.sim").new()
  world:node("n1", function() require("lunode.loop").timer(1000, print) end)
  local workload = world:workload({ "n1:7000" }, "register", { clients = 1, rate = 1, protocol = function()
    return nil, { message = "no backup", definite = true }
  end })
  assert.error_matches(function() workload:check() end, "its last error: no backup$")
end)

it("the report of a lost write says whether the test has left a partition active", function()
  local workload, world = start("broadcast", 2, { bug = "drops" }, { rate = 20 })
  world:run(1)
  world:partition { { "n1" }, { "n2" } }
  assert.error_matches(function() workload:check() end, "to converge, but the test has left a fault active")
  assert.matches("to converge after the faults", violation("broadcast", 2, "drops", 1, { rate = 20 }))
end)

describe("after the last fault", function()
  local PUSH = [[return require("lunode.node").define { name = "push", start = function(self)
    local all, known = {}, {}
    local function learn(m) if not known[m] then known[m], all[#all + 1] = true, m self.store:put(m, true) end end
    for m in self.store:scan_prefix "" do learn(m) end
    self.peers:listen { on_read = function(_, list) for _, m in ipairs(list) do learn(m) end end }
    self:serve {
      read = function() return all end,
      broadcast = function(_, m) learn(m) for _, id in ipairs(self.members) do self.peers:write(id, all) end end,
    }
  end }]]
  for name, fault in pairs {
    ["a partition that ends by itself"] = function(world)
      world:partition { { "n1" }, { "n2", "n3" }, duration = 3 }
      world:run(3)
    end,
    ["a partition that the test heals"] = function(world)
      world:partition { { "n1" }, { "n2", "n3" } }
      world:run(4)
      world:heal()
    end,
    ["a restart"] = function(world)
      world:kill "n1"
      world:run(1)
      world:restart "n1"
    end,
  } do
    local function run(path)
      local world = sim.new { latency = 0.02 }
      local workload = world:cluster(path, 3):workload("broadcast", { rate = 20 })
      world:run(1)
      fault(world)
      local ended = world.now
      world:run(2)
      workload:check()
      return workload.history.operations, ended
    end

    it("no write repairs the losses of " .. name, function()
      assert.error_matches(function() run(tmp.write(tmp.dir() .. "/push.lua", PUSH)) end, "lost write")
    end)

    it("writes resume once the members have recovered from " .. name, function()
      local operations, ended = run "examples/glomers/broadcast.lua"
      local last
      for _, op in ipairs(operations) do
        if op.is_write and not op.is_final then
          last = op
        end
      end
      assert.is_true(last.called_at > ended + 2)
    end)
  end
end)

it("pn_counter rejects a counter that cannot decrease", function()
  local workload = sim.new():cluster("examples/glomers/counter.lua", 2):workload "pn_counter"
  assert.error_matches(function() workload:check() end, "lost write\nThe write of %-%d+ ")
end)

it("the report of a lost write opens at that write", function()
  local workload, world = start("broadcast", 2, { bug = "drops" }, { rate = 20 })
  world:run(1)
  assert.error_matches(function() workload:check() end, "lost write")
  assert.equal("broadcast", world.verdicts:violation().op.name)
  assert.is_true(world.verdicts:violation().at < 3 and world.verdicts:violation().witness.t > 60)
end)

describe("a totally available node", function()
  local function check(model, from, to)
    local source = tmp.read "examples/glomers/transactions.lua"
    local first, last = source:find(from, 1, true)
    local path = tmp.write(tmp.dir() .. "/node.lua", source:sub(1, first - 1) .. to .. source:sub(last + 1))
    local world = sim.new()
    local workload = world:cluster(path, 2):workload(model)
    world:run(1)
    workload:check()
  end

  it("does not have snapshot isolation", function()
    assert.error_matches(function() check("snapshot_isolation", "", "") end, "lost update")
  end)

  it("diverges if it does not break ties", function()
    assert.error_matches(function() check("read_uncommitted", "row.id > old.id", "false") end, "divergence")
  end)

  it("has circular information flow if a write can lose against the value that it has read", function()
    local by_chance = "time = steps[#steps][2]:byte(-1) * 1000 + clock % 1000 + 1"
    assert.error_matches(function() check("read_committed", "time = clock + 1", by_chance) end, "G1c")
  end)
end)

describe("a weaker model on kv", function()
  local function check(model, protocol)
    local world = sim.new()
    world:node("n1", function() assert(require("lunode.kv").start { host = "0.0.0.0", port = 7000, dir = "data" }) end)
    local workload = world:workload({ "n1:7000" }, model, { protocol = protocol })
    workload:check()
    assert.is_true(workload:stats().operations > 20 and workload:stats().failed < 5, tostring(workload:stats()))
  end

  it("works with Redis commands, and with a protocol function", function()
    check("eventual_set", "redis")
    check("eventual_counter", "redis")
    check("pn_counter", "redis")
    check("unique_ids", function(address)
      local redis <close> = require("lunode.redis").connect(address)
      return redis:call("INCR", "id")
    end)
  end)
end)

describe("the option available", function()
  local function check(bug, options, partition)
    local workload, world = start("eventual_set", 2, { bug = bug, delay = 6.0 }, options)
    world:run(1)
    partition.duration = 4
    world:partition(partition)
    world:run(4)
    workload:check()
    return world
  end

  it("fails if a member refuses calls during a partition", function()
    assert.error_matches(function() check("needs a quorum", { available = true, rate = 5 }, { { "n1" }, { "n2" } }) end,
      "availability is violated: unavailable\nn%d was up .*no quorum")
    check("needs a quorum", { rate = 5 }, { { "n1" }, { "n2" } })
  end)

  it("excuses a member that is down or has just restarted, and counts its calls as failed", function()
    local world = sim.new()
    local workload = world:cluster("examples/glomers/unique_ids.lua", 2):workload("unique_ids", { available = true })
    world:run(2)
    world:kill "n1"
    world:run(0.5)
    world:restart "n1"
    workload:check()
    local stats = workload:stats()
    assert.is_true(stats.failed > 0 and stats.failed < stats.operations / 4, tostring(stats))
  end)

  it("excuses a member that its clients cannot reach, and warns that nothing was tested", function()
    local world = check("", { available = true, rate = 5 }, { isolate = "n1" })
    local untested = "no call reached a member during a partition, which `available` is meant to test"
    assert.is_false(sim_kit.goals(world)[untested])
  end)
end)

describe("workload:stats", function()
  local function stats_of(model, delay, options)
    local workload, world = start(model, 3, { delay = delay }, options)
    world:run(3)
    workload:check()
    return workload:stats(), workload
  end

  it("has the rate, the messages by kind without pings, and percentiles", function()
    local stats, workload = stats_of("broadcast", 0.3, { rate = 100 })
    assert.near(400, stats.operations, 40)
    local copies = 0
    for _, op in ipairs(workload.history.operations) do
      copies = copies + (op.name == "broadcast" and op.called_at < 3.7 and 2 or 0)
    end
    assert.near(copies / stats.operations, stats.by_kind.copy, 0.02)
    assert.near(stats.by_kind.copy, stats.by_kind.reply, 0.02)
    assert.near(stats.by_kind.copy + stats.by_kind.reply, stats.messages, 1e-9)
    assert.near(0.0006, stats.latency.p50, 0.0004)
    assert.near(0.28, stats.visibility.p50, 0.025)
    assert.matches("^operations: %d+, of which 0 failed\nmessages per operation: [%d.]+ %(copy ", tostring(stats))
  end)

  it("counts a message that takes many segments once, and a script's own pings", function()
    local world = sim.new()
    local workload = world:cluster(tmp.write(tmp.dir() .. "/node.lua", [[
      return require("lunode.node").define { name = "noisy", start = function(self)
        local socket, count = self:bind { on_message = function() end }, 0
        self.peers:listen {}
        self:serve { generate = function()
          local other = self.id == "n1" and "2" or "1"
          self.peers:write("n" .. other, { type = "large", padding = ("x"):rep(400000) })
          socket:send(require("lunode.msgpack").encode { "ping" }, "127.1.0." .. other, 7000)
          count = count + 1
          return self.id .. count
        end }
      end }]]), 2):workload("unique_ids", { rate = 10 })
    workload:check()
    local kinds = workload:stats().by_kind
    assert.near(1, kinds.large, 0.2)
    assert.same({ large = kinds.large, ping = 1 }, kinds)
  end)

  it("sees a delay that outlasts the use of a key", function()
    for _, model in ipairs { "eventual_set", "eventual_counter" } do
      assert.near(2, stats_of(model, 2.0, {}).visibility.p50, 0.1)
    end
  end)

  it("prints a figure that a short run understates as a lower bound", function()
    for _, delay in ipairs { 0.3, 2.0, 10.0, 45.0 } do
      local stats = stats_of("eventual_set", delay, { rate = 50 })
      local text = tostring(stats)
      local spreading, writes = text:match "\nlower bound: messages, as (%d+) of (%d+) writes"
      assert.near(math.min(1, delay / 4), spreading / writes, 0.1, text) -- the clients run for four seconds
      local bounds = text:match "\nlower bound: visibility (.*max)\n"
      for name, seconds in pairs(stats.visibility) do
        assert.is_true(seconds < delay + 0.01, text)
        assert.is_truthy(seconds > 0.9 * delay or bounds:find(name), text)
      end
      assert.is_true(delay > 2 or bounds == "max", text)
    end
  end)

  it("prints no bound for the messages once every write has spread", function()
    local workload, world = start("eventual_set", 1, {}, { rate = 20 })
    world:run(1)
    workload:check()
    assert.not_matches("lower bound: messages", tostring(workload:stats()))
  end)

  it("is also there for a linearizable model, at a rate", function()
    local world = sim.new()
    local workload = world:cluster("examples/dynamo.lua", 3):workload("register", { protocol = "redis", rate = 50 })
    world:run(1)
    workload:check()
    local stats = workload:stats()
    assert.near(100, stats.operations, 20)
    assert.is_true(stats.messages > 2 and stats.visibility.max <= stats.latency.max, tostring(stats))
  end)
end)

describe("history:check at an isolation level", function()
  -- Transactions such as "ax1 ry12": append 1 to x, and read {1, 2} from y. A leading "!" means that it fails.
  local function weakest_violated(...)
    local h = history.new()
    for _, text in ipairs { ... } do
      local steps, results = {}, {}
      for kind, key, digits in text:gmatch "([ar])(%a)(%d*)" do
        steps[#steps + 1] = { kind == "a" and "append" or "read", key, kind == "a" and digits:byte() or nil }
        results[#steps] = kind == "r" and { digits:byte(1, -1) } or nil
      end
      h[text:find "^!" and "fail" or "ok"](h, h:invoke("ann", "transaction", nil, steps), results)
    end
    for _, level in ipairs { "read_uncommitted", "read_committed", "snapshot_isolation" } do
      local ok, why = h:check(level)
      if not ok then
        return why:match "^[^\n]*"
      end
    end
  end

  it("names the anomalies of lists", function()
    for expected, transactions in pairs {
      ["read_uncommitted is violated: write cycle (G0)"] = { "ax1 ay1", "ax2 ay2", "rx12 ry21" },
      ["read_uncommitted is violated: duplicate"] = { "ax1", "ax2", "ax3", "rx11", "rx123" },
      ["read_uncommitted is violated: phantom"] = { "ax1", "ax2", "rx9", "rx12" },
      ["read_uncommitted is violated: internal inconsistency"] = { "ax1 rx" },
      ["read_committed is violated: aborted read (G1a)"] = { "!ax1", "rx1" },
      ["read_committed is violated: intermediate read (G1b)"] = { "ax1 ax2", "rx1" },
      ["read_committed is violated: circular information flow (G1c)"] = { "ax1 ry2", "ay2 rx1" },
      ["read_committed is violated: incompatible order"] = { "ax1", "ax2", "rx12", "rx2" },
      ["read_committed is violated: torn write"] = { "ax1 ax2", "rx2" },
      ["snapshot_isolation is violated: lost update"] = { "rx ax1", "rx ax2" },
      ["snapshot_isolation is violated: read skew (G-single or G-nonadjacent)"] = { "ax1", "ay1", "rx1 ry", "rx ry1" },
    } do
      assert.equal(expected, weakest_violated(table.unpack(transactions)))
    end
  end)

  it("starts each key at `initial`", function()
    local function check(write, initial, first, second)
      local h = history.new()
      h:ok(h:invoke("ann", "transaction", nil, { { "read", "x" }, { write, "x", 5 } }), { first })
      h:ok(h:invoke("bob", "transaction", nil, { { "read", "x" }, { write, "x", 6 } }), { second })
      local ok, why = h:check("snapshot_isolation", { initial = initial })
      return ok or why:match "violated: ([^\n]*)"
    end
    assert.is_true(check("write", 0, 0, 5))
    assert.equal("lost update", check("write", 0, 0, 0))
    assert.is_true(check("append", { 0 }, { 0 }, { 0, 5 }))
    assert.equal("lost write", check("append", { 0 }, { 0 }, { 5 }))
  end)

  it("allows write skew and stale reads", function()
    assert.is_nil(weakest_violated("rx ay1", "ry ax1", "rx ry"))
  end)
end)

it("a workload refuses bad options", function()
  for pattern, arguments in pairs {
    ["rate must be a number"] = { "log", { rate = 0 } }, ["available must be"] = { "log", { available = 1 } },
    ["lists is an option for transactions"] = { "log", { lists = true } },
    ["has no Redis commands"] = { "log", { protocol = "redis" } }, ["must be one of broadcast, "] = { "kafka" },
  } do
    assert.error_matches(function() start(arguments[1], 1, {}, arguments[2]) end, pattern)
  end
end)
