-- A warning's declaration decides when a test gets it and whether it fails, whatever its text says.

local findings = require "lunode.test.seeds.findings"
local kit = require "spec.test.kit"
local process = require "lunode.test.process"
local sim = require "lunode.sim"
local tallies = require "lunode.test.seeds.tally"
local tmp = require "lunode.test.tmp"
local warnings = require "lunode.sim.warnings"

describe("a warning", function()
  -- Each seed is a list of what it notes.
  local function of_seeds(scope, seeds)
    local declaration, tally = { scope = scope, severity = "strict", text = "%s is idle" }, tallies.new()
    for seed, notes in ipairs(seeds) do
      local list = warnings.new()
      for _, applies in ipairs(notes) do
        list:note(declaration, applies, "n1")
      end
      tally:add("", {
        kind = "seed", name = "", cpu = 0, seed = seed, is_complete = true, warnings = list:list(),
        counts = { undecided = 0, empty = 0, violated = 0 },
      })
    end
    return (tally:warnings("", "")[1] or {}).text
  end

  it("of every seed must apply in all of them", function()
    assert.equal("in every seed, n1 is idle", of_seeds("every seed", { { true }, { true, true } }))
    assert.is_nil(of_seeds("every seed", { { true }, {} }))
    assert.is_nil(of_seeds("every seed", { {}, { true } }))
    assert.is_nil(of_seeds("every seed", { { true }, { false, true } }))
  end)

  it("of no seed needs one that misses its goal, and none that meets it", function()
    assert.equal("in every seed, n1 is idle", of_seeds("no seed", { {}, { true }, {} }))
    assert.is_nil(of_seeds("no seed", { { true }, { true, false } }))
    assert.is_nil(of_seeds("no seed", { { false }, { true } }))
  end)

  describe("of a test", function()
    local tally

    local function add(event, ...)
      event.name, event.cpu, event.kind, event.warnings = "", 0, event.kind or "seed", { ... }
      event.counts = { histories = 2, undecided = event.undecided or 0, empty = 0, violated = 0 }
      tally:add("", event)
    end

    local function make(scope, text, flag)
      return warnings.make { scope = scope, severity = "strict", text = text, [flag or "is_step"] = true }
    end

    local function texts(is_partial)
      local list = {}
      for i, warning in ipairs(tally:warnings("", "", is_partial)) do
        list[i] = warning.text
      end
      return table.concat(list, "; ")
    end

    before_each(function()
      tally = tallies.new()
      add({ seed = 4, is_complete = true, undecided = 1 }, make("no seed", "a"), make("every seed", "b"),
        make("no seed", "c", "is_goal"), make("one seed", "d"))
      add({ seed = 5, kind = "future", run = "plain" }, make("one seed", "d"), make("one seed", "e"),
        make("one seed", "f", "names_run"))
    end)

    local OF_RUNS, UNDECIDED = "in seed 4, d; in a plain run of seed 5, e; f; ", "1 of 4 histories were undecided"

    it("names its first run, and is listed by scope", function()
      assert.equal(OF_RUNS .. "c; " .. UNDECIDED .. "; in every seed, b; in every seed, a", texts())
    end)

    it("is left out while further seeds may clear it", function()
      assert.equal(OF_RUNS .. UNDECIDED, texts(true))
      add { seed = 6, failed = true }
      add { seed = 7 }
      assert.equal(OF_RUNS .. "c; 1 of 8 histories were undecided", texts())
    end)
  end)

  it("fails a test by its severity, unless the test allows it or the run excuses it", function()
    local function fails(options, severity, is_excused)
      local warning = warnings.make { scope = "one seed", severity = severity, text = "n1 is idle" }
      local test = { options = options, fn = fails }
      return not pcall(findings.check, test, { warning }, { is_directed = is_excused })
    end
    local function failing(options)
      return { fails(options, "defect"), fails(options, "strict"), fails(options, "advisory") }
    end
    assert.same({ true, false, false }, failing { strict = false })
    assert.same({ true, true, false }, failing {})
    assert.same({ true, true, true }, failing { pedantic = true })
    assert.is_false(fails({}, "strict", true))
    assert.is_false(fails({ allow = { "busy", "n%d is" } }, "defect"))
    assert.is_true(fails({ allow = { "busy" } }, "strict"))
  end)

  it("is allowed by a pattern of its own words, and not by those that name its seeds", function()
    assert.matches('allow = { "no write of" }$', findings.remedy { 'in every seed, no write of "k1" succeeded' })
  end)

  it("needs a known scope and severity", function()
    assert.error(function() warnings.declare { scope = "one seed", severity = "strict", text = "", is_stpe = true } end)
    assert.error(function() warnings.declare { scope = "seed", severity = "strict", text = "" } end)
    assert.error(function() warnings.declare { scope = "one seed", severity = "error", text = "" } end)
  end)

  describe("that has the words of a milder one", function()
    kit.prepare()

    it("still fails the test", function()
      kit.fails([[
        for _, name in ipairs { "a", "b, although the nodes were working" } do
          sim_it(name, { seeds = 1 }, function(world) world:sometimes(name, false) end)
        end
      ]], "no seed reached: b, although", "0 passed, 2 failed")
    end)
  end)
end)

