-- The tools for a live process, through `lunode attach`: one scenario on every kind of node.

local data = require "spec.support.data"
local json = require "lunode.json"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local COMMON = [[
local loop = require "lunode.loop"
local kept, heap, limit = {}, "mine", 5
function tick() end
local function work(item, password)
  local size = #item + #heap
  kept[#kept + 1] = item == "leak" and ("x"):rep(1 << 20) or nil
  return size + limit
end
local function hang(how)
  if how == "lua" then coroutine.wrap(function() while true do pcall(tick) end end)() end
  if how == "c" then ("a"):rep(200):find(("a-"):rep(20) .. "b") end
  if how == "shell" then os.execute "exec >&- 2>&-; until [ -e go ]; do sleep 0.05; done" end
end
for _ = 1, 7 do loop.timer(900, tick, 900) end
local first, second
do local n = 1 function first() return n end end
do local n = 2 function second() return n end end
local function handle(_, item) return hang(item) or work(item, "hunter2") + first() + second() end ]]
  .. "local function share(cents, parts, password) return cents // parts, password end "
  .. 'local function swallow(_, parts) return (pcall(share, 100, tonumber(parts), "hunter2")) and 1 or 0 end\n'

local KINDS = {
  ["custom node"] = { "run", "app.lua", script = [[
    return require("lunode.node").define { name = "app", start = function(self)
      self:serve { work = handle, pay = swallow } end }]] },
  service = { "run", "app.lua", script = [[
    return require("lunode.service").define { name = "app", read = { work = handle, pay = swallow } }]] },
  kv = { "kv", "--load", "app.lua", client = "redis", script = [[
    require("lunode.kv").command("WORK", { arity = 2, run = handle })
    require("lunode.kv").command("PAY", { arity = 2, run = swallow })]] },
  script = { "run", "app.lua", script = [[
    assert(require("lunode.rpc").serve(arg[4], { work = handle, pay = swallow }))
    loop.signal("TERM", loop.stop)
    loop.signal("INT", loop.stop)
    assert(os.execute "mkdir data" and require("lunode.repl").listen "data/console.sock")]] },
}

local function start(kind, env)
  local node = { dir = tmp.dir(), address = "127.0.0.1:" .. ports.free(), http = "127.0.0.1:" .. ports.free() }
  tmp.write(node.dir .. "/app.lua", COMMON .. kind.script)
  local words = { lunode.bin, cwd = node.dir, env = env, table.unpack(kind) }
  table.move({ "--data", "data", "--listen", node.address, "--http", node.http }, 1, 6, #words + 1, words)
  node.process = process.start(words)
  function node.eval(code, ...)
    local _, out, err = lunode.run { "attach", "data", "-e", code, cwd = node.dir, ... }
    return out .. err
  end
  -- Evaluates an expression while a client repeats some calls.
  function node.during(calls, code, ...)
    return node.eval(([[local c = %s "%s"
      local load <close> = task.spawn(function() while true do %s task.sleep(0.005) end end)
      return %s]]):format(kind.client or "peer", node.address, calls, code), ...)
  end
  function node.logs(pattern)
    wait.till_final(function() return node.process:stderr():find(pattern) end, 60, pattern)
  end
  till_seldom(function()
    assert(not node.process:stderr():find "^lunode: ", node.process:stderr())
    return data.exists(node.dir .. "/data/console.sock") and node.eval "1" == "1\n"
  end, 30, "the console")
  return node
end

for name, kind in pairs(KINDS) do
  describe("the prompt of a " .. name, function()
    it("shows variables, timers, memory, calls and the locals at a line", function()
      local node = start(kind)
      assert.equal('5, "mine", <function app.lua:3>\n', node.eval "limit, heap, tick")
      assert.matches("\nkept = {}\nlimit = 5\n", node.eval "vars()")
      assert.matches("the tool is tools.heap", node.eval "heap()")
      assert.matches("several variables 'n', used at app.lua:16, app.lua:17", node.eval 'patch("n", 0)')
      assert.matches("no local 'n' is listed at app.lua:99", node.eval 'patch("n", 0, "app.lua:99")')
      assert.equal("2, 1, 3\n", node.eval 'patch("n", 3, "app.lua:17"), first(), vars("app.lua:17").n')
      assert.matches("\n7 +900 s +app.lua:14\n", node.eval "timers()")

      assert.matches("PATH\n102%d +%+102%d +1 +kept%[%*%]\n",
        node.during("", 'tools.heap() and c:work "leak" and tools.heap()'))

      local calls = 'c:work "k1" c:work "k12" pcall(c.nope, c)'
      local out = node.during(calls, 'trace("k1", { count = 4, seconds = 60 })'):lower()
      assert.matches('<%- 127.0.0.1:%d+  work "k1"\n', out)
      assert.matches("%-> 127.0.0.1:%d+  work = 15  %([%d.]+ ms%)\n", out)
      assert.not_matches("k12", out)
      assert.matches("nope error ", node.during(calls, 'trace("error", { count = 4, seconds = 60 })'):lower())

      out = node.during(calls, 'probe("app.lua:7", "size > limit + 1", { count = 1, seconds = 60 })')
      assert.matches('^[%d:.]+  app.lua:7  item = "k12", password = %(redacted%), size = 7\n1 of %d+ passes', out)
      out = node.during(calls, [[probe("app.lua:7", "size == 7 or (function() while true do end end)()", 60)]])
      assert.matches("the condition raised in %d+: too many instructions", out)
      assert.equal("15\n", node.during("", '(c:work "k1")'))
      assert.not_matches("too many", node.process:stderr())
    end)

    it("shows errors that a pcall has caught, and the calls of a function", function()
      local node = start(kind)
      assert.equal("no errors\n", node.eval "errors()")
      assert.equal("0, 0, 1\n", node.during("", 'c:pay "0", c:pay "0", (c:pay "4")'))
      assert.matches("^app.lua:18: attempt to [^\n]*\n  2 times, last %d+ s ago\n"
        .. "  app.lua:18  cents = 100, parts = 0, password = %(redacted%)\n  app.lua:18[^\n]* parts = \"0\"\n$",
        node.eval "errors()")

      local calls, limits = 'c:pay "0" c:pay "4"', "{ count = 1, seconds = 60 }"
      assert.matches("share%(cents = 100, parts = 0, password = %(redacted%)%) raised attempt to [^\n]*  %(",
        node.during(calls, ('probe("share", "err", %s)'):format(limits)))
      assert.matches("parts = 4, password = %(redacted%)%) = 25, %(redacted%)  %([%d.]+ ms, from %S*app.lua:18%)\n"
        .. "1 of %d+ calls matched",
        node.during(calls, ('probe(share, "result == 25 and ms >= 0", %s)'):format(limits)))
      assert.matches('pay%([^\n]*parts = "0"%) = 0 ',
        node.during(calls, ([[probe("pay", "parts == '0'", %s)]]):format(limits)))
      assert.matches("variable 'prats' is not defined", node.during(calls, 'probe(share, "prats == 0", 1)'))
    end)

    it("logs an endless callback while it runs, and two signals end it", function()
      local node = start(kind)
      node.eval 'local fn = hang package.loaded["lunode.loop"].timer(0.1, function() fn "lua" end)'
      node.logs "the loop has been blocked for %d+ ms at [^\n]*app.lua:10"
      node.process:kill "TERM"
      node.process:kill "INT"
      assert.equal(1, (node.process:wait(60)))
      node.logs "app.lua:10[^\n]*; exiting"
    end)
  end)
end

describe("heap()", function()
  -- The walk postpones deep objects. If it met its list of them at that depth, it would extend the list without end.
  it("completes at whatever depth the script refers to the task that walks", function()
    local node = start(KINDS.script)
    assert.equal("true\n", node.eval [[
      tools.heap(20)
      for depth = 0, 30 do
        kept[1] = task.current()
        for _ = 1, depth do kept[1] = { kept[1] } end
        assert(tools.heap(20)[1].growth, "the walk is incomplete")
      end
      return true]])
  end)
end)

describe("the stall log", function()
  local function hang(node, how)
    node.eval(('local fn = hang package.loaded["lunode.loop"].timer(0.1, function() fn "%s" end)'):format(how))
  end

  it("names a line that waits in a system call, lists it and counts it", function()
    local node = start(KINDS["custom node"])
    hang(node, "shell")
    node.logs "in a C function at app.lua:12"
    tmp.write(node.dir .. "/go", "")
    assert.matches("\n1 +%d%d%d%d+ +%d+ s ago +app.lua:12", node.eval "stalls()")
    assert.matches("\nlunode_loop_stalls_total [1-9]",
      require("lunode.http").get("http://" .. node.http .. "/metrics").body)
  end)

  it("names the line of a handler that runs under limits", function()
    local node = start(KINDS.kv)
    node.eval 'loop.timer(0.1, function() task.spawn(command, "WORK", "shell") end)'
    node.logs "in a C function at app.lua:12 in hang < app.lua:18"
    tmp.write(node.dir .. "/go", "")
  end)

  it("ends a callback that computes after one SIGTERM, but not one that waits for a program", function()
    local waiting, computing = start(KINDS.script), start(KINDS.script)
    hang(waiting, "shell")
    waiting.logs "in a C function at app.lua:12"
    waiting.process:kill "TERM"
    hang(computing, "lua")
    computing.logs "blocked for [^\n]*app.lua:10" -- a slow start can be logged as a stall too
    computing.process:kill "TERM"
    local code = computing.process:wait(60)
    tmp.write(waiting.dir .. "/go", "")
    assert.same({ 1, 0 }, { code, (waiting.process:wait(60)) })
  end)

  it("ends an endless loop around a blocking call after one SIGTERM", function()
    local script = tmp.write(tmp.dir() .. "/app.lua", [[return require("lunode.node").define { name = "n",
      start = function()
        require("lunode.loop").timer(0.1, function() while true do os.execute "echo waits >&2; sleep 5" end end)
      end }]])
    local node = lunode.start { "run", script, "--listen", "127.0.0.1:0", cwd = tmp.dir() }
    wait.till(function() return node:stderr():find "waits" end, 60)
    node:kill "TERM"
    assert.equal(1, (node:wait(120)))
  end)

  it("leaves a C module its real-time signals", function()
    local node = start(KINDS.script)
    tmp.write(node.dir .. "/own.c", [[#include <signal.h>
      #include <unistd.h>
      int take(void *L) { for (int n = SIGRTMIN + 1; n <= SIGRTMAX; n++) signal(n, _exit); return 0; }]])
    assert.equal(0, (process.run { "cc", "-shared", "-fPIC", "-o", "own.so", "own.c", cwd = node.dir }))
    assert.equal("true\n", node.eval 'pcall(package.loadlib("./own.so", "take"))')
    hang(node, "shell")
    node.logs "in a C function at app.lua:12"
    tmp.write(node.dir .. "/go", "")
  end)

  it("interrupts no system call, and names the line that has waited", function()
    local node = start(KINDS.script)
    tmp.write(node.dir .. "/waits.c", [[#include <poll.h>
      #include <stdlib.h>
      #include <sys/socket.h>
      #include <unistd.h>
      #include <errno.h>
      int waits(void *L) {
        int fds[2], byte;
        socketpair(AF_UNIX, SOCK_STREAM, 0, fds);
        setsockopt(fds[0], SOL_SOCKET, SO_RCVTIMEO, &(struct timeval){.tv_usec = 400000}, sizeof(struct timeval));
        if (read(fds[0], &byte, 1) < 0 && errno == EINTR) abort();
        for (int i = 0; i < 1000; i++) {
          for (volatile int n = 0; n < 20000; n++) continue;
          if (poll(NULL, 0, 1) < 0) abort();
        }
        return write(2, "waited", 6) < 0;
      }]])
    assert.equal(0, (process.run { "cc", "-shared", "-fPIC", "-o", "waits.so", "waits.c", cwd = node.dir }))
    tmp.write(node.dir .. "/own.lua", 'package.loadlib("./waits.so", "waits")()')
    node.eval 'local fn = loadfile "own.lua" package.loaded["lunode.loop"].timer(0.1, fn)'
    node.logs "waited"
    assert.matches("own.lua:1", node.eval "stalls()")
  end)

  it("names the line that has waited, and not a short computation after it", function()
    local node = start(KINDS.script)
    tmp.write(node.dir .. "/own.lua", [[os.execute "sleep 0.5"
      local ends = os.clock() + 0.04 repeat until os.clock() > ends
      io.stderr:write "computed"]])
    node.eval 'local fn = loadfile "own.lua" package.loaded["lunode.loop"].timer(0.1, fn)'
    node.logs "computed"
    assert.matches("ago +own.lua:1[^\n<]*\n", node.eval "stalls()")
  end)

  it("is off with LUNODE_STALL_LOG=no", function()
    local node = start(KINDS.script, { LUNODE_STALL_LOG = "no" })
    node.eval 'package.loaded["lunode.loop"].timer(0, function() os.execute "sleep 0.3; echo waited >&2" end)'
    node.logs "waited"
    assert.equal("0\n", node.eval "#stalls()")
  end)

  it("lets a callback finish with LUNODE_STALL_EXIT=no", function()
    local node = start(KINDS.script, { LUNODE_STALL_EXIT = "no" })
    hang(node, "shell")
    node.logs "in a C function"
    node.process:kill "TERM"
    node.process:kill "INT"
    node.logs "in a C function.*in a C function"
    tmp.write(node.dir .. "/go", "")
    assert.equal(0, (node.process:wait(60)))
  end)

  it("counts the time after SIGINT even if the callback gets no processor", function()
    local node = start(KINDS.script)
    hang(node, "lua")
    node.logs "has been blocked"
    node.process:kill "INT"
    node.logs "blocked for %d%d%d%d ms"
    node.process:kill "STOP"
    local deadline = loop.clock() + 10
    wait.till(function() return loop.clock() > deadline end, 60)
    node.process:kill "CONT"
    assert.equal(1, (node.process:wait(60)))
    assert.is_true(tonumber(node.process:stderr():match "for (%d+) ms[^\n]*; exiting") < 10000)
  end)

  it("lets signals end a pattern match", function()
    local node = start(KINDS["custom node"])
    hang(node, "c")
    node.logs "in a C function at app.lua:11"
    node.process:kill "TERM"
    node.process:kill "INT"
    assert.equal(1, (node.process:wait(60)))
  end)
end)

describe("a live tool", function()
  it("ends when its console disconnects, and leaves no hook, also across a reload", function()
    local node = start(KINDS["custom node"])
    local HOOK = "(debug.gethook(debug.getregistry()[1]))"
    for signal, code in pairs { KILL = 'probe("app.lua:7", "false", %s)', INT = 'trace("nothing", %s)' } do
      local other = lunode.start { "attach", "data", "-e", 'print "on" ' .. code:format(900), cwd = node.dir }
      wait.till(function() return other:stdout() ~= "" end, 30)
      assert.equal(0, (lunode.run { "reload", "data", cwd = node.dir }))
      assert.matches("already running", node.eval(code:format(0.01)))
      other:kill(signal)
      wait.till(function() return node.eval(HOOK) == "nil\n" end, 30) -- before another probe can remove it
      wait.till(function() return not node.eval(code:format(0.01)):find "already running" end, 30)
    end
    assert.equal('nil, "", 0, nil\n', node.eval(HOOK .. ', require("lunode.probe").take_tapped()'))
    node.eval 'patch("limit", 100)'
    assert.equal("109\n", node.during("", '(c:work "k1")'))
  end)

  it("ends with its console even in a task of its own", function()
    local node = start(KINDS.script)
    assert.matches("already running", node.eval 'task.spawn(trace, "none", 900) task.yield() trace "none"')
    wait.till(function() return node.eval 'trace("none", 0.01)' == "no matching messages\n" end, 30)
  end)

  it("reports the traffic that it has no time to decode", function()
    local node = start(KINDS.script)
    assert.matches("\n%d+ reads and writes were skipped", node.eval(([[
      local u, trace = udp "%s", trace
      task.spawn(function() for _ = 1, 20 do u:send(("\x90"):rep(60000)) end end)
      return trace(nil, 0.01)]]):format(node.address)))
  end)

  it("traces a connection a second time, and pairs each reply with its command", function()
    local node = start(KINDS.kv)
    local out = node.during('c:echo "a" c:echo "b"', 'trace("echo", 60) and print "again" or trace("echo", 60)')
    assert.matches('again\n.*%-> %S+  ECHO = "a".*%-> %S+  ECHO = "b"', out)
  end)

  it("is looked up among the script's variables only once", function()
    assert.equal("true\n1\n", start(KINDS.script).eval [[
      local locals, searches = require "lunode.repl.tools.locals", 0
      local find = locals.find
      function locals.find(...) searches = searches + 1 return find(...) end
      watch("#timers() > 0", 0.01, 3)
      return searches]])
  end)

  it("shares the hook with profile and with a service's limits", function()
    local node = start(KINDS.service)
    assert.equal("3, true\n", node.during('c:work "k"', [[(function()
      local other = task.spawn(profile, 0.3)
      local hits = #probe("app.lua:7", { seconds = 60 })
      return hits, other:join().cpu >= 0 end)()]]):match "[^\n]*\n$")
  end)

  it("traces raw TCP, UDP and HTTP, without passwords", function()
    local node = start(KINDS.kv)
    local out = node.during(([[
      pcall(c.auth, c, "ann", "hunter2") pcall(c.call, c, "HELLO", "2", "AUTH", "ann", "hunter2")
      c:call("ACL", "SETUSER", "bob", ">hunter2") c:set("user", '{"password":"hunter2"}')
      local t, u = tcp "%s", udp "%s" t:send "AUTH hunter2\r\n" t:line() t:close() u:send "beat" u:close()
      http.get("http://%s/nope?token=hunter2", { headers = { authorization = "Basic hunter2" } })
    ]]):format(node.address, node.address, node.http), 'trace("", { count = 60, seconds = 60 })', "--format", "json")
    assert.not_matches("hunter2", out)
    assert.matches('"AUTH %(redacted%)", password = %(redacted%), size = 16',
      node.during('c:work "AUTH hunter2"', 'probe("app.lua:7", 60)'))
    local lines = {}
    for i, line in ipairs(json.decode(out).lines) do
      lines[i] = line.text
    end
    for _, text in ipairs { "  AUTH (redacted)", '"AUTH (redacted)"', '"beat"', 'GET "/nope?token', "GET error 404" } do
      assert.matches(text, table.concat(lines, "\n"), 1, true)
    end
  end)

  it("refuses wrong arguments", function()
    for code, text in pairs {
      ['probe "app:1"'] = "expected a line", ['probe("a.lua:1", "x ==")'] = "condition:1:", ["heap(-1)"] = "above 0",
      ["trace { cont = 1 }"] = "^trace: .*did you mean count%?\n$", ["hex(1)"] = "expected a string",
    } do
      assert.matches(text, (select(3, lunode.run { "repl", "-e", code })))
    end
  end)

  it("gives each repetition of watch the whole time limit", function()
    local node = start(KINDS.script)
    assert.equal("1\n", node.eval('watch("1", 0.7, 3)', "--timeout", "1"))
    assert.matches("timed out", node.eval('watch("task.sleep(900)")', "--timeout", "0.1"))
  end)
end)

describe("the live tools, on a script with credentials and a task,", function()
  local SCRIPT = [[
    local task, tokens, password, found = require "lunode.task", { hunter = ("x"):rep(1 << 20) }, "hunter2", 1
    local function greet(_, line) local user, pass, found = line:match "(%a+) (.*)"
      return user
    end
    local api = { work = handle, greet = greet, keep = function() return tokens, password, found end }
    function api.nap() task.sleep(0.01) return limit end
    function api.compute() -- too briefly for loop.clock() to advance
      local ends = loop.time() + 0.005
      repeat until loop.time() > ends
    end
    return require("lunode.node").define { name = "app", start = function(self)
      self:serve(api)
      task.spawn(function() for round = 1, math.huge do task.sleep(0.001) end end)
    end }]]
  local node
  before_each(function() node = start { "run", "app.lua", script = SCRIPT } end)

  it("hide credentials in variables, paths and copies", function()
    assert.matches("\npassword = %(redacted%)\n", node.eval "vars()")
    local values = json.decode(node.eval("vars()", "--format", "json"))
    assert.same({ "(redacted)", 5 }, { values.password, values.limit })
    assert.equal('"tokens[*]"\n', node.eval "tools.heap()[1].path")
    assert.matches('line = (redacted), user = "ann", pass = (redacted)',
      node.during('c:greet "ann hunter2"', 'probe("app.lua:21", 60)'), 1, true)
  end)

  it("hide a password that follows its keyword in another write", function()
    local out = node.eval [[
      local server <close> = tcp_server.listen("127.0.0.1", 0, { on_read = function(conn) conn:write "ok" end })
      local t, trace = tcp("127.0.0.1:" .. select(2, server:sock())), trace
      local tracing = task.spawn(trace, "", { count = 4, seconds = 60 })
      task.sleep(0.01)
      for _, part in ipairs { "AUTH ", "hunter2\n" } do t:send(part) t:read() end
      tracing:join()]]
    assert.matches("AUTH.*  %(redacted%)\n", out)
    assert.not_matches("hunter2", out)
  end)

  it("hide a password in a request that is read by line, in a URL and in a handshake", function()
    local out = node.eval [[
      local function on_message(_, line) return line == "hunter2" and "ok" or nil end
      local server <close> = tcp_server.listen("127.0.0.1", 0, { decoder = "line", on_message = on_message })
      local address, trace, msgpack = "127.0.0.1:" .. select(2, server:sock()), trace, msgpack
      local t, u = tcp(address), udp(address)
      task.spawn(function()
        t:send "*3\r\n$4\r\nAUTH\r\n$3\r\nann\r\n$7\r\nhunter2\r\n" t:line()
        u:send "redis://ann:hunter2@db" u:send(msgpack.encode { "proof", "hunter2" }) t:send "next\n"
      end)
      trace("", { count = 13, seconds = 60 })]]
    assert.matches('redis://ann.*proof %(redacted%).*<%- %S+  "next', out)
    assert.not_matches("hunter2", out)
  end)

  it("do not count memory for a weak table", function()
    node.eval 'patch("found", { setmetatable({ tokens.hunter }, { __mode = "v" }), { held = tokens.hunter } })'
    assert.equal('"found[*].held"\n', node.eval "tokens.hunter = nil return tools.heap()[1].path")
  end)

  it("evaluate a condition in the scope of its line", function()
    local function probe(condition, seconds)
      return node.during('c:greet "ann x"', ('probe("app.lua:21", %q, %g)'):format(condition, seconds))
    end
    assert.matches("3 of 3 passes", probe("found == nil and limit == 5", 60))
    wait.till(function() return probe("found.x", 0.2):find "^probe: the condition raises: " end, 30)
  end)

  it("do not suspend a patched function that reads a variable", function()
    node.eval "local list = kept for i = 1, 50000 do list[i] = {} end" -- so a search takes many slices
    node.eval [[patch("work", function()
      local turns = 0
      task.spawn(function() turns = 1 end)
      return limit + turns
    end)]]
    assert.equal("8\n", node.during("", '(c:work "k")'))
  end)

  it("forget the variables of a handler that a reload has replaced", function()
    node.during("", "task.spawn(c.nap, c) and c:nap()")
    tmp.write(node.dir .. "/app.lua", COMMON:gsub('"mine", 5', '"mine", 6') .. SCRIPT)
    assert.equal(0, (lunode.run { "reload", "data", cwd = node.dir }))
    assert.equal("6\n", node.eval "limit")
  end)

  it("forget a lock that a replaced handler has taken", function()
    tmp.write(node.dir .. "/app.lua", [[local lock = require("lunode.task").semaphore(1)
      return require("lunode.node").define { name = "app", start = function(self)
        self:serve { take = function() return lock:try_acquire() ~= nil end } end }]])
    assert.equal(0, (lunode.run { "reload", "data", cwd = node.dir }))
    assert.equal("true\n", node.during("", 'collectgarbage "stop" and c:take()'))
    assert.equal(0, (lunode.run { "reload", "data", cwd = node.dir }))
    assert.equal("1\n", node.eval "lock:available()")
  end)

  it("show current values and true sizes", function()
    assert.matches("^%d+\n%d+\n$", node.eval 'watch("round", 0.05, 2)')
    assert.matches("kept = { <string of 1048576 bytes> }", node.during("", 'c:work "leak" and vars()'))
  end)

  it("trace a host, and leave out the console", function()
    assert.matches('work "k"', node.during('c:work "k"', 'trace("127.0.0.1", 60)'))
    assert.matches("\nno matching messages\n$", node.during('print "beat"', 'trace("beat", 0.2)'))
  end)

  it("measure a short computation", function()
    local out = node.during("c:compute()", 'probe("compute", { count = 1, seconds = 60 })')
    assert.is_true(tonumber(out:match "%(([%d.]+) ms") >= 5, out)
  end)

  it("give the loop a turn after a short computation", function()
    assert.equal("true\n", node.eval [[
      local spawn, compute = task.spawn, api.compute -- first, because the search for variables can wait
      local pause, has_turned = require("lunode.repl.tools.slices").new(), false
      spawn(function() has_turned = true end)
      compute()
      pause()
      return has_turned]])
  end)

  it("end by their own time limits", function()
    wait.till(function() -- a fast machine finishes a short walk before it sees the limit, so the heap grows
      node.eval 'kept[#kept + 1] = { ("x"):rep(100000):byte(1, -1) }'
      return node.eval "tools.heap(1e-6)":find "incomplete after"
    end, 30)
    wait.till(function() return node.eval('trace("none", 1.2)', "--timeout", "1") == "no matching messages\n" end, 30)
  end)
end)

describe("the prompt", function()
  it("knows bare help and exit, methods, bytes and addresses", function()
    local _, out, err = process.run { "sh", "-c", [[printf '%s\n' "$@" | "$0" repl]], lunode.bin,
      "help", 'help(udp "9")', "help(task.channel(1).send)", 'hex "a\\0"', "type(tcp_client)", "exit", "error 'late'" }
    assert.equal("", err)
    assert.matches('timers%(%).*u:read%(seconds%).*channel:send%(.*\n0000  61 00 +a%.\n"table"\n$', out)
    for _, verb in ipairs { "repl", "attach" } do
      assert.matches('type n = peer "127.0.0.1:7000"', (select(3, lunode.run { verb, "127.0.0.1:7000" })))
    end
  end)
end)
