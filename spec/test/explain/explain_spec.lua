-- What the report of a failed seed shows of its cause.

local kit = require "spec.test.kit"
local tmp = require "lunode.test.tmp"

kit.prepare()

local function report(text, words)
  local code, out = kit.run(text, words)
  assert.equal(1, code, out)
  return out
end

local function count_lines(text)
  return select(2, text:gsub("\n", ""))
end

describe("a long failure", function()
  local PLAIN = [[it("a", function()
    local lines = {}
    for i = 1, 300 do lines[i] = "line " .. i end
    error(table.concat(lines, "\n"))
  end)]]

  it("keeps its ends on the screen, and all lines in a file, in TAP and in JUnit", function()
    for _, spec in ipairs { PLAIN, "sim_" .. PLAIN } do
      local out = report(spec, { "--junit", "junit.xml" })
      assert.is_true(count_lines(out:match "FAILED.-the whole report is in %S+\n") <= 50, out)
      assert.matches("line 1\n.*… %d+ more lines\n.*line 300\n", out)
      kit.has("line 150\n", kit.whole(out))
      kit.has("line 150\n", tmp.read(kit.dir .. "/junit.xml"))
      kit.has("line 150\n", report(spec, { "--tap" }))
    end
  end)

  it("is cut in a long line too", function()
    local out = report 'it("a", function() error(("é"):rep(9000) .. "end") end)'
    assert.matches("é … %d+ more bytes\n", out)
    kit.has("éend", kit.whole(out))
  end)

  it("is printed whole if it cannot be saved", function()
    local printed, screen = {}, require("lunode.test.runner.report").new()
    screen.screen:close()
    function screen.screen.print(_, text) table.insert(printed, text) end
    screen.directory = kit.dir .. "/missing"
    screen:failure("x_spec.lua", { name = "a", message = ("line\n"):rep(99) .. "end" })
    assert.equal(100, count_lines(printed[2]))
    kit.has("cannot be saved", printed[2])
  end)

  it("has no file if it is short", function()
    assert.not_matches("whole report", report 'it("a", function() error "short" end)')
  end)
end)

describe("a violated invariant", function()
  local function event_of(body)
    return report(([[sim_it("a", { seeds = 1 }, function(world)
      local is_sound, last = true, nil
      world:node("a", function()
        require("lunode.udp").bind("0.0.0.0", 9, { on_message = function(_, data) last = data end })
        require("lunode.loop").timer(5, function() last = "late" end)
      end)
      world:node("b", function()
        local socket = require("lunode.udp").bind("0.0.0.0", 9, {})
        for i, word in ipairs { "one", "two" } do
          require("lunode.loop").timer(i, function() socket:send(word, "127.1.0.1", 9) end)
        end
      end)
      %s
      world:run(9)
    end)]]):format(body)):match "is violated[^\n]*\n +(.-)\n +seed 1"
  end

  it("names the message, the timer or the fault that made it false", function()
    assert.matches('^the event that made it false: a handled this input\n[^\n]* a  <%- b [^\n]*"two"$',
      event_of 'world:always("x", function() return last ~= "two" end)')
    assert.matches('^the event that made it false: a ran a timer[^\n]*\n[^\n]*"two"$',
      event_of 'world:always("x", function() return last ~= "late" end)')
    assert.matches("^the event that made it false:\n[^\n]*fault: crash[^\n]*\n[^\n]* a  crash$", event_of [[
      world:at(3, world.fault, world, { kind = "crash", nodes = { "a" } })
      world:always("x", function() return world:get("a").state == "up" end)]])
  end)

  it("does not name what has arrived while the node was down", function()
    assert.matches("a handled this input\n[^\n]* a  boot again, life 2$", event_of [[
      local is_up_again = false
      world:on_load(function(node) is_up_again = node.boot == 2 end)
      world:at(0.5, world.fault, world, { kind = "kill", nodes = { "a" }, duration = 1 })
      world:always("x", function() return not is_up_again end)]])
  end)

  it("names all inputs that a node has handled at once", function()
    assert.matches('a handled 3 inputs at once\n.*"one"\n.*"two"\n.* resume$', event_of [[
      world:at(0.5, world.fault, world, { kind = "pause", nodes = { "a" }, duration = 2 })
      world:always("x", function() return last == nil end)]])
  end)

  it("blames no event for what the test's body or time may have done", function()
    assert.matches("^it was already false", event_of 'world:always("x", function() return false end)')
    assert.matches("^no event made it false", event_of 'world:always("x", function() return world.now < 4 end)')
    assert.matches("unless the test's body did",
      event_of 'world:always("x", function() return is_sound end) world:run(1.5) is_sound = false')
  end)
end)

