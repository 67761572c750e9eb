-- The futures of a search, and the marks in scripts that guide them.

local futures = require "lunode.sim.explore.futures"
local kit = require "spec.test.kit"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SEARCH = { "--for", "10m", "--seeds", "12", "--jobs", "1" }

-- Once in its life, the node is inconsistent for 20 microseconds, in which it neither sends nor writes anything.
local WINDOW = [[
local loop, ticks = require "lunode.loop", 0
assert(not shared.is_open, "stopped in the window")
loop.timer(0.1, function()
  ticks = ticks + 1
  if ticks == 7 then
    shared.is_open = true
    loop.timer(2e-5, function() shared.is_open = false end)
  end
end, 0.1)
]]

local function spec_of(source, extra)
  return ([[
    sim_it("survives", { seeds = 12 }, function(world)
      local shared = {}
      world:node("a", %s, {}, { globals = { shared = shared } })
      world:explore { duration = 2, kinds = { "kill" } }
      %s
      world:run(3)
    end)
  ]]):format(source, extra or "")
end

local function run(path, options, is_recorded, kinds)
  local world = sim.new(options)
  if is_recorded then
    futures.record(world)
  end
  local workload = world:cluster(path, 3):workload "register"
  world:explore { duration = 2, kinds = kinds }
  world:run(2)
  return world, workload
end

describe("a search", function()
  kit.prepare()

  it("strikes after a rare line, and prints a shrunk command that replays after an edit and at the prompt", function()
    local spec = spec_of '"node.lua"'
    tmp.write(kit.dir .. "/node.lua", WINDOW)
    kit.passes(spec, "1 passed")
    local _, out = kit.run(spec, SEARCH)
    assert.matches("a killed, for [%d.]+ ms, after a runs node.lua:6", out)
    local seed, keep = out:match "%-%-seed (%d+) %-%-keep (%S+) "
    tmp.write(kit.dir .. "/node.lua", "-- another line\n" .. WINDOW)
    kit.fails(spec, "after a runs node.lua:7", "0 passed, 1 failed", { "--seed", seed, "--keep", keep })
    kit.has("stopped in the window", (select(2, kit.run(spec, { "--seed", seed, "--keep", keep, "--repl" }))))
  end)

  it("strikes after a `sometimes`", function()
    local source = "function() " .. WINDOW .. " end"
    kit.passes(spec_of(source), "1 passed", SEARCH)
    kit.fails(spec_of(source, 'world:sometimes("the window", function() return shared.is_open end)'),
      'after a reaches "the window"', "0 passed, 1 failed", SEARCH)
  end)

  local TICKS = 'require("lunode.loop").timer(0.1, function() print "tick" end, 0.1)'

  it("has no futures with --seeds alone", function()
    tmp.write(kit.dir .. "/node.lua", TICKS)
    local out = kit.passes(spec_of '"node.lua"', "1 passed", { "--seeds", "12" })
    assert.not_matches("futures", out)
  end)

  it("gives up the futures of a test that relies on its seed's schedule, and says so", function()
    tmp.write(kit.dir .. "/node.lua", TICKS)
    for _, check in ipairs {
      'world:run(2); local boot = world:get("a").boot; world:swarm { duration = 2, kinds = { "kill" } }; '
        .. 'world:run(2); assert(world:get("a").boot > boot)',
      "for i, fault in ipairs(world.schedule) do assert.equal(i, fault.id) end",
      "assert(not seen[world.seed]); seen[world.seed] = true",
    } do
      local text = spec_of('"node.lua"', check):gsub("seeds = 12", '%0, allow = { "plain run", "recovery run" }')
      local out = kit.passes("local seen = {}" .. text, "1 passed", SEARCH)
      kit.has("futures were turned off", out)
    end
  end)

  it("reports a violation in a future, also if it needs no fault", function()
    tmp.write(kit.dir .. "/node.lua", TICKS)
    kit.fails(spec_of('"node.lua"', 'world:always("whole", function() return not world.options.keep end)'),
      'always "whole" is violated', "0 passed, 1 failed", SEARCH)
  end)

  it("checks the rest of a test, and its after_each, in a future whose history is undecided", function()
    tmp.write(kit.dir .. "/node.lua", TICKS)
    local undecided = [[
      world:run(2)
      local h = require("lunode.sim.history").new()
      for i = 1, 12 do h:unknown(h:invoke("p" .. i, "add", "x", 2 * i)) end
      h:ok(h:invoke("q", "read", "x"), 40)
      is_struck = false
      for _, record in ipairs(world:records()) do is_struck = is_struck or (record.fault or 0) >= 1e6 end
      assert(h:check("counter", { steps = is_struck and 1 or nil }))
    ]]
    local function spec(rest, hook)
      return ("local is_struck, done; after_each(function() %s end)"):format(hook)
        .. spec_of('"node.lua"', undecided .. rest)
    end
    assert.matches("check accepted an undecided history[^\n]*%-%-seed %d+ %-%-keep %d+.*were undecided",
      kit.passes(spec("done = true", "assert(done); done = false"), "1 passed", SEARCH))
    local check = 'assert(not is_struck, "data is lost")'
    for _, failing in ipairs { spec(check, ""), spec("", check) } do
      local _, out = kit.run(failing, SEARCH)
      kit.has("data is lost", out)
      local seed, keep = out:match "%-%-seed (%d+) %-%-keep (%d+) "
      kit.fails(failing, "data is lost", "0 passed, 1 failed", { "--seed", seed, "--keep", keep })
    end
  end)

  it("runs a script that dumps its functions", function()
    tmp.write(kit.dir .. "/node.lua", "load(string.dump(function() print(1) end))()")
    kit.passes(spec_of '"node.lua"', "1 passed", SEARCH)
  end)
end)