describe("a failure", function()
  local function causes_of(fn, options)
    local world, kinds = sim.new(options), {}
    local _, err = pcall(fn, world)
    for kind in pairs((world.verdicts:quoted_in(tostring(err)))) do
      table.insert(kinds, kind)
    end
    return table.concat(kinds, " "), world
  end

  local function of_node(fn, options)
    return causes_of(function(world)
      world:node("n", fn)
      world:run(1)
    end, options)
  end

  it("of a node has its kind, which is no field of world.failures", function()
    assert.equal("spec_mistake", (of_node(function() return nil + 1 end)))
    assert.equal("mistake", (of_node(function() error("n.lua:1: attempt to call a nil value", 0) end)))
    assert.equal("budget", (of_node(function() repeat until false end, { budget = 0.01 })))
    local kinds, world = of_node(function() error "no (a-b)" end)
    assert.equal("error", kinds)
    assert.equal("error", world.verdicts:kind_of(world.failures[1]))
    assert.same({ node = "n", t = 0, text = world.failures[1].text }, world.failures[1])
  end)

  it("that starts with an empty line is not the cause of every error", function()
    assert.equal("", (causes_of(function(world)
      world:node("n"):fail "\nunrelated"
      error "another error"
    end)))
  end)

  it("of a property is a cause unless the spec has caught it", function()
    local function violate(world)
      world:always("x", function() return false end)
      world:run(1)
    end
    assert.equal("invariant", (causes_of(violate)))
    assert.equal("eventually", (causes_of(function(other) other:eventually("x", function() end, 1) end)))
    local _, world = causes_of(violate)
    local _, identity = world.verdicts:quoted_in 'x.lua:1: always "x" is violated at 1.000000 s: why\nmore'
    assert.equal('x.lua:1: always "x" is violated', identity)
    assert.equal("", (causes_of(function(other)
      pcall(violate, other)
      error 'always "y" is violated at 1 s'
    end)))
  end)
end)

describe("the manual", function()
  local SEEDS = { ["one seed"] = "one", ["every seed"] = "all", ["no seed"] = "concerned" }

  local function table_of(severity)
    local rows = {}
    for _, declaration in ipairs(warnings.declarations) do
      local text = declaration.text:match "^[^;]*":gsub("%%[%d.]*%a", "…"):gsub("……", "…")
      local note = declaration.manual and ". " .. declaration.manual or ""
      local row = ("| %s | %s%s |\n"):format(text, SEEDS[declaration.scope], note)
      rows[#rows + 1] = declaration.severity == severity and row:gsub("  ", " ") or nil
    end
    table.sort(rows)
    return "| warning | seeds, and notes |\n|---|---|\n" .. table.concat(rows) .. "\n"
  end

  it("lists the declared warnings; --rewrite updates it", function()
    local _, paths = process.run { "grep", "-rl", "warnings.declare", "scripts/lunode" }
    for name in paths:gmatch "scripts/([^\n]+)%.lua" do
      require((name:gsub("/", ".")))
    end
    local path, severities = "docs/internals/simulator.md", { "defect", "strict", "advisory" }
    local expected, count = tmp.read(path):gsub("| warning | seeds, and notes |\n.-|\n\n", function()
      return table_of(table.remove(severities, 1))
    end)
    assert.equal(3, count)
    if (os.getenv "LUNODE_REWRITE" or "") ~= "" then
      tmp.write(path, expected)
    end
    assert.equal(expected, tmp.read(path))
  end)
end)
