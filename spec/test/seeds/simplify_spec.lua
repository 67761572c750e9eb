-- What shrinking tries besides dropping a seed's faults, and when it stops.

local kit = require "spec.test.kit"
local tmp = require "lunode.test.tmp"

kit.prepare()

-- The options of each command that a report prints, apart from the one for the prompt.
local function replays(out)
  local list = {}
  for seed, keep in out:gmatch "lunode test %-%-seed (%d+) %-%-keep (%S+) [^\n]*%.lua\n" do
    list[#list + 1] = { "--seed", seed, "--keep", keep }
  end
  return list
end

describe("shrinking", function()
  -- Fails if the node is down for two seconds in all, which no single fault of the seed lasts.
  local DOWNTIME = [[sim_it("a", { %s }, function(world)
    world:node("a", function() require("lunode.loop").timer(100, print) end)
    world:explore { kinds = { "kill" } }
    world:run(10)
    local seconds = 0
    for _, fault in ipairs(world.fault_log) do seconds = seconds + fault.ended_at - fault.began_at end
    %s
    assert(seconds < 2, "down for too long")
  end)]]

  it("replaces several faults with a plain run of the test's own seeds, and prints both commands", function()
    local spec = DOWNTIME:format("seeds = { 2 }", "")
    local _, out = kit.run(spec)
    assert.matches("seed 2, [^\n]*faults, 1 of the 1 that were drawn.*the same message and %d+ faults", out)
    local commands = replays(out)
    assert.equal(2, #commands)
    kit.fails(spec, "faults, 1 of the 1 ", "0 passed", commands[1])
    kit.fails(spec, ("faults, %s of the "):format(out:match "and (%d+) faults"), "0 passed", commands[2])
    _, out = kit.run(spec, { "--seed", "2" })
    assert.not_matches("plain run", out)
    assert.not_matches("ran out of time", out)
  end)

  local KILLS = [[sim_it("a", function(world)
    world:node("a", function() require("lunode.loop").timer(100, print) end)
    world:explore { kinds = { "kill" } }
    %s
  end)]]

  it("keeps a fault without which the test fails at another line", function()
    local spec = KILLS:format [[world:run(10)
      assert.is_nil(world.fault_log[1] and 1)
      assert.is_nil(1)]]
    kit.fails(spec, "faults, 1 of the ", "0 passed", { "--seed", "2" })
  end)

  it("drops the faults without which a property is violated for another reason", function()
    local spec = KILLS:format [[
      world:always("safe", function() return world.now < 9, world.fault_log[1] and "a loss" or "a duplicate" end)
      world:run(10)]]
    kit.fails(spec, "--keep none ", "0 passed", { "--seed", "2" })
  end)

  it("runs no candidate twice", function()
    local note = 'io.open("runs", "a"):write(table.concat(world.options.keep or {}, ","), ";"):close()'
    local _, out = kit.run(DOWNTIME:format("", note), { "--seed", "2" })
    local has_run, best = {}, replays(out)[1][4] -- which runs again for its transcript
    for keep in tmp.read(kit.dir .. "/runs"):gmatch "[^;]+" do
      assert(keep == best or not has_run[keep], keep)
      has_run[keep] = true
    end
    assert.is_true(has_run[best])
  end)

  it("takes a divergence for the same failure, whatever the values are and whether a member has restored", function()
    local fails_alike = require("lunode.test.seeds.simplify").fails_alike
    local function failure(text, method)
      local world = require("lunode.sim").new()
      local replicas = world.checks.replicas
      replicas[method or "fail_diverged"](replicas, world:node "n1", text)
      local _, err = pcall(world.raise_pending, world)
      return { failed = true, identity = select(2, world.verdicts:quoted_in("x_spec.lua:3: " .. err)) }
    end
    local DIVERGED = " at entry 5: the state at .note is %q on n1, but was %q on n2"
    local restored = failure(DIVERGED:format("ann", "bob") .. "; n1 has restored its state after entry 1")
    assert.is_true(fails_alike(failure(DIVERGED:format("cleo", "ann")), restored))
    assert.is_false(fails_alike(failure("restore fails on a snapshot at entry 5", "fail"), restored))
  end)

  it("says when it has run out of time", function()
    local spec = "local clock = 0; function os.clock() return clock end; " .. DOWNTIME:format("", "clock = clock + 30")
    kit.fails(spec, "shrinking ran out of time", "0 passed", { "--seed", "2" })
  end)

  it("has one time limit for all its steps, and the summary counts that time", function()
    local spec = "local clock = 0; function os.clock() return clock end; " .. DOWNTIME:format("", "clock = clock + 4")
    local out = kit.fails(spec, "down for too long", "0 passed", { "--seed", "2" })
    local total, shrinking = out:match "a: 1 seeds, ([%d.]+) CPU s, of which ([%d.]+) for shrinking"
    assert.equal(4, total - shrinking)
    assert.equal(4 + 24, tonumber(shrinking)) -- the repetition, and the runs that begin within the limit
  end)

  it("leaves a directed test as it is", function()
    local _, out = kit.run(DOWNTIME:format("seeds = { 2 }, world = { keep = { 1, 2, 3 } }", "seconds = 2"))
    kit.has("faults, 3 of the ", out)
    kit.has("--keep 1,2,3 ", out)
  end)

  -- The register forgets its tenth write.
  local function workload_spec(rest)
    tmp.write(kit.dir .. "/node.lua", [[return require("lunode.node").define { name = "a", start = function(self)
      local rows, count = {}, 0
      self:serve {
        read = function(_, key) return rows[key] end,
        write = function(_, key, value)
          count = count + 1
          rows[key] = count ~= 10 and value or nil
        end,
      }
    end }]])
    return ([[sim_it("a", function(world)
      local workload = world:cluster("node.lua", 1):workload "register"
      world:explore { duration = 4, kinds = { "pause" } }
      %s
      workload:check()
    end)]]):format(rest)
  end

  it("gives a violation fewer clients and an earlier end, which its command replays", function()
    local spec = workload_spec ""
    local _, out = kit.run(spec)
    local count = out:match "only one client makes calls" and 1 or out:match "only (%d) clients make calls"
    kit.has("explore ends early", out)
    local ended_at = out:match "seed %d+, virtual time ([%d.]+) s"
    assert.is_true(tonumber(ended_at) < 3)
    local _, again = kit.run(spec, { "--trace", table.unpack(replays(out)[1]) })
    kit.has(("virtual time %s s"):format(ended_at), again)
    assert.matches("client1 +invoke", again)
    assert.not_matches(("client%d +invoke"):format(count + 1), again)
  end)

  it("does not claim an earlier end for a test that runs for a fixed time", function()
    local _, out = kit.run(workload_spec "world:run(4)")
    assert.matches("only [^\n]* calls", out)
    assert.not_matches("explore ends early", out)
  end)

  it("does not limit a run in which the test's own assertion fails", function()
    local _, out = kit.run(workload_spec 'workload:stop(); assert(#workload.history.operations > 1000, "too few")')
    kit.has("too few", out)
    kit.has("--keep none ", out)
  end)
end)
