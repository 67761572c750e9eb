-- `lunode test` from outside: what passes, what fails and with which words, and what must never pass.

local kit = require "spec.test.kit"
local lunode = require "spec.support.lunode"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local fails, has, passes, run = kit.fails, kit.has, kit.passes, kit.run

kit.prepare()

describe("a run of specs", function()
  it("passes, with its counts in the last line", function()
    passes('it("a", function() end) it("b", function() end)', "2 passed, 0 failed\n")
    passes('it("a", function() end) it("b", function() pending "later" end)', "1 passed, 0 failed, 1 skipped\n")
  end)

  it("that a spec starts takes its ports from that spec's share", function()
    local file = tmp.dir() .. "/x_spec.lua"
    tmp.write(file, 'it("a", function() assert.equal("5/8", os.getenv "LUNODE_TEST_SLOT") end)')
    local code, out = lunode.run { "test", "--jobs", "2", file, env = { LUNODE_TEST_SLOT = "3/4" } }
    assert.equal(0, code, out)
  end)

  it("fails where a test fails or raises, and says where and what", function()
    local specs = 'it("a", function() assert.equal(1, 2) end)\nit("b", function() error("x") end)'
    fails(specs, "FAILED spec/x_spec.lua: a\n    spec/x_spec.lua:1: Expected", "0 passed, 2 failed\n")
    fails(specs, "FAILED spec/x_spec.lua: b\n    spec/x_spec.lua:2: x\n    stack traceback:", "0 passed, 2 failed\n")
    fails('it("a", function() error({}) end)', "FAILED spec/x_spec.lua: a", "0 passed, 1 failed\n")
    fails('it("a", function() error(nil) end)', "FAILED spec/x_spec.lua: a", "0 passed, 1 failed\n")
  end)

  it("shows line by line how long values differ", function()
    fails(
      'it("a", function() assert.equal("1\\n2\\n3\\n4\\n", "1\\n2\\n5\\n4\\n") end)',
      "\n    - 3\n    + 5\n",
      "0 passed, 1 failed"
    )
  end)

  it("fails where a file is no Lua, raises, or cannot be read", function()
    fails('it("a", functio', "spec/x_spec.lua:1: ", "0 passed, 1 failed\n")
    fails('it("a", function() end) error "in the file"', "in the file", "0 passed, 1 failed\n")
    fails(
      'describe("d", function() it("a", function() end) error "in the block" end)',
      "in the block",
      "0 passed, 1 failed\n"
    )
  end)

  it("fails where what surrounds a test fails", function()
    fails(
      'before_each(function() error "early" end) it("a", function() end)',
      "in before_each: ",
      "0 passed, 1 failed\n"
    )
    fails('after_each(function() error "late" end) it("a", function() end)', "in after_each: ", "0 passed, 1 failed\n")
    fails(
      'describe("d", function() setup(function() error "first" end) it("a", function() end) end)',
      "first",
      "0 passed, 1 failed\n"
    )
    fails('teardown(function() error "last" end) it("a", function() end)', "last", "1 passed, 1 failed\n")
    fails('it("a", function() finally(function() error "fin" end) end)', "fin", "0 passed, 1 failed\n")
  end)

  it("fails where there is nothing to run", function()
    local function refuses(text, words)
      local code, out = run({}, words)
      assert.equal(1, code, out)
      has(text, out)
    end
    refuses("spec: there is no *_spec.lua in this directory", {})
    refuses("nope: there is no such file or directory", { "nope" })
    refuses("spec/nope_spec.lua: there is no such file or directory", { "spec/nope_spec.lua" })
    fails("", "these files contain no tests", "0 passed, 0 failed\n")
    fails('it("a", function() end)', 'no test has "zzz" in its name', "0 passed, 0 failed\n", { "--filter", "zzz" })
  end)

  it("adds up repeated filters and tags, as busted does", function()
    local spec = 'for _, name in ipairs { "a #x", "b #y", "c" } do it(name, function() end) end'
    kit.passes(spec, "2 passed", { "--filter", "a", "--filter", "b" })
    kit.passes(spec, "2 passed", { "--tags", "x", "--tags", "y" })
    kit.passes(spec, "1 passed", { "--exclude-tags", "x", "--exclude-tags", "y" })
    fails(spec, 'no test has "d" or "e" in its name', "0 passed, 0 failed\n", { "--filter", "d", "--filter", "e" })
  end)

  it("fails where a spec ends its process, whatever the exit code, and runs the other files", function()
    local others = 'it("c", function() end)'
    for _, how in ipairs { "os.exit(0)", "os.exit(0, true)", "os.exit(7)", 'os.execute("kill -KILL $PPID")' } do
      local specs = { a = ('it("ends", function() %s end) it("b", function() end)'):format(how), z = others }
      fails(specs, 'in it of "ends"', "1 passed, 1 failed\n")
    end
    fails('os.exit(0)', "outside of any test", "0 passed, 1 failed\n")
    fails('it("a", function() end) teardown(function() os.exit(0) end)', "the process ended", "1 passed, 1 failed\n")
    fails(
      'it("a", function() setmetatable({}, { __gc = function() os.exit(3) end }) keep = 1 end)',
      "the process ended",
      "1 passed, 1 failed\n"
    )
  end)

  it("fails where a callback raises", function()
    local text = [[
      it("a", function()
        require("lunode.loop").defer(function() error("lost") end)
        require("lunode.test").turns(2)
      end)
    ]]
    fails(text, "an error in a callback:\n    spec/x_spec.lua:2: lost", "0 passed, 1 failed\n")
    fails(
      'it("a", function() require("lunode.loop").defer(function() error("lost") end) end)',
      "lost",
      "0 passed, 1 failed\n"
    )
  end)

  it("fails where a callback is not called as often as it should be", function()
    fails(
      [[
        it("a", function() expect(function() end) end)
        it("b", function() pcall(expect(nil, 0)) end)
        it("c", function() expect(function() end)() end)
      ]],
      "x_spec.lua:1 was expected to be called 1 times, but was called 0 times",
      "1 passed, 2 failed\n"
    )
  end)

  it("fails where a test leaves something active, and says what and where it was made", function()
    local specs = [[
        local loop = require "lunode.loop"
        it("timers", function()
          for _ = 1, 2 do loop.timer(1000, function() end) end
        end)
        it("server", function() require("lunode.tcp_server").listen("127.0.0.1", 0, {
          on_read = function() end })
        end)
        it("hook", function() loop.before_sleep(function() end) end)
        it("signal", function() loop.signal("USR2", function() end) end)
        it("closes what it opens", function() loop.timer(1000, print):close() end)
      ]]
    local code, out = run(specs)
    assert.equal(1, code)
    has("\n1 passed, 4 failed\n", out)
    has("2 × timer, created at spec/x_spec.lua:3", out)
    has("1 × server, created at spec/x_spec.lua:5", out)
    has("1 × hook, created at spec/x_spec.lua:8", out)
    has("1 × signal, created at spec/x_spec.lua:9", out)
  end)

  it("stops with 130 at Ctrl-C, also between two files", function()
    local specs = { z = 'it("waits", function() require("lunode.task").sleep(1000) end)' }
    for i = 1, 5 do
      specs["a" .. i] = 'it("a", function() end)'
    end
    kit.write(specs)
    local runner = lunode.start { "test", "--timeout", "1000", cwd = kit.dir, env = kit.env() }
    local SIGINT_BIT = 2
    repeat -- without a pause, because system(3) would ignore the signal only for a moment
      assert(runner:is_alive(), runner:stderr())
      local ignored = tmp.read(("/proc/%d/status"):format(runner.pid)):match "SigIgn:%s*(%x+)"
    until tonumber(ignored, 16) & SIGINT_BIT ~= 0 or runner:stdout():find "a3_spec"
    runner:kill "INT"
    assert.equal(130, runner:wait())
  end)

  it("lets lunode.socket be installed again after busted has unloaded it", function()
    kit.passes([[for _ = 1, 2 do insulate("a", function()
      require("lunode.socket").install()
      it("waits", function() coroutine.wrap(require("lunode.task").sleep)(0) end)
    end) end]], "2 passed")
  end)

  it("names the user's line of a handle that one of lunode's modules has opened", function()
    local _, out = kit.run [[it("leaks", function()
      assert(require("lunode.task").listen("127.0.0.1", 0, {}, print))
      assert(require("lunode.rpc").serve("127.0.0.1:0", {}))
      assert(require("lunode.http").listen("127.0.0.1:0", { ["GET /"] = print }))
    end)]]
    for line = 2, 4 do
      kit.has("server, created at spec/x_spec.lua:" .. line, out)
    end
  end)

  it("blames no test for what another one has left, though that makes itself anew", function()
    fails([[
      local rpc, task = require "lunode.rpc", require "lunode.task"
      it("leaks", function()
        local server = assert(rpc.serve("127.0.0.1:0", { f = function() return 1 end }))
        assert.equal(1, rpc.peer(server:address()):call "f")
      end)
      it("is innocent", function() task.sleep(0.3) end)
    ]], "FAILED spec/x_spec.lua: leaks\n    the test left this active", "1 passed, 1 failed\n")
  end)

  it("fails where a file leaves something active", function()
    fails(
      'require("lunode.loop").timer(1000, function() end) it("a", function() end)',
      "the file left this active (close it, or pass a function that does to test.cleanup ",
      "1 passed, 1 failed\n"
    )
  end)

  it("takes its processes and directories along", function()
    local out = passes(
      [[
        local process = require "lunode.test.process"
        it("a", function()
          local p = process.start { "sh", "-c", "sleep 1000 & echo $!; sleep 1001" }
          local child = require("lunode.test").till(function() return p:stdout():match("%d+") end)
          print("PIDS", p.pid, child, p.dir)
        end)
      ]],
      "1 passed, 0 failed\n"
    )
    local pid, child, left = out:match "PIDS%s+(%d+)%s+(%d+)%s+(%S+)"
    assert.is_nil(tmp.read("/proc/" .. pid .. "/stat"))
    -- The orphan is dead, though nobody may have collected it yet.
    local state = (tmp.read("/proc/" .. child .. "/stat") or ""):match "%) (%a)" or "gone"
    assert.is_truthy(state == "gone" or state == "Z", state)
    assert.is_nil(os.rename(left, left))
  end)

  it("takes the processes of a spec along even when it is killed itself", function()
    tmp.write(
      kit.dir .. "/spec/x_spec.lua",
      [[
        it("a", function()
          local test = require "lunode.test"
          local p = test.process.start { "sleep", "1000" }
          -- Until then, setpriv may not have asked for the signal that the death of its parent sends.
          test.till(function() return require("lunode.test.tmp").read("/proc/" .. p.pid .. "/comm") == "sleep\n" end)
          print("PID " .. p.pid .. ".")
          test.till(function() end, 1000)
        end)
      ]]
    )
    local env = kit.env()
    env.TMPDIR = kit.dir
    local runner = lunode.start { "test", cwd = kit.dir, env = env }
    local pid = wait.till(function()
      return runner:stdout():match "PID (%d+)%."
    end)
    assert.is_truthy(tmp.read("/proc/" .. pid .. "/stat"))
    os.execute("kill -KILL " .. runner.pid)
    runner:wait()
    wait.till(function()
      local state = (tmp.read("/proc/" .. pid .. "/stat") or ""):match "%) (%a)"
      return state == nil or state == "Z"
    end, 10, "the end of its child")
  end)

  it("takes the directories of a spec along even when that was killed", function()
    local specs = [[
      it("a", function() print("DIR " .. require("lunode.test").dir() .. ".") os.execute("kill -KILL $PPID") end)
    ]]
    local _, out = run(specs)
    local left = assert(out:match "DIR (/.-/lunode%-spec%.%w+)%.\n")
    assert.is_nil(os.rename(left, left))
  end)

  it("ends when it is interrupted, with what is known so far", function()
    tmp.write(kit.dir .. "/spec/a_spec.lua", 'it("a", function() end)')
    tmp.write(kit.dir .. "/spec/b_spec.lua", 'it("b", function() print "here"; require("lunode.task").sleep(1000) end)')
    local runner = lunode.start { "test", cwd = kit.dir, env = { LUNODE_TEST_TIMES = kit.dir .. "/times" } }
    wait.till(function()
      return runner:stdout():find("here", 1, true)
    end)
    runner:kill "INT"
    assert.equal(130, runner:wait())
    has("\n1 passed, 0 failed\n", runner:stdout())
    has("interrupted", runner:stderr())
  end)

  for _, wait_for in ipairs { 'require("lunode.task").sleep(600)', 'os.execute "sleep 600"' } do
    local cleans_up = wait_for:find "task" -- a process that blocks is killed
    it("ends a test's programs when it is interrupted in " .. wait_for, function()
      kit.write([[it("starts", function()
        local test = require "lunode.test"
        test.cleanup(function() io.open("cleaned", "w"):close() end)
        require("lunode.process").start { "sh", "-c", "setsid sh -c 'echo $$ >pid; exec sleep 600' & wait" }
        test.till(function() return io.open "pid" end)
        print "started" ]] .. wait_for .. ' end) it("is next", function() io.open("next", "w"):close() end)')
      local runner = lunode.start { "test", "--timeout", "1000", cwd = kit.dir, env = kit.env() }
      local pid = wait.till(function()
        return runner:stdout():find "started" and tmp.read(kit.dir .. "/pid"):match "%d+"
      end, 60)
      runner:kill "INT"
      assert.equal(130, runner:wait())
      wait.till(function() return (tmp.read("/proc/" .. pid .. "/cmdline") or "") == "" end)
      assert.same({ cleans_up and "" or nil }, { tmp.read(kit.dir .. "/cleaned"), tmp.read(kit.dir .. "/next") })
    end)
  end

  it("checks the real nodes of describe_both, and gives each its own directory", function()
    tmp.write(kit.dir .. "/node.lua", [[io.stderr:write "E\n" assert(io.open("made", "w"))
      if ... then require("lunode.loop").timer(0, function() error "in a timer" end) end print "ready"]])
    local code, out = run([[describe_both("a", function(world)
      local function start(...)
        local node = world:node("n", "node.lua", { ... })
        world:till(function() return node:output():find "ready" end)
        return node
      end
      it("raises", function() start "yes" world:till(function() end, 1000) end)
      it("is missing", function() world:node("n", "missing.lua") end)
      it("restarts", function()
        local node = start()
        world:restart(node)
        world:till(function() return node:output():find "ready.ready" end)
        error(node:output("stderr"):gsub("\n", "") .. "!", 0)
      end)
    end)]], { "--filter", "real" })
    assert.equal(1, code, out)
    assert.matches("node n: %S*node.lua:2: in a timer.*missing.lua.*EE!.*the end of the log of n:%s+E\n.*3 failed", out)
    assert.is_nil(tmp.read(kit.dir .. "/made"))
  end)

  it("fails a plain test whose history checks nothing", function()
    local text = [[local h before_each(function() h = require("lunode.sim.history").new() end)
      it("is empty", function() h:unknown(h:invoke(1, "read", "x")) assert(h:check "register") end)
      it("is violated", function() h:ok(h:invoke(1, "read", "x"), 5) h:check "register" end)
      it("is undecided", function()
        for _, op in ipairs { h:invoke(1, "write", "x", 1), h:invoke(2, "write", "x", 2) } do h:ok(op) end
        h:ok(h:invoke(1, "read", "x"), 1)
        assert.equal("EUNDECIDED", (select(3, h:check("register", { steps = 1 }))))
      end)
      it("is unchecked", function() h:ok(h:invoke(1, "read", "x"), 5) end)
      it("is examined", function() h:ok(h:invoke(1, "read", "x"), 5) assert.equal(5, h.operations[1].result) end)
      it("is edited", function()
        h:ok(h:invoke(1, "read", "x"))
        h.operations = { h.operations[1] }
        assert(h:check "register")
      end)
      it("is checked", function() h:ok(h:invoke(1, "read", "x")) assert(h:check "register") end)]]
    local out = kit.fails(text, "1 of 1 histories were empty", "5 passed, 2 failed")
    assert.matches("did not fail the test.*never checked", out)
  end)

  it("lets a real node of describe_both read the project's files, without its stores", function()
    for _, name in ipairs { "lib", "data", "data/old" } do
      assert(require("lunode.util.fs").make_directories(kit.dir .. "/" .. name))
    end
    for _, name in ipairs { "lib/m.lua", "data/seed.lua", "data/old/FORMAT" } do
      tmp.write(kit.dir .. "/" .. name, "return 1")
    end
    local beside = tmp.write(tmp.dir() .. "/m.lua", ""):match "[^/]*/m.lua$"
    tmp.write(kit.dir .. "/node.lua", [[package.path = "lib/?.lua;" .. package.path assert(io.open("data/made", "w"))
      dofile "../]] .. beside .. [["
      print(arg[0], require "m", dofile "data/seed.lua", (io.open "data/old/FORMAT"))]])
    kit.passes([[describe_both("a", function(world) it("reads", function()
      local node = world:node("n", "node.lua")
      assert.equal("node.lua\t1\t1\tnil", world:till(function() return node:output():match "(.*)\n" end))
    end) end)]], "1 passed", { "--filter", "real" })
    assert.same({ "return 1" }, { tmp.read(kit.dir .. "/lib/m.lua"), tmp.read(kit.dir .. "/data/made") })
  end)

  it("lets a real node of describe_both read a file that the spec has written before its restart", function()
    tmp.write(kit.dir .. "/node.lua", [[
      local had_file = os.remove "once" -- before the output, at which the spec restarts this node
      print(io.open "config.lua" ~= nil and not had_file)]])
    tmp.write(kit.dir .. "/once", "") -- which the first life removes
    kit.passes([[describe_both("a", function(world) it("reads", function()
      local node = world:node("n", "node.lua")
      world:till(function() return node:output() == "false\n" end)
      assert(io.open("config.lua", "w")):close()
      world:restart(node)
      assert.equal("true", world:till(function() return node:output():match "\n(.+)\n" end))
    end) end)]], "1 passed", { "--filter", "real" })
  end)

  it("leaves a project its own global real_it, and a program the inherited variables", function()
    tmp.write(kit.dir .. "/helper.lua", "function real_it() return 1 end")
    kit.passes([[require "helper" it("a", function()
      assert.equal(1, real_it())
      require("lunode.posix").setenv("a.b", "1")
      assert.equal(0, (require("lunode.test").process.run { "printenv", "a.b" }))
    end)]], "1 passed")
  end)
end)

describe("the command line of a run", function()
  local function refuses(text, words)
    local code, out = run('it("a", function() end)', words)
    assert.equal(2, code, out)
    has(text, out)
  end

  it("refuses what it does not know, and says what it accepts", function()
    refuses("unknown option --filtre; did you mean --filter?", { "--filtre", "x" })
    refuses("unknown option -x", { "-x" })
    refuses('--jobs: "0" is not acceptable; give an integer', { "--jobs", "0" })
    refuses("--jobs: a value is required", { "--jobs" })
    refuses("--tap takes no value", { "--tap=1" })
    refuses('--filter: "(" is not acceptable; give a Lua pattern', { "--filter", "(" })
    refuses('--keep: "1,x" is not acceptable', { "--keep", "1,x" })
    refuses("give only one of them", { "--seed", "1", "--seeds", "2" })
  end)

  it("selects tests by their full names", function()
    local specs = 'describe("d", function() it("one", function() end) it("two", function() error() end) end)'
    passes(specs, "1 passed, 0 failed\n", { "--filter", "d one" })
    passes(specs, "1 passed, 0 failed\n", { "--filter=^d o.e$", "spec/x_spec.lua", "spec" })
  end)

  it("names busted's package where it is missing", function()
    tmp.write(kit.dir .. "/spec/x_spec.lua", "")
    local code, _, err = lunode.run { "test", cwd = kit.dir, env = { LUA_PATH_5_4 = "/nowhere/?.lua" } }
    assert.equal(1, code)
    has("apt-get install lua-busted", err)
  end)
end)

describe("several files at a time", function()
  it("are told in the order of their names, each once, whatever the order they end in", function()
    local specs = {}
    for i, name in ipairs { "a", "b", "c", "d" } do
      specs[name] = ('it("%s", function() require("lunode.task").sleep(%g) end)'):format(name, 0.4 - i / 10)
    end
    local out = passes(specs, "4 passed, 0 failed\n", { "--jobs", "3" })
    local order = {}
    for name in out:gmatch "spec/(%l)_spec.lua +1 passed" do
      order[#order + 1] = name
    end
    assert.same({ "a", "b", "c", "d" }, order)
  end)

  it("begin with the longest, as it was the last time", function()
    local specs = {
      a = 'it("a", function() print "began a" end)',
      b = 'it("b", function() print "began b"; require("lunode.task").sleep(0.3) end)',
    }
    run(specs, { "--jobs", "2" })
    has("/spec/b_spec.lua\n", tmp.read(kit.dir .. "/times"))
    -- One after the other, but ordered as for two: jobs are more than one, files are three, b comes first.
    specs.c = 'it("c", function() end)'
    local begun = {}
    for name in select(2, run(specs, { "--jobs", "2" })):gmatch "began (%l)" do
      begun[#begun + 1] = name
    end
    table.sort(begun)
    assert.same({ "a", "b" }, begun)
  end)

  it("each have their own globals, modules and loop", function()
    local text = [[
      it("a", function()
        assert.is_nil(shared)
        shared = 1
        assert.is_nil(package.loaded["x"])
        package.loaded["x"] = true
      end)
    ]]
    passes({ a = text, b = text }, "2 passed, 0 failed\n", { "--jobs", "2" })
  end)

  it("are given ports from ranges of their own", function()
    local function text(name)
      return ([[
        it("draws", function()
          for _ = 1, 10 do print("%s drew " .. require("lunode.test.ports").free()) end
        end)
      ]]):format(name)
    end
    local out = passes({ a = text "a", b = text "b" }, "2 passed, 0 failed\n", { "--jobs", "2" })
    local drawn = { a = {}, b = {} }
    for name, port in out:gmatch "(%l) drew (%d+)" do
      table.insert(drawn[name], tonumber(port))
    end
    assert.same({ 10, 10 }, { #drawn.a, #drawn.b })
    assert.is_true(math.max(table.unpack(drawn.a)) < math.min(table.unpack(drawn.b))
      or math.max(table.unpack(drawn.b)) < math.min(table.unpack(drawn.a)))
  end)
end)

describe("a random order", function()
  it("is told, and can be had again", function()
    local lines = {}
    for i = 1, 20 do
      lines[i] = ('it("t%d", function() print "ran t%d" end)'):format(i, i)
    end
    local text = table.concat(lines, "\n")
    local function order(words)
      local out = passes(text, "20 passed, 0 failed\n", words)
      local ran = {}
      for name in out:gmatch "ran (t%d+)" do
        ran[#ran + 1] = name
      end
      return table.concat(ran, " "), out
    end
    local first, out = order { "--shuffle" }
    local seed = out:match "%-%-shuffle=(%d+) repeats this order"
    assert.equal(first, (order { "--shuffle=" .. seed }))
    assert.not_equal(first, (order {}))
  end)
end)
