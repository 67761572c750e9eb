-- The prompts on a simulated world: `lunode test --repl` and `lunode repl --sim`.

local lunode = require "spec.support.lunode"
local terminal = require "spec.support.terminal"
local tmp = require "lunode.test.tmp"

-- Counts the lines that it gets, and forgets the count when it restarts.
local SERVER = [[
local loop, task = require "lunode.loop", require "lunode.task"
local db, count, luck = assert(require("lunode.store").open "data"), 0, 0
assert(require("lunode.tcp_server").listen("0.0.0.0", 7000, {
  decoder = "line",
  on_message = function(_, line)
    count, luck = count + 1, loop.random(1, 1000000)
    db:put("last", line)
    return ("%d %d"):format(count, luck)
  end,
}))
task.spawn(function() task.sleep(1000) end)
]]

local SPEC = [[
local function start(world)
  local h = require("lunode.sim.history").new { world = world }
  world:node("server", "server.lua")
  world:node("client", function()
    local task = require "lunode.task"
    task.spawn(function()
      for i = 1, 40 do
        task.sleep(0.1)
        local stream <close> = task.connect("server", 7000, { connect_timeout = 0.1 })
        h:attempt("client", "add", "x", { 1 }, function()
          local line = stream and stream:write("line " .. i .. "\n")
            and task.with_timeout(0.1, stream.read_line, stream)
          return line and math.tointeger(line:match "%d+"), not line and "no answer" or nil
        end)
      end
    end)
  end)
  return h
end

sim_it("passes #calm", { strict = false }, function(world)
  start(world)
  world:run(5)
end)

sim_it("keeps its count", function(world)
  local h = start(world)
  world:swarm { duration = 4, kinds = { "kill" }, nodes = { "server" }, intensity = 3 }
  world:run(10)
  print("hash " .. world:trace_hash())
  assert(h:check "counter")
end)

sim_it("stays small", function(world)
  start(world)
  world:always("it is early", function() return world.now < 2 end)
  world:run(5)
end)
]]

local dir

before_each(function()
  dir = tmp.dir()
  tmp.write(dir .. "/server.lua", SERVER)
  tmp.write(dir .. "/x_spec.lua", SPEC)
end)

local function run(words, lines)
  words.cwd, words.stdin, words.env = dir, lines, { LUNODE_TEST_TIMES = dir .. "/times" }
  local code, out, err = lunode.run(words)
  return out, err, code
end

local function debug_test(filter, lines)
  return run({ "test", "--seed", "1", "--filter", filter, "--repl" }, lines)
end

