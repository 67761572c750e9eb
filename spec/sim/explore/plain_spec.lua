-- Plain runs: which tests get them, what they inject, and which of their failures count.

local kit = require "spec.test.kit"
local plain = require "lunode.sim.explore.plain"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local function idle()
  require("lunode.loop").timer(100, print)
end

describe("the plain runs of a search", function()
  local function faults_of(keep, options)
    local world = sim.new { keep = keep }
    for _, name in ipairs { "a", "b", "c" } do
      world:node(name, idle)
    end
    world:explore(options)
    world:explore(options)
    world:run(7.5 + 1e-9)
    assert.same({ 0, 0 }, { #world.faults, #world.net.active })
    return world.fault_log
  end

  it("have one allowed fault at most, which soon hits each node and often lasts for six seconds", function()
    local hit, long = {}, 0
    for index = 0, 1 do
      for i, keep in ipairs(plain.of_search(index)) do
        local faults = faults_of(keep, { kinds = { "pause", "reset", "crash" } })
        assert.equal(i == 1 and 0 or 1, #faults)
        for _, fault in ipairs(faults) do
          hit[#hit + 1] = fault.kind .. " " .. table.concat(fault.names)
          long = long + (fault.ended_at - fault.began_at >= 6 and 1 or 0)
        end
      end
    end
    table.sort(hit)
    assert.same({ "crash a", "crash b", "crash c", "pause a", "pause b", "pause c" }, hit)
    assert.is_true(long >= 2)
  end)

  it("respect max_down, and kinds without a lasting fault", function()
    assert.same({}, faults_of(plain.batch(0)[2], { kinds = { "kill" }, max_down = 0 }))
    assert.same({}, faults_of(plain.batch(0)[2], { kinds = { "reset" } }))
  end)
end)

describe("a sim_it", function()
  kit.prepare()

  -- Each node fails after it has heard nothing for `patience` seconds. `is_hit` is false in the first plain run.
  local function spec(name, options, patience, rest)
    return ([[sim_it(%q, { %s }, function(world)
      for i, name in ipairs { "a", "b" } do
        world:node(name, function()
          local loop, missed = require "lunode.loop", 0
          local socket = assert(require("lunode.udp").bind("0.0.0.0", 1, { on_message = function() missed = 0 end }))
          loop.timer(0.25, function()
            socket:send("beat", "127.1.0." .. 3 - i, 1)
            missed = missed + 1
            assert(missed < 4 * %s, "the peer is forgotten")
          end, 0.25)
        end)
      end
      world:explore { kinds = { "isolate" } }
      local function is_hit() return world.seed > 1 or world.counts.faults > 0 end
      %s
      world:run(10)
    end)
    ]]):format(name, options, patience, rest or "")
  end

  it("gets one with three seeds and two with ten, unless its seeds are listed", function()
    local specs = spec("two", "seeds = 2", 99) .. spec("three", "seeds = 3", 99) .. spec("ten", "", 99)
      .. spec("listed", "seeds = { 1, 2, 3 }", 99) .. spec("directed", "world = { keep = {} }", 99)
      .. 'sim_it("unexplored", {}, function() end)'
    specs = specs:gsub('(sim_it%("%a+", {)', '%1 allow = { "" },')
    local out = kit.passes(specs, "6 passed")
    kit.has("three: 3 seeds, 1 plain run, ", out)
    kit.has("ten: 10 seeds, 2 plain runs, ", out)
    assert.equal(2, select(2, out:gsub("plain run", "")))
    out = kit.passes(specs, "6 passed", { "--seeds", "3", "--pedantic" })
    kit.has("ten: 3 seeds, 1 plain run, ", out)
    assert.equal(2, select(2, out:gsub("plain run", "")))
  end)

  it("runs its body and its hooks once for each seed, as far as its file can tell", function()
    local out = kit.passes([[
      local runs, hooks = 0, 0
      teardown(function() print("runs: " .. runs) assert.equal(3, runs) end)
      describe("a #b", function()
        after_each(function() hooks = hooks + 1 end)]] .. spec("(c)", "seeds = 3", 99, "runs = runs + 1") .. [[
      end)
      it("counts", function() assert.same({ 3, 3 }, { runs, hooks }) end)]], "2 passed, 0 failed")
    kit.has("(c): 3 seeds, 1 plain run, ", out)
    assert.not_matches("runs: 1", out)
  end)

  it("runs only the seeds of --seeds and says so, unless it has leaks = true", function()
    local out = kit.passes([[
      local file
      setup(function() file = assert(io.open("results", "a")) end)
      teardown(function() file:write("end"):close() end)
    ]] .. spec("a", "", 99, "file:write(world.seed):flush()"), "1 passed", { "--seeds", "4" })
    assert.equal("1234end", tmp.read(kit.dir .. "/results"))
    kit.has("--seeds has left out", out)
    out = kit.passes(spec("a", "leaks = true", 99), "1 passed", { "--seeds", "4" })
    kit.has("a: 4 seeds, 1 plain run, ", out)
    assert.not_matches("left out", out)
  end)

  it("may need what an earlier test has prepared", function()
    local text = 'local patience = 0 it("prepares", function() patience = 99 end)' .. spec("a", "seeds = 3", "patience")
    kit.has("a plain run was ignored", kit.passes(text, "2 passed, 0 failed"))
  end)

  it("gets none while its golden texts are rewritten", function()
    local golden = 'world:run(9); require "lunode.test.golden"("seed" .. world.seed, tostring(is_hit()))'
    kit.passes(spec("a", "seeds = 3", 99, golden), "1 passed", { "--rewrite" })
    assert(os.rename(kit.dir .. "/spec/testdata", kit.dir .. "/testdata")) -- the kit removes only files
    assert.equal("true", tmp.read(kit.dir .. "/testdata/seed1"))
  end)

  it("finds a bug that needs one long partition, and replays it", function()
    local text = spec("a", 'allow = { "" }', "(world.seed == 1 and 6 or 99)")
    for _, words in ipairs { {}, { "--seeds", "11", "--pedantic" }, { "--for", "1h", "--seeds", "1" } } do
      local _, out = kit.run(text, words)
      assert.matches("the peer is forgotten.*faults, 1 of the 1 that were drawn:\n[^\n]*a isolated", out)
      kit.has("--seed 1 --keep 1000701 ", out)
    end
    kit.fails(text, "the peer is forgotten", "0 passed", { "--seed", "1", "--keep", "1000701" })
  end)

  it("fails if an invariant is violated only without faults", function()
    local text = spec("a", "seeds = 3", 99, 'world:always("hit", function() return world.now < 9 or is_hit() end)')
    kit.passes(text, "1 passed", { "--seeds", "2" })
    kit.fails(text, "--seed 1 --keep none ", "0 passed, 1 failed")
  end)

  it("still passes if its own assertions or clients rely on faults, even if it is strict", function()
    local asserts = 'world:run(9); assert(is_hit(), "no fault")'
    local specs = spec("body", "seeds = 3, strict = true", 99, asserts)
      .. spec("client", "seeds = 3, strict = true", 99,
        'world:run(9); world:node("c", function() assert(is_hit(), "no fault") end)')
      .. spec("explored client", 'seeds = 3, strict = true, allow = { "hit nothing" }', 99, [[
        world:node("c", function() require("lunode.loop").timer(9, function() assert.is_true(is_hit()) end) end)
        world:explore { kinds = { "reset" } }]])
      .. spec("coverage", "seeds = 3, strict = true", 99,
        'world:run(9); world:sometimes(is_hit() and "a fault" or "never", is_hit())')
    local out = kit.passes(specs, "4 passed")
    assert.equal(2, select(2, out:gsub("a plain run was ignored[^\n]*no fault; see [^\n]*%-%-keep none", "")))
    assert.not_matches("no seed reached", out)
    out = kit.passes(spec("a", "", 99, asserts), "1 passed", { "--for", "1h", "--seeds", "3" })
    assert.matches("3 seeds, 1 plain run, .*a plain run was ignored", out)
  end)
end)