describe("the report of a seed", function()
  it("shows the transcript around a violation, even if later records have overwritten it", function()
    for check, calls in pairs {
      ['check "register"'] = 'h:ok(h:invoke("ann", "read", "x"), "ghost")',
      ["check_transactions()"] = 'h:fail(h:invoke("ann", "transaction", nil, { { "append", "x", 1 } })) '
        .. 'h:ok(h:invoke("bob", "transaction", nil, { { "read", "x" } }), { { 1 } })',
    } do
      local out = report(([[sim_it("a", { world = { trace = 50 } }, function(world)
        local h, n = require("lunode.sim.history").new { world = world }, 0
        world:node("a", function() require("lunode.loop").timer(1, function() n = n + 1 print(n) end, 1) end)
        world:run(100.5)
        %s
        world:run(200)
        assert(h:%s)
      end)]]):format(calls, check))
      assert.matches("print 100\n.*ann[^\n]*\n[^\n]*%^  the violation\n.*print 101\n", kit.whole(out))
      assert.not_matches("print 300", out .. kit.whole(out))
    end
  end)

  it("shows where the tasks wait after a timeout, also those that nothing can wake", function()
    local text = [[sim_it("a", function(world)
      world:node("a", function()
        local task = require "lunode.task"
        for _ = 1, 2 do task.spawn(function()
          task.event():wait()
        end) end
        require("lunode.loop").timer(1000, print)
      end)
      world:run(1)
      collectgarbage()
      %s
    end)]]
    assert.matches("waiting tasks:\n +2 on a:\n.-spec/x_spec.lua:5\n",
      report(text:format 'world:eventually("done", function() end)'))
    assert.matches("waiting tasks:", report(text:format "assert(world:run_until(function() end))"))
    assert.not_matches("waiting tasks:", report(text:format 'error "other"'))
  end)

  it("shows the transcript around the earliest transaction of a cycle", function()
    assert.matches("ann +ok[^\n]*\n[^\n]*the violation", report [[sim_it("a", function(world)
      local h = require("lunode.sim.history").new { world = world }
      h:ok(h:invoke("ann", "transaction", nil, { { "append", "x", 1 } }), {})
      world:run(1)
      h:ok(h:invoke("bob", "transaction", nil, { { "read", "x" } }), { {} })
      assert(h:check_transactions())
    end)]])
  end)

  it("names the nodes that are down or keep exiting after a timeout, and no idle RPC workers", function()
    local out = report [[sim_it("a", function(world)
      world:node("down", function() print "no config" os.exit(3) end)
      world:node("flaky", function() print "starts" require("lunode.loop").timer(0.5, function()
        print "gives up" os.exit(2)
      end) end)
      world:node("server", function()
        require("lunode.rpc").serve("0.0.0.0:1", { ping = function() end, hang = function()
          return require("lunode.task").event():wait()
        end })
        local peer = require("lunode.rpc").peer "server:1"
        peer:call("hang", {}, { callback = type })
        peer:call("ping", {}, { callback = type })
      end)
      for _ = 1, 2 do
        world:run(1)
        world:restart "flaky"
      end
      world:eventually("done", function() end, 0.1)
    end)]]
    assert.matches("down: ended, life 1; exits: 1, the last with code 3\n +last output: no config\n", out)
    assert.matches("flaky: up, life 3; exits: 2, the last with code 2\n +last output: gives up\n +waiting", out)
    assert.equal(1, select(2, out:gsub("\n +%d+ on server:", "")), out)
    assert.matches("1 on server:", out)
  end)

  it("begins with the nodes that have exited with an error, and says if that is lunode's own", function()
    tmp.write(kit.dir .. "/m.lua", [[return require("lunode.node").define { name = "m", start = function(self)
      local function descend(depth) return depth == 0 and error "a bug" or (descend(depth - 1)) end
      local raft = self:replicate { state = {}, apply = function() descend(40) end }
      require("lunode.loop").timer(2, function() raft:propose("x", type) end)
    end }]])
    local out = report [[sim_it("a", { seeds = 1 }, function(world)
      world:cluster("m.lua", 1)
      world:node("late", function()
        require("lunode.loop").timer(3, function()
          print("error: " .. select(2, pcall(require("lunode.util.collections").merge, nil, { 1 })))
          print "shutting down"
          os.exit(2)
        end)
      end)
      world:eventually("done", function() end, 5)
    end)]]
    assert.matches("^FAILED[^\n]*\n +node n1 has exited with code 1 at [^\n]*m.lua:2: a bug\n", out)
    assert.matches("node late has exited with code 2 [^\n]*attempt to index[^\n]*\n +This error is lunode's own, "
      .. "raised at lunode/util/collections.lua:%d+[^\n]*\n +then the test failed: [^\n]*eventually", out)
    assert.equal(1, select(2, out:gsub("lunode's own", "")))
    assert.matches("after the faults\nstack traceback:\n%s+spec/x_spec.lua:10:[^\n]*\nseed 1", kit.whole(out))
  end)

  it("fails on a property that no event has checked, and on a `when` for a node that never existed", function()
    local out = report [[
      sim_it("a", function(world) world:run(1) world:always("late", function() return false end) end)
      sim_it("b", function(world) world:when({ to = "nosuch" }, print) end)
      sim_it("c", function() error { code = "E" } end)
      sim_it("passes", { strict = false }, function(world)
        local holds = true
        world:always("checked", function() return holds end)
        world:when({ node = "later", kind = "crash" }, error)
        world:when({ node = "ann", kind = "failed" }, error)
        world:node("later", function() end)
        require("lunode.sim.history").new({ world = world }):invoke("ann", "read")
        world:run(1)
        holds = false
      end)]]
    kit.has('x_spec.lua: always "late" is violated', out)
    kit.has("no node was ever named nosuch", out)
    kit.has('{code = "E"}', out)
    kit.has("1 passed, 3 failed", out)
  end)

  it("drops faults while the same property fails, whatever its reason says", function()
    for _, property in ipairs { "always", "eventually" } do
      kit.has("none of which is needed", report(([[sim_it("a", function(world)
        world:node("a", function() require("lunode.loop").timer(1000, print) end)
        world:swarm { kinds = { "kill" } }
        world:run(30)
        world:%s("x", function() return false, ("life "):rep(world:get("a").boot) end)
      end)]]):format(property)))
    end
  end)

  it("shows what happened before the members fell idle", function()
    tmp.write(kit.dir .. "/m.lua", [[return require("lunode.node").define { name = "m", start = function(self)
      self.peers:listen { on_connect = function(id) self.peers:write(id, { type = "greeting" }) end, on_read = type }
    end }]])
    local out = report [[sim_it("a", { seeds = 1 }, function(world)
      world:cluster("m.lua", 2)
      world:run(30)
      error "end"
    end)]]
    kit.has("greeting", out)
    assert.not_matches("pong", out)
  end)

  it("shows the fields of messages", function()
    local out = report [[sim_it("a", function(world)
      world:node("voter", function()
        require("lunode.rpc").serve("0.0.0.0:7000", { vote = function() return { ok = true, ballot = { 8, "b" } } end })
      end)
      world:node("candidate", function()
        require("lunode.rpc").peer("voter:7000"):call("vote", { { term = 47, last = 3 } }, { callback = print })
        require("lunode.udp").bind("0.0.0.0", 0, {}):send(require("lunode.msgpack").encode { beat = 5 }, "127.1.0.1", 9)
      end)
      world:run(1)
      error "end"
    end)]]
    kit.has("vote {last=3, term=47}", out)
    kit.has('= {ballot={8, "b"}, ok=true}', out)
    kit.has("{beat=5}", out)
  end)
end)

