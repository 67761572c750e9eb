-- The counterpart of empty_tests_spec.lua: tests that check what they say, and so must pass although they are strict.

local STRICT = { seeds = 2, strict = true }

describe("the spec's own globals", function()
  local helpers = {} -- a node does not clone the functions of a table

  function helpers.draw(seed)
    math.randomseed(seed)
    return math.random(1 << 40)
  end

  function helpers.stamp()
    return { os.time(), os.date "%Y", math.random(1) }
  end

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
    assert.same({ 1700000000, "2023", 1 }, stamp)
  end)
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

  sim_it("may be allowed in the words of 0.8.0", { strict = true, allow = { "a side is empty" } }, function(world)
    world:node("a", idle)
    world:partition { { "a" }, {} }
    world:run(1)
  end)
end)
