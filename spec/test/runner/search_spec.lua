-- `lunode test --for`, ranges of seeds, and what the report says about the seeds.

local kit = require "spec.test.kit"
local lunode = require "spec.support.lunode"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

kit.prepare()

local function seeds(out, name)
  local list = {}
  for seed in out:gmatch(name .. "\t(%d+)") do
    list[#list + 1] = math.tointeger(seed)
  end
  table.sort(list)
  return list
end

local PRINTS = 'sim_it("a", { seeds = 2 }, function(world) print("A", world.seed) end)'

describe("lunode test --for", function()
  it("runs each seed of a range once, on all jobs, and only sim_it tests", function()
    local out = kit.passes({
      x = PRINTS .. ' sim_it("b", function(world) print("B", world.seed) end) it("c", error) pending "d"',
      y = 'it("e", error)',
    }, "2 passed, 0 failed\n", { "--for", "1h", "--jobs", "3", "--seeds", "5..11" })
    assert.same({ 5, 6, 7, 8, 9, 10, 11 }, seeds(out, "A"))
    assert.same({ 5, 6, 7, 8, 9, 10, 11 }, seeds(out, "B"))
    kit.has("spec/x_spec.lua: a: 7 seeds, ", out)
    kit.has("searched 14 seeds in ", out)
  end)

  it("continues in the next process where the last one stopped", function()
    local out = kit.passes([[sim_it("a", function(world)
      print("A", world.seed)
      if world.seed == 2 then require("lunode.task").sleep(0.3) end -- longer than the first slice
    end)]], "1 passed, 0 failed\n", { "--for", "1h", "--seeds", "4" })
    assert.same({ 1, 2, 3, 4 }, seeds(out, "A"))
  end)

  it("ends when the time is up, but gives each test a seed", function()
    local out = kit.passes({ x = PRINTS, y = (PRINTS:gsub("A", "B")) }, "2 passed, 0 failed\n",
      { "--for", "0.001s" })
    assert.same({ 1, 1 }, { seeds(out, "A")[1], seeds(out, "B")[1] })
  end)

  it("stops all jobs at the first failure, beyond the test's own number of seeds", function()
    kit.fails('sim_it("a", { seeds = 1 }, function(world) assert(world.seed ~= 78) end)',
      "lunode test --seed 78 --filter '^a$' spec/x_spec.lua", "0 passed, 1 failed\n", { "--for", "1h", "--jobs", "2" })
  end)

  it("fails if a file cannot be loaded, its process dies, or there is no sim_it", function()
    local words = { "--for", "1h", "--jobs", "2" }
    kit.fails("nonsense(", "x_spec.lua:1:", "0 passed, 1 failed\n", words)
    kit.fails('sim_it("a", function(world) if world.seed == 9 then os.exit(3) end end)', "(seed 9)", "", words)
    kit.fails('it("a", function() end)', "these files contain no sim_it tests", "", words)
  end)

  it("refuses bad options", function()
    for _, words in ipairs {
      { "--for", "soon" }, { "--for", "0" }, { "--for", "1m", "--seed", "1" }, { "--seeds", "9..3" },
      { "--seeds", "1..3", "--random" }, { "--for", "1m", "--trace" },
    } do
      assert.equal(2, (kit.run(PRINTS, words)), table.concat(words, " "))
    end
  end)
end)

describe("seeds", function()
  it("can be a range, or start at random", function()
    assert.same({ 7, 8, 9 }, seeds(kit.passes(PRINTS, "1 passed", { "--seeds", "7..9" }), "A"))
    local out = kit.passes(PRINTS, "1 passed", { "--random" })
    local first = math.tointeger(out:match "seeds start at (%d+)")
    assert.same({ first, first + 1 }, seeds(out, "A"))
    assert.not_equal(first, seeds(kit.passes(PRINTS, "1 passed", { "--random" }), "A")[1])
  end)

  it("are reported with the conditions that none reached, and their undecided histories", function()
    for _, words in ipairs { {}, { "--for", "1h", "--jobs", "2", "--seeds", "4" }, { "--tap" } } do
      local code, out = kit.run([[sim_it("a", { seeds = 4, strict = false }, function(world)
        world:sometimes("second seed", world.seed == 2)
        world:sometimes("fifth seed", world.seed == 5)
        world:sometimes("an event", function() return world.seed == 3 end)
        world:sometimes("late", function() return world.now > 5 end)
        world:node("a", function() end)
        world:run(1)
        local h = require("lunode.sim.history").new()
        for i = 1, 9 do h:ok(h:invoke("ann", "write", "x", i)) end
        h:check("register", { steps = world.seed == 4 and 1 or nil })
      end)]], words)
      assert.equal(0, code, out)
      assert.matches("a: 4 seeds, [%d.]+ CPU s\n  no seed reached: fifth seed\n  no seed reached: late\n"
        .. "  1 of 4 histories were undecided\n", (out:gsub("\n# ", "\n")))
    end
  end)

  it("fail if the test has left out the step that could fail", function()
    local CLUSTER = 'sim_it("a", { seeds = 1 }, function(world) local cluster = world:cluster(%q, 1) %s end)'
    local path = tmp.write(tmp.dir() .. "/a.lua", 'return require("lunode.node").define { name = "a", start = type }')
    kit.fails(CLUSTER:format(path, 'cluster:workload "set" world:run(1)'), "call workload:check()", "0 passed")
    kit.fails(CLUSTER:format(path, "world:explore { duration = 1 }"), "call world:run(seconds)", "0 passed")
    kit.passes(CLUSTER:format(path, 'cluster:workload("set", { check = false }) world:run(1)'), "1 passed")
  end)

  it("each get before_each and after_each", function()
    local out = kit.passes([[
      local calls = {}
      local function log(word) return function() calls[#calls + 1] = word end end
      before_each(log "(") after_each(log ")")
      teardown(function() print(table.concat(calls)) end)
      describe("inner", function()
        before_each(log "[") after_each(log "]")
        sim_it("a", { seeds = 2 }, log "a")
        it("b", log "b")
      end)]], "2 passed")
    kit.has("([a])([a])([b])\n", out)
    kit.fails('local seed after_each(function() assert(seed ~= 3) end) sim_it("a", function(w) seed = w.seed end)',
      "lunode test --seed 3 ", "0 passed, 1 failed")
  end)
end)

describe("shrinking", function()
  it("keeps the same failure", function()
    kit.fails([[sim_it("a", function(world)
      world:node("a", function() require("lunode.loop").timer(100, print) end)
      world:swarm { duration = 10, intensity = 8, kinds = { "crash" } }
      world:run(10)
      assert(world:get("a").boot < 3, "restarted " .. world:get("a").boot - 1 .. " times")
      assert(world:get("a").boot > 1, "never restarted")
    end)]], "restarted 2 times", "0 passed, 1 failed")
  end)

  -- Seed 3 fails, and does this when the runner repeats it.
  local function spec(on_repeat)
    return ([[local has_failed
      sim_it("a", function(world)
        if has_failed then %s end
        if world.seed == 2 then require("lunode.task").sleep(0.3) end -- ends the first round of a search
        has_failed = world.seed == 3
        assert(not has_failed, "the find")
      end)]]):format(on_repeat)
  end
  local WAIT = 'io.open("waits", "w"):close() require("lunode.task").sleep(1000)'

  local function interrupt(specs, ...)
    kit.write(specs)
    os.remove(kit.dir .. "/waits")
    local runner = lunode.start { "test", cwd = kit.dir, env = kit.env(), ... }
    wait.till(function() return tmp.read(kit.dir .. "/waits") end)
    runner:kill "INT"
    assert.equal(130, runner:wait())
    return runner:stdout()
  end

  it("reports the find if it is interrupted", function()
    for _, words in ipairs { {}, { "--for", "1h" }, { "--for", "1h", "--jobs", "2" } } do
      local out = interrupt(spec(WAIT), table.unpack(words))
      assert.matches("the find.*lunode test %-%-seed 3 .*\n0 passed, 1 failed\n", out)
    end
    assert.matches("\nnot ok 1 .*\nBail out!", interrupt(spec(WAIT), "--tap"))
    kit.has("1 tests fail without a mutant", interrupt(spec(WAIT), "--mutate", "spec/x_spec.lua"))
  end)

  it("reports the find if its process ends, or a run with fewer faults is pending", function()
    for _, on_repeat in ipairs { "os.exit(0)", 'pending "no fault"' } do
      kit.fails(spec(on_repeat), "lunode test --seed 3 ", "0 passed, 1 failed\n", { "--for", "1h" })
    end
  end)

  it("counts the earlier failures of a file that is interrupted", function()
    kit.has("\n0 passed, 1 failed\n", interrupt(('it("a", error) it("b", function() %s end)'):format(WAIT)))
  end)
end)