describe("a future", function()
  local path

  before_each(function()
    local script = assert(tmp.read "docs/guide/tutorial-node.md"):match "```lua\n(.-)```"
    path = tmp.write(tmp.dir() .. "/register.lua", script)
  end)

  it("has only the allowed kinds, ends healed, and replays", function()
    local choose, count = futures.chooser(), 0
    for seed = 1, 3 do
      for _, keep in ipairs(choose(run(path, { seed = seed }, true, { "split" }))) do
        local world = run(path, { seed = seed, keep = keep }, true, { "split" })
        assert.equal(world:trace_hash(), run(path, { seed = seed, keep = keep }, false, { "split" }):trace_hash())
        assert.same({ 0, 0 }, { #world.faults, #world.net.active })
        for _, record in ipairs(world:records()) do
          if record.fault and futures.base_of { record.fault } then
            count = count + 1
            assert.matches("are lost$", record.text)
            assert.is_true(record.t < 1.5 + 1e-9)
          end
        end
      end
    end
    assert.is_true(count > 0)
  end)

  it("follows a calm seed only if a known branch handles a new kind of message, and begins there", function()
    local script = tmp.write(tmp.dir() .. "/a.lua", [[
      local loop = require "lunode.loop"
      local socket = assert(require("lunode.udp").bind("0.0.0.0", 1, { on_message = function() return end }))
      loop.timer(0.1, function() socket:send(loop.now() > 2 and arg[1] or "beat", "127.1.0.1", 1) end, 0.1)]])
    local function run_with(kind, keep)
      local world = sim.new { seed = 8, keep = keep }
      futures.record(world)
      world:node("a", script, { kind })
      world:node("b", script, { kind })
      world:explore { duration = 4, kinds = { "latency" } }
      world:run(4)
      return world
    end
    local choose = futures.chooser()
    assert.equal(1, #choose(run_with("beat", {})))
    for _ = 1, 5 do
      assert.same({}, choose(run_with("beat", {})))
    end
    local keep = choose(run_with("vote", {}))[1]
    local first = futures.base_of(keep) + 1
    for _, record in ipairs(run_with("vote", { first }):records()) do
      if record.fault == first then
        return assert.near(2.1, record.t, 0.5)
      end
    end
    error "the future has no fault"
  end)

  it("starts from a run that its marks have not changed", function()
    for seed = 1, 3 do
      assert.equal(run(path, { seed = seed }):trace_hash(), run(path, { seed = seed }, true):trace_hash())
    end
  end)
end)

describe("a chain", function()
  -- A member that hears no leader asks the others, and leads as soon as one agrees.
  local ELECTION = [[local loop = require "lunode.loop"
    return require("lunode.node").define { name = "election", start = function(self)
      local is_leader, heard = self.id == "n1", loop.now()
      local function broadcast(kind)
        for _, id in ipairs(self.members) do
          if id ~= self.id then self.peers:write(id, { kind }) end
        end
      end
      self.peers:listen { on_read = function(id, message)
        is_leader, heard = message[1] == "agree", loop.now()
        if is_leader then broadcast "beat" end
        if message[1] == "ask" then self.peers:write(id, { "agree" }) end
      end }
      loop.timer(loop.random(1, 50) / 1000, function()
        if is_leader or loop.now() > heard + 0.4 then broadcast(is_leader and "beat" or "ask") end
      end, 0.05)
      local function refuse() return nil, "only messages move the fault" end
      self:serve { read = refuse, write = refuse }
    end }]]

  it("moves an allowed fault to the next leader, ends healed, and replays", function()
    local path = tmp.write(tmp.dir() .. "/election.lua", ELECTION)
    local keep = futures.chooser()(run(path, { seed = 9 }, true, { "latency" }))[1]
    assert.is_true(futures.is_chain(keep))
    local world = run(path, { seed = 9, keep = keep }, true, { "latency" })
    assert.matches('after the start: messages from n1 .*after (n[23]) sends "beat": messages from %1 ',
      require("lunode.sim.swarm").format(world.schedule))
    for _, record in ipairs(world:records()) do
      if record.fault then
        assert.is_true(futures.is_chain { record.fault })
        assert.matches("are held$", record.text)
      end
    end
    assert.same({ 0, 0 }, { #world.faults, #world.net.active })
    assert.equal(world:trace_hash(), run(path, { seed = 9, keep = keep }, false, { "latency" }):trace_hash())
  end)

  it("may write through the node that it cuts off, and lose the backlog of the one that returns", function()
    local path = tmp.write(tmp.dir() .. "/election.lua", (ELECTION:gsub("write = refuse", "write = function() end")))
    local has_reset, has_written = false, false
    for _, keep in ipairs(futures.chooser()(run(path, { seed = 9 }, true))) do
      local world, workload = run(path, { seed = 9, keep = keep })
      for _, entry in ipairs(world.schedule) do
        has_reset = has_reset or entry.text:find "connections of n%d to the others reset" ~= nil
        for _, op in ipairs(workload.history.operations) do
          if op.is_write and op.called_at == entry.at then
            has_written = has_written or entry.text:match "messages from (n%d)" == op.member
          end
        end
      end
    end
    assert.same({ true, true }, { has_reset, has_written })
  end)
end)

describe("marks", function()
  it("are off for code that uses a service or string.dump, and not for text that mentions them", function()
    for line, expected in pairs {
      ['-- unlike require "lunode.service" or string.dump'] = 1, ['print "no lunode.service, no string.dump"'] = 1,
      ["local _ = false and require('lunode.service')"] = 0, ["local _ = string . dump"] = 0,
    } do
      local world, count = sim.new(), 0
      world.plans.marks = { reached = {}, listener = function() count = count + 1 end }
      world:node("a", tmp.write(tmp.dir() .. "/a.lua", line .. "\nif true then print() end"))
      world:run(1)
      assert.equal(expected, count, line)
    end
  end)

  it("leave strings, comments, labels and line numbers alone", function()
    local world, lines = sim.new(), {}
    futures.record(world)
    function world.plans.marks.listener(mark)
      lines[#lines + 1] = mark.text:match "%d+$"
    end
    local node = world:node("a", tmp.write(tmp.dir() .. "/a.lua", [==[
      local function f(x) -- if it's so then
        if x then --[=[ end ]] ]=]
          return "then \" else \\", 'end) x', [[then y]]
        end
        return missing.field
      end
      for _ = 1, 1 do
        goto continue
        local _ = 1
        if f then end
        ::continue::
      end
      print(f(true))
      print((select(2, pcall(f)):match "%d+: .*"))]==]))
    world:run(1)
    assert.equal("then \" else \\\tend) x\tthen y\n5: attempt to index a nil value (global 'missing')\n", node:output())
    assert.same({ "2", "3", "2", "5" }, lines)
  end)
end)