describe("a simulated service", function()
  it("has its calls and its leader in the short report, and none of the members' own messages", function()
    tmp.write(kit.dir .. "/s.lua", [[return require("lunode.service").define { name = "s", write = { go = type } }]])
    local out = report [[sim_it("a", { seeds = 1 }, function(world)
      local addresses = require("lunode.service").simulate(world, "s.lua")
      world:node("client", function()
        require("lunode.task").spawn(function() require("lunode.service").connect(addresses):go "far" end)
      end)
      world:run(5)
      error "end"
    end)]]
    assert.matches('role=leader.*go "far"  %(reply', out)
    assert.not_matches("heartbeat", out)
    assert.not_matches("role=follower", out)
  end)

  local function run(definition)
    tmp.write(kit.dir .. "/s.lua", ('return require("lunode.service").define { name = "s", %s }'):format(definition))
    return kit.run [[sim_it("runs", { seeds = 1 }, function(world)
      local addresses = require("lunode.service").simulate(world, "s.lua", 1)
      world:node("client", function()
        require("lunode.task").spawn(function() assert.is_nil(require("lunode.service").connect(addresses):go()) end)
      end)
      world:run(3)
    end)]]
  end
  local PLACES = {
    call = 'write = { go = function(ctx) ctx:after(0.1, "later") end, later = %s }',
    done = 'effects = { e = type }, write = { go = function(ctx) ctx:effect("e", {}, { done = "d" }) end, d = %s }',
    effect = 'write = { go = function(ctx) ctx:effect("e", {}) end }, effects = { e = %s }',
    serve = "write = { go = function() end }, serve = %s",
  }

  for _, place in ipairs { "call", "done", "effect", "serve" } do
    it("fails the spec with a Lua error in: " .. place, function()
      local code, out = run(PLACES[place]:format "function() local t = {} t.stoer:put() end")
      assert.equal(1, code, out)
      assert.matches("FAILED[^\n]*\n[^\n]*s%.lua:1: attempt to index[^\n]*stoer", out)
    end)

    it("passes with a failure on purpose in: " .. place, function()
      local raises = (place == "call" or place == "done") and '{ code = "ENO" }' or '"the provider is down"'
      local code, out = run(PLACES[place]:format(("function() error(%s) end"):format(raises)))
      assert.equal(0, code, out)
    end)
  end
end)

describe("luassert", function()
  it("shows both values of a node's assertion with all their bytes, and compares no traceback", function()
    local out = report [[sim_it("a", function(world)
      world:node("a", function()
        require("lunode.task").spawn(function() assert.equal("\0wanted", "\0received") end)
      end)
      world:run(1)
    end)]]
    assert.matches("\\x00received.*\\x00wanted", out)
    assert.not_matches("%- expected", kit.whole(out))
  end)

  it("works inside a node that is a function, and fails the same way each time", function()
    local out = report [[sim_it("a", function(world)
      world:node("a", function()
        counter = assert(1)
        assert.equal(1, _G.counter)
        assert.equal(print, select(2, pcall(assert, false, print)))
        require("lunode.task").spawn(function() assert.are.same({ 1 }, { 2 }) end)
      end)
      world:run(1)
    end)]]
    kit.has("x_spec.lua:6: Expected objects to be the same", out)
    kit.has("to see it again", out)
  end)
end)
