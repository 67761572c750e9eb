-- The small checks, on a world in this process.

local checks = require "lunode.sim.checks"
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"

local function idle() require("lunode.loop").timer(1000, print) end

describe("at the end of a test", function()
  local world

  before_each(function()
    world = sim.new()
    checks.attach(world, { fn = idle, options = {} })
    world:node("n", idle)
  end)

  local function finish()
    world:emit("finish", "here")
    return sim_kit.goals(world)
  end

  it("a node must have run, and must not have failed", function()
    local other = world:node("other", function() os.exit(1) end)
    world:run(1)
    world:node("late", idle)
    local goals = finish()
    assert.equal(1, other.exit_code)
    assert.is_true(goals["node n never ran; call world:run (here)"])
    assert.is_false(goals["node late never ran; call world:run (here)"])
    local warnings = world.warnings:list "one seed"
    assert.same({ 1, "node other had exited with an error at the end" }, { #warnings, warnings[1].text })
  end)

  it("a workload must have been checked", function()
    world:workload({ "n:7000" }, "register")
    assert.error_matches(finish, "the test has not checked its workload")
  end)

  it("the world must have run after explore", function()
    world:explore { duration = 1 }
    assert.error_matches(finish, "world:explore only plans faults")
  end)

  it("a schedule must have had time", function()
    world:run(1)
    world:explore { duration = 1, kinds = {} }
    assert.is_false(finish()["the world did not run after explore or swarm"])
    world:run(1)
    assert.is_true(finish()["the world did not run after explore or swarm"])
  end)

  for _, has_fault in ipairs { false, true } do
    it(has_fault and "a schedule with a fault has fired" or "a schedule without faults has not fired", function()
      world.plans:note_planned(world.now) -- as a swarm that has drawn nothing
      if has_fault then
        world:kill "n"
      end
      world:run(1)
      assert.equal(has_fault, finish()["no fault of explore or swarm fired"])
    end)
  end

  it("the first failure that no run has raised is raised, once, unless it is only recorded", function()
    world:node("tolerant", idle, {}, { errors = "record" }):fail "recorded"
    world:get("n"):fail "first (a-b)"
    world:get("n"):fail "second"
    assert.error_matches(finish, "^node n, virtual time 0.000000 s: first")
    assert.no_error(finish)
  end)

  it("a goal stays reached, and its function is called no more", function()
    local calls = 0
    world:sometimes("first", true)
    world:sometimes("first", false)
    world:sometimes("never", false)
    world:sometimes("skipped", false)
    world:sometimes("later", function()
      calls = calls + 1
      return true
    end)
    world:run(5)
    world.checks.goals:forget "skipped"
    local goals = finish()
    assert.same({ true, false, true, 1 },
      { goals["no seed reached: first"], goals["no seed reached: never"], goals["no seed reached: later"], calls })
    assert.is_nil(goals["no seed reached: skipped"])
  end)

  it("a search has seen each goal that was reached as a mark", function()
    local marks = 0
    world.plans:record_marks()
    function world.plans.marks.listener() marks = marks + 1 end
    world:sometimes("a", false)
    world:sometimes("b", true)
    assert.equal(1, marks)
  end)
end)