-- Evaluates lines that must all succeed, and returns what they printed after "=".
local function results(filter, lines)
  local out, err, code = debug_test(filter, lines)
  assert.same({ 0, "" }, { code, err }, out)
  local list = {}
  for line in out:gmatch "%f[^\n]=\t([^\n]*)" do
    list[#list + 1] = line:gsub("\t", " ")
  end
  return list, out
end

describe("lunode test --repl", function()
  it("is the last line of a failure's report, and stops where the wrong response arrives", function()
    local report = run { "test", "--filter", "keeps" }
    local command = assert(report:match "to open it at the prompt:\n +lunode ([^\n]* %-%-repl)\n", report)
    local out, err, code = run({ "-c", lunode.bin .. " " .. command, wrapper = { "sh", "-c", 'exec sh -c "$2"' } },
      'print("=", server.count, world.now < 5)')
    assert.same({ 0, "" }, { code, err })
    assert.matches("not linearizable", out)
    assert.matches('client +<%- server [^\n]* "1 %d+\\n"\n.*event %d+ at [%d.]+ s\n=\t1\ttrue\n$', out)
  end)

  it("finds the first failing test in all files, and opens one that passes only if none fails", function()
    tmp.write(dir .. "/a_spec.lua", 'it("is no simulation", error) sim_it("is empty", function() end)')
    assert.matches("\nkeeps its count, seed 1\n", (run { "test", "--seed", "1", "--repl" }))
    assert.matches("^passes #calm, seed 1: the test passes\n.*event 1 at 0.0", (debug_test "calm"))
    assert.same({ "", "lunode: --repl needs a sim_it test, and none was selected\n", 1 }, { debug_test "no sim" })
    assert.matches("%-%-repl needs %-%-seed", (select(2, run { "test", "--repl" })))
  end)

  it("stops at the event that violates an invariant, and cannot branch after the end", function()
    local out, err = debug_test("small", 'heal()\nback(2)\nprint("=", world.now < 2)')
    assert.matches('event %d+ at 2.%d+ s: the run has failed\n[^\n]*always "it is early" is violated', out)
    assert.matches("\n=\ttrue\n$", out)
    assert.equal("the run has ended; go back first\n", err)
  end)

  it("moves by event, time and condition, and comes back to the same state", function()
    local list = results("calm", [[
      function state() print("=", server.count, server.luck, world.steps, world:trace_hash()) end
      run "server.count == 7" state()
      step(25) state()
      back(25) state()
      run(2) run(-1) print("=", math.abs(server.count - 17) <= 1)
      go(0.35) print("=", server.count)
      run(function() return server.count == 7 end) state()
    ]])
    assert.matches("^7 ", list[1])
    assert.not_equal(list[1], list[2])
    assert.same({ list[1], "true", "3", list[1] }, { list[3], list[4], list[5], list[6] })
  end)

  it("never lets looking change the run", function()
    local hash = assert(run { "test", "--seed", "1", "--filter", "keeps" }:match "hash (%x+)")
    local out, err = debug_test("keeps", [[
      go(0.3) enter "server"
      rows() tasks() connections() messages() nodes() faults() trace() changed "count"
      step(3) loop.random(1, 10) db:put("last", "changed") db:flush() step(3)
      loop.timer(0, function() error "a timer of the prompt" end) run(0.1)
      for _, handle in ipairs(loop.handles()) do handle:close() end step()
      world:crash "server"
      print("=", server.count > 0)
      run() print("=", world:trace_hash())
    ]])
    assert.matches("^note: that changed the world, and was undone[^\n]*\n$", err)
    assert.matches("\n=\ttrue\n.*\n=\t" .. hash .. "\n$", out)
    for other in out:gmatch "hash (%x+)" do
      assert.equal(hash, other)
    end
  end)

  it("refuses an expression that changes the run, and a replay that differs", function()
    local _, err = debug_test("calm", 'run "server.loop.random(1, 2) and server.count == 5"')
    assert.matches("^the expression changes the run", err)
    _, err = debug_test("calm", 'run(1) changed "heal()"')
    assert.matches("^an expression that is evaluated after each event cannot move the run", err)
    _, err = debug_test("calm", ([[
      run(1) f = io.open("server.lua", "a") f:write "print 'edited'" f:close()
      back()
      reset()
    ]]))
    assert.matches("^the replay differs at event %d+: a script has been edited[^\n]*\n$", err)
  end)

  it("shows a node's rows, tasks and messages, and when an expression last changed", function()
    local list, out = results("calm", [[
      run "#messages() > 0 and server.count == 3 and messages()[1].data == 'line 4\\n'"
      messages()
      enter "server"
      rows()
      tasks()
      run(1) changed "count // 5" print("=", count) back() print("=", count)
      changed "db:get 'last'" changed "db:get 'last'"
      changed "type(db)"
    ]])
    assert.matches('\nSENT +STATE +FROM +MESSAGE\n0%.4%d+ +sent +client +%-> server [^\n]*"line 4\\n"\n', out)
    assert.matches('\nKEY +VALUE\n"last" +"line 3"\n', out)
    assert.matches("\ntask 1: waiting for task.sleep%(1000%)\n +server.lua:11\n", out)
    assert.same({ "10", "9" }, list)
    assert.matches('before: 1\nafter:  2\n', out)
    assert.matches('before: "line 8"\nafter:  "line 9"\n.*before: "line 7"\nafter:  "line 8"', out)
    assert.matches('it has been "userdata" since it first had a value\n$', out)
  end)

  it("branches by an injected or a dropped fault, keeps the branch in replays, and returns from it", function()
    local list, out = results("calm", [[
      go(1.05) partition { isolate = "server", duration = 2 }
      run() print("=", server.count < 30)
      go(0.5) run() print("=", server.count < 30)
      reset() run() print("=", server.count)
      go(1.05) t = tcp("server", { decoder = "line" }) t:send "mine" print("=", tonumber(t:read():match "%d+") > 10)
    ]])
    assert.same({ "true", "true", "40", "true" }, list, out)
    out = select(2, results("keeps", [[
      ids = {} for i, fault in ipairs(faults()) do ids[i] = fault.id end
      drop(table.unpack(ids)) run()
      reset() run()
    ]]))
    assert.matches("the test has passed\n.*the run has failed\n", out)
  end)

  it("stops at a line in both directions, and names the line of a change and the causes of an event", function()
    local list, out = results("calm", [[
      run("server.lua:7", "count == 3") print("=", server.count)
      back "server.lua:7" print("=", server.count)
      run(0.5) changed "server.db:get 'last'"
      why()
      trace "line 4"
    ]])
    assert.same({ "3", "2" }, list, out)
    assert.matches('server at server.lua:7: db:put%("last", line%)\n  line = "line 3"\n.*line = "line 2"', out)
    assert.matches('server at server.lua:7: [^\n]*\nbefore: "line 5"\nafter:  "line 6"', out)
    assert.matches('client  a timer fires.*server  <%- client [^\n]*"line 6\\n"\n +runs server.lua:6%-8\n', out)
    assert.matches("\n2 of 2 matching records\n", out)
  end)

  it("follows recent causes without watching the whole run, and still finds an early one", function()
    tmp.write(dir .. "/x_spec.lua", [[local hooked = debug.gethook
      sim_it("long", function(world)
        world:node("a", function()
          local task = require "lunode.task"
          task.spawn(function()
            print "early"
            task.sleep(5)
            print "late"
          end)
          task.spawn(function() for _ = 1, 3000 do task.sleep(0.001) end end)
        end)
        world:run(1)
        io.write(hooked() and "watched\n" or "")
        world:run(9)
      end)]])
    local out = debug_test("long", "go(2.9) why()")
    assert.matches("a timer fires\n +runs x_spec.lua:10", out)
    assert.not_matches("watched", out)
    assert.matches("watched.*early.*a timer fires.*late", (debug_test("long", "go(5) why()")))
  end)

  it("saves a session as a spec that replays the test's seed", function()
    results("keeps", 'go(0.25)\nserver.count + #h.operations\nsave "saved_spec.lua"')
    assert.matches("assert.same%({ %d }, { server.count", tmp.read(dir .. "/saved_spec.lua"))
    assert.matches("\n1 passed, 0 failed\n", (run { "test", "saved_spec.lua" }))
  end)

  it("explains wrong arguments, and goes on", function()
    local out, err = debug_test("calm", table.concat({
      "step(-1)", 'go "x"', "run(0/0)", 'run "("', 'enter "nobody"', "rows()", "crash()", 'crash "nobody"', "fault()",
      "partition {}", "drop(99)", "server.count = 1", 'run("nothing.here", 0.1)', 'save "x_spec.lua"', "step()",
    }, "\n"))
    local _, lines = err:gsub("\n", "")
    assert.equal(14, lines, err)
    assert.matches("did not become true; it raises: [^\n]*variable 'nothing'", err)
    assert.matches("event %d+ at 0.1%d+ s\n$", out)
  end)

  it("completes variables, shows the entered node and is interrupted on a terminal", function()
    tmp.write(dir .. "/x_spec.lua", [[
      sim_it("is long", function(world)
        world:node("server", "server.lua")
        world:node("busy", function() require("lunode.loop").timer(1e-3, function() end, 1e-3) end)
        world:always("it is not 2 s, at first", function() return package.loaded.FAILED or world.now < 2 end)
        world:run(1e6)
      end)]])
    local t = terminal.start { lunode.bin, "test", "--seed", "1", "--repl", cwd = dir }
    t:wait "sim>"
    t:run 'go(1) enter "server"'
    t:wait "\nserver>"
    t:type "cou\t"
    t:wait "server> count"
    t:key "Enter"
    t:wait "count\n0\n"
    t:run "package.loaded.FAILED = true print 'running' run()"
    t:wait "\nrunning\n"
    t:key "C-c"
    t:wait "interrupted"
    t:run "go(1.5)"
    t:wait " at 1.50"
    t:key "C-d"
    assert.equal(0, t:ended())
  end)
end)

describe("lunode repl --sim", function()
  local SESSION = [[
r = redis "n1"
r:set("k", "v"), r:get "k" -- a comment
r:incr "k"
partition { isolate = "n1" }
other = redis "n2" run(2)
other:set("k", "w")
local value = other:get "k" return value, nil, { 1.5 }
#_
crash "n3" nodes()
heal()
run(-0.5)
save "saved_spec.lua"
]]

  it("runs kv, and saves a spec that asserts the results", function()
    local out, err = run({ "repl", "--sim", "kv" }, SESSION)
    assert.equal("ERR value is not an integer or out of range\n", err)
    assert.matches('\n"OK", "v"\n.*\n"w", nil, { 1.5 }\n1\n.*wrote saved_spec.lua', out)
    assert.matches("\n1 passed, 0 failed\n", (run { "test", "saved_spec.lua" }))
    local saved = tmp.read(dir .. "/saved_spec.lua")
    tmp.write(dir .. "/saved_spec.lua", (saved:gsub('other:set%("k", "w"%)', 'other:set("k", "x")')))
    assert.matches("\n0 passed, 1 failed\n", (run { "test", "saved_spec.lua" }))
  end)

  it("reaches a service by RPC and as a Redis client, and forgets calls that a branch has left behind", function()
    tmp.write(dir .. "/votes.lua", [[
      return require("lunode.service").define { name = "votes", write = { vote = function(ctx)
        ctx.store:put("n", (ctx.store:get "n" or 0) + 1)
        return ctx.store:get "n"
      end } }]])
    local out, err = run({ "repl", "--sim", "votes.lua", "--members", "5", "--format", "json" }, [[
      n = peer "n5"
      #nodes(), n:vote()
      run(1) r = redis "n2"
      r:vote(), r:vote()
      run(-0.5)
      n:vote()
      r:vote()
    ]])
    assert.equal("6\n1\n2\n3\n2\n", out)
    assert.matches("this client does not exist at this event", err)
  end)

  it("finds the line that changed a stored row, although a restart has emptied the cache", function()
    tmp.write(dir .. "/node.lua", [[
      return require("lunode.node").define { name = "a", start = function(self)
        self:serve { put = function(_, value) for i = 1, 100 do self.store:put("k" .. i, value) end end }
      end }]])
    local out, err = run({ "repl", "--sim", "node.lua", "--members", "1" }, [[
      peer("n1"):put(1) crash "n1" heal() run(1) peer("n1"):put(2)
      changed(function() local v for i = 1, 100 do v = n1.self.store:get("k" .. i) end return v end)
    ]])
    assert.equal("", err)
    assert.matches("n1 at node.lua:2: .*before: 1\nafter:  2", out)
  end)

  it("does not blame the last line of `start` for a value that an earlier line has set after a restart", function()
    tmp.write(dir .. "/node.lua", [[
      return require("lunode.node").define { name = "a", start = function(self)
        self.state.started = require("lunode.loop").now()
        self:serve {}
      end }]])
    local out, err = run({ "repl", "--sim", "node.lua", "--members", "1" },
      'crash "n1" restart "n1" run(1) changed "n1.self.state.started"')
    assert.equal("", err)
    assert.matches("after:  %d", out)
    assert.not_matches("at node.lua:[^2]", out)
  end)

  it("says what it cannot see, instead of answering no or blaming another line", function()
    tmp.write(dir .. "/node.lua", [[
      return require("lunode.node").define { name = "a", start = function(self)
        local life = (self.store:get "life" or 0) + 1
        self.store:put("life", life)
        local seen = {}
        self.peers:serve { ping = function() return seen end }
        self:serve { try = function()
          local ok, failure = self.peers:call("n2", "unknown")
          return ok or failure.code
        end }
      end }]])
    local out, err = run({ "repl", "--sim", "node.lua", "--members", "2" }, [[
      crash "n1" restart "n1" run(1) peer("n1"):try()
      back("node.lua:8", "okk == nil")
      back "node.lua:8"
      n1.life
      changed "n1.rows 'life'"
      crash "n2" enter "n2" tasks()
    ]])
    assert.matches("n2 is down at this event", err)
    assert.matches("\n +failure = unknown method", out)
    assert.matches("it raises: .*'okk' is not defined", out .. err)
    assert.matches("'life' is not defined; the prompt sees a local variable only while", out .. err)
    assert.matches("after: .*value = 2", out)
    assert.not_matches("at node.lua:[^38]", out)
  end)

  it("gives the lines that run after a disk write their own time, and saves an error with a zero byte", function()
    tmp.write(dir .. "/node.lua", [[
      return require("lunode.node").define { name = "a", start = function(self)
        local raft = self:replicate { state = {}, apply = function() print "applied" end }
        self:serve { add = function() raft:propose {} return nil, "a\0b" end }
      end }]])
    local out = run({ "repl", "--sim", "node.lua", "--members", "1" }, [[
      run(3)
      assert(peer("n1"):add())
      save "saved_spec.lua"
      back "node.lua:2" why()
    ]])
    assert.matches("n1  continues after a wait[^\n]*\n[^\n]*node.lua:2", out)
    assert.matches("1 passed, 0 failed", (run { "test", "saved_spec.lua" }))
  end)

  it("returns an empty list, with a note, for what a node does not have", function()
    tmp.write(dir .. "/a_spec.lua", [[sim_it("has no store", function(world)
      world:node("a", function() require("lunode.loop").timer(100, print) end)
      world:node("late", function() end) -- it starts at the second event
      world:run(1)
    end)]])
    local out, err, code = debug_test("has no store", [[
      enter "late" return #rows()
      enter "a" return #rows()
      crash "a" return #tasks()
      #connections()
    ]])
    assert.equal(0, code, err)
    assert.equal(4, select(2, out:gsub("%f[^\n]0\n", "")), out)
    assert.matches("no store of late.*no store of a.*a is down.*a is down", out .. err)
  end)

  it("shows the self, the locals and the decoded rows of a custom node", function()
    tmp.write(dir .. "/node.lua", [[
      return require("lunode.node").define { name = "mine", start = function(self)
        local calls, next = 0, 1
        self:serve { put = function(_, key, value) calls = calls + next self.store:put(key, value) end }
      end }]])
    local out, err = run({ "repl", "--sim", "node.lua" }, [[
      peer("n2"):put("k", { 1, 2 }) enter "n2"
      n3.next, self.id, calls, n1.calls
      rows()
      crash "n2"
      calls
      heal() run(1)
      calls, self.store:get "k"
    ]])
    assert.equal("n2 is down at this event\n", err)
    assert.matches('\n1, "n2", 1, 0\nKEY +VALUE\n"k" +{ 1, 2 }\n.*\n0, { 1, 2 }\n$', out)
  end)

  it("takes settings from the environment, shows no internals, and saves errors that have a position", function()
    tmp.write(dir .. "/node.lua", [[
      local node = require "lunode.node"
      return node.define { name = "mine", settings = { key = node.secret }, start = function(self)
        self:serve { refuse = function() return nil, tostring "host:1: not now" end }
      end }]])
    local env = { LUNODE_KEY = "k", LUNODE_TEST_TIMES = dir .. "/times" }
    local _, out, err = lunode.run { "repl", "--sim", "node.lua", cwd = dir, env = env, stdin = [[
      n1.self
      peer("n1"):refuse()
      save "saved_spec.lua"
    ]] }
    assert.matches("^host:1: not now", err)
    assert.matches('peers = lunode.node.peers {},\n  settings = lunode.settings { key = "k" },', out)
    assert.matches("\n1 passed", (select(2, lunode.run { "test", "saved_spec.lua", cwd = dir, env = env })))
    tmp.write(dir .. "/saved_spec.lua", 'sim_it("a", function(world) world:cluster("node.lua", 1, '
      .. '{ settings = { key = "k" } }) world:run(1) end)')
    out = run({ "test", "--seed", "1", "saved_spec.lua", "--repl" }, "step(5)\nn1\n")
    assert.matches("\nnode n1: rows, self\n$", out)
  end)

  it("refuses what it cannot simulate, and saves over no other file", function()
    assert.matches("^lunode: %-%-sim: [^\n]*nothing.lua", (select(2, run { "repl", "--sim", "nothing.lua" })))
    assert.matches("does not return node.define", (select(2, run { "repl", "--sim", "server.lua" })))
    assert.matches("need %-%-sim", (select(2, run { "repl", "--members", "3" })))
    assert.matches("from 1 to 100", (select(2, run { "repl", "--sim", "kv", "--members", "0" })))
    local _, err = run { "repl", "--sim", "kv", "--members", "1", "-e", 'save "x_spec.lua"' }
    assert.matches("x_spec.lua exists, and is not a saved session", err)
    assert.equal(SPEC, tmp.read(dir .. "/x_spec.lua"))
  end)
end)

describe("lunode test --tags", function()
  it("selects and excludes tests by whole tags", function()
    tmp.write(dir .. "/x_spec.lua", [[
      describe("#net", function() it("a", function() end) it("b #slow", function() end) end)
      it("c #network", function() end) it("d #disk-full", function() end)]])
    for expected, words in pairs {
      ["2 passed"] = { "--tags", "net" }, ["3 passed"] = { "--tags", "#net,disk-full" },
      ["1 passed"] = { "--tags", "net", "--exclude-tags", "slow" }, ["4 passed"] = { "--exclude-tags", "disk" },
    } do
      assert.matches("\n" .. expected .. ", 0 failed\n", (run { "test", table.unpack(words) }))
    end
    assert.matches("the tags select no test", (select(2, run { "test", "--tags", "none" })))
  end)
end)
