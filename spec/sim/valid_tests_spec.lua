-- The counterpart of empty_tests_spec.lua: tests that check what they say, and so must pass by default.

local STRICT = { seeds = 2 }

describe("the spec's own globals", function()
  local helpers = {} -- a node does not clone the functions of a table

  function helpers.draw(seed)
    math.randomseed(seed)
    return math.random(1 << 40)
  end

  function helpers.stamp()
    return { os.time(), os.date "%Y", math.random(1) }
  end

  function helpers.keys(t)
    local keys = {}
    for key in pairs(t) do keys[#keys + 1] = key end
    return keys
  end

  function helpers.first(t)
    local iterate = pairs(t)
    return (iterate(t))
  end

  local function jobs(count)
    local set = {}
    for i = 1, count do set["job" .. i] = true end
    return set
  end

  sim_it("give a function the same clock in a node and in the body", STRICT, function(world)
    local before, during = helpers.stamp(), nil
    world:node("a", function() during = helpers.stamp() end)
    world:run(1)
    assert.is_true(during[1] >= before[1] and during[2] >= before[2])
  end)

  sim_it("give a function the same order of pairs in a node and in the body", STRICT, function(world)
    local set, keys = jobs(30), nil
    world:node("a", function() keys = helpers.keys(set) end)
    world:run(1)
    assert.same(helpers.keys(set), keys)
  end)

  sim_it("let a function drain a large set", { seeds = 1 }, function(world)
    local pending = jobs(3000)
    world:node("a", function() for _ = 1, 3000 do pending[helpers.first(pending)] = nil end end)
    world:run(1)
    assert.is_nil(next(pending))
  end)

  sim_it("give a function that seeds them the same numbers in a node and in the body", STRICT, function(world)
    local drawn
    world:node("a", function() drawn = helpers.draw(7) end)
    world:run(1)
    assert.equal(helpers.draw(7), drawn)
  end)

  describe("after math.randomseed", function()
    local expected
    before_each(function()
      expected = helpers.draw(42)
      math.randomseed(42)
    end)

    sim_it("keep that seed", STRICT, function()
      assert.equal(expected, math.random(1 << 40))
    end)
  end)

  sim_it("may be given to a node", STRICT, function(world)
    local stamp
    world:node("a", function() stamp = helpers.stamp() end, {}, { globals = { os = os, math = math } })
    world:run(1)
    assert.equal(1, stamp[3])
  end)
end)

sim_it("a node may require luassert, which tries a C module", STRICT, function(world)
  local has_run
  world:node("a", function() has_run = require("luassert").same({ 1 }, { 1 }) end)
  world:run(1)
  assert.truthy(has_run)
end)

sim_it("a workload's final writes need not spread while the test keeps a member down", { seeds = 1 }, function(world)
  local lists = { ["hub:1"] = {}, ["a:1"] = {}, ["b:1"] = {} }
  for _, name in ipairs { "hub", "a", "b" } do
    world:node(name, function() require("lunode.loop").timer(1000, print) end)
  end
  local hub = world:get "hub"
  local workload = world:workload({ "hub:1", "a:1", "b:1" }, "broadcast", { protocol = function(address, name, a, b)
    for other, list in pairs(name == "broadcast" and lists or {}) do
      list[#list + 1] = (other == address or hub.state == "up") and (b or a) or nil
    end
    return { table.unpack(lists[address]) }
  end })
  world:run(0.5)
  workload:stop()
  world:kill(hub)
  workload:check()
end)

describe("a fault", function()
  local function idle()
    require("lunode.loop").timer(1000, print)
  end

  local function start_workload(world, options)
    local data = {}
    return world:workload({ "a:1" }, "register", { check = options.check, protocol = function(_, name, key, value)
      data[key] = name == "write" and value or data[key]
      return data[key]
    end })
  end

  local function power_cycle(world)
    world:crash "a"
    world:restart "a"
    world:run(0.1)
    assert.equal("up", world:get("a").state)
  end

  sim_it("may follow the check of a workload", STRICT, function(world)
    world:node("a", idle)
    start_workload(world, {}):check()
    power_cycle(world)
  end)

  sim_it("may follow a workload that is not checked", STRICT, function(world)
    world:node("a", idle)
    local workload = start_workload(world, { check = false })
    world:run(0.2)
    workload:stop()
    power_cycle(world)
  end)

  sim_it("may restart a node before the workload", STRICT, function(world)
    world:node("a", idle)
    power_cycle(world)
    start_workload(world, {}):check()
  end)

  sim_it("may hit a node that the body drives without a run", STRICT, function(world)
    local node = world:node "a"
    local db = assert(node:require("lunode.store").open "data")
    db:put("k", "v")
    assert(db:commit(true))
    world:run(0.1)
    world:crash(node)
    world:restart(node)
    assert.equal("v", node:require("lunode.store").open("data"):get "k")
  end)

  sim_it("may cut the power of a node that has ended and starts later", STRICT, function(world)
    local node = world:node("a", function() end)
    world:run(0.1)
    world:fault { kind = "crash", duration = 0.1 }
    world:run(1)
    world:restart(node)
    world:run(0.1)
    assert.equal(2, node.boot)
  end)

  sim_it("may hold the last message of a node", STRICT, function(world)
    local receiver = world:node("a", function() require("lunode.udp").bind("0.0.0.0", 7, { on_message = print }) end)
    world:node("b", function()
      local socket = require("lunode.udp").bind("0.0.0.0", 0, { on_message = print })
      socket:send("bye", receiver.address, 7)
      socket:close()
    end)
    local hold = world:hold("b", "a")
    world:run(1)
    assert.equal("", receiver:output())
    hold:stop()
    world:run(1)
    assert.matches("bye", receiver:output())
  end)

  sim_it("may have a duration although it takes no time", STRICT, function(world)
    world:node("a", idle)
    world:fault { kind = "clock_jump", duration = 1 }
    world:run(1)
  end)

  sim_it("may have the seconds of another kind beside its duration", STRICT, function(world)
    world:node("a", idle)
    world:run(0.1)
    world:fault { kind = "pause", duration = 1, seconds = 0.1 }
    world:run(2)
  end)

  local function record_read(h)
    h:ok(h:invoke("ann", "read", "x"))
  end

  sim_it("may be followed by an assertion, and then by the check of an earlier history", STRICT, function(world)
    local h = require("lunode.sim.history").new { world = world }
    world:node("a", idle)
    world:run(0.1)
    record_read(h)
    power_cycle(world)
    assert(h:check "register")
  end)

  sim_it("may prepare the state for a history of the spec's own", STRICT, function(world)
    local h = require("lunode.sim.history").new { world = world }
    world:node("a", idle)
    world:run(0.1)
    world:fault { kind = "pause", duration = 1 }
    world:run(2)
    record_read(h)
    assert(h:check "register")
  end)

  describe("may leave working nodes untouched:", function()
    local function unique_ids(world)
      local workload = world:cluster("examples/glomers/unique_ids.lua", 2):workload("unique_ids", { clients = 1 })
      world:run(0.2)
      return workload
    end

    sim_it("a partition of members that send each other nothing", { seeds = 1 }, function(world)
      local workload = unique_ids(world)
      local fault = world:partition { { "n1" }, { "n2" }, duration = 0.3 }
      workload:check()
      assert.is_false(fault.effect.has_hit)
    end)

    sim_it("a kind that explore was asked for", STRICT, function(world)
      local workload = unique_ids(world)
      world:explore { duration = 2, kinds = { "disk_torn" } }
      workload:check()
    end)

    sim_it("a power cut that has no record to tear", STRICT, function(world)
      world:node("a", function()
        local db = assert(require("lunode.store").open "data")
        db:put("k", "v")
        assert(db:commit(true))
        require("lunode.loop").timer(1000, print)
      end)
      world:run(0.1)
      world:fault { kind = "disk_torn" }
      power_cycle(world)
    end)
  end)

  sim_it("may be allowed by a part of its text", { allow = { "a side is empty" } }, function(world)
    world:node("a", idle)
    world:partition { { "a" }, {} }
    world:run(1)
  end)
end)

describe("a spec that resembles a mistake", function()
  local LENIENT = { seeds = 2, strict = false } -- the runner cannot tell these from gaps, but they are no defects

  local function tick()
    require("lunode.loop").timer(0.02, function() end, 0.02)
  end

  local function counters(world)
    local tmp = require "lunode.test.tmp"
    local path = tmp.dir() .. "/counter.lua"
    tmp.write(path, [[return require("lunode.node").define {
      name = "counter",
      start = function(self)
        self.state.n = 0
        require("lunode.loop").timer(0.05, function() self.state.n = self.state.n + 1 end, 0.05)
      end,
    }]])
    local cluster = world:cluster(path, 2)
    world:run(0.5)
    return cluster
  end

  sim_it("may leave an invariant early with true, and otherwise return only violations", LENIENT, function(world)
    world:node("a", tick)
    world:always("raises", function()
      if world.now < 0.1 then return true end
      if world.now > 99 then error "late" end
    end)
    world:always("returns false", function()
      if world.now < 0.1 then return true end
      if world.now > 99 then return false, "late" end
    end)
    world:run(0.3)
  end)

  sim_it("has its invariant called as often as any other, whatever it returns", LENIENT, function(world)
    local calls, plain_calls = 0, 0
    world:node("a", tick)
    world:always("alternates", function()
      calls = calls + 1
      if calls % 2 == 1 then return true end
    end)
    world:always("counts", function() plain_calls = plain_calls + 1 end)
    world:run(0.3)
    assert.equal(plain_calls, calls)
  end)

  sim_it("may compare with the state of an ended process", LENIENT, function(world)
    local cluster = counters(world)
    local before = cluster:get("n1").state
    world:fault { kind = "kill", nodes = "n1", duration = 0.1 }
    world:always("n2 keeps up", function() return cluster:get("n2").state.n >= before.n - 2 end)
    world:run(1)
  end)

  sim_it("may keep a member that exits permanently", LENIENT, function(world)
    local member = counters(world):get "n1"
    world:always("not negative", function() return member.state.n >= 0 end)
    world:kill "n1"
    world:run(0.5)
  end)

  sim_it("may check refused connects with an invariant", LENIENT, function(world)
    local attempts = 0
    world:node("server", tick)
    world:node("client", function()
      local function dial(pause)
        attempts = attempts + 1
        require("lunode.tcp_client").connect("server", 9, {
          on_close = function() require("lunode.loop").timer(pause, function() dial(2 * pause) end) end,
        })
      end
      dial(0.1)
    end)
    world:always("backs off", function() return attempts <= 8 end)
    world:eventually("retries", function() return attempts >= 4 end)
  end)

  sim_it("may assert that no connect has succeeded", LENIENT, function(world)
    local connects = 0
    world:node("server", tick)
    world:node("client", function()
      require("lunode.tcp_client").connect("server", 9, {
        on_connect = function(_, err) connects = connects + (err and 0 or 1) end,
      })
    end)
    world:run(1)
    assert.equal(0, connects)
  end)

  sim_it("may check with `error` in a client that never ends", LENIENT, function(world)
    world:node("server", function()
      require("lunode.rpc").serve("0.0.0.0:7000", { one = function() return 1 end })
    end)
    world:node("client", function()
      local task, peer = require "lunode.task", require("lunode.rpc").peer "server:7000"
      task.spawn(function()
        while true do
          task.sleep(0.2)
          if peer:call("one", {}) ~= 1 then error "a wrong answer" end
        end
      end)
    end)
    world:run(1)
  end)

  sim_it("may read os.clock, and then seed with a whole float", STRICT, function(world)
    world:node("a", function()
      print(os.clock())
      math.randomseed(2 ^ 20)
    end)
    world:run(0.1)
  end)
end)
