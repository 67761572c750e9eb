-- `lunode attach` with several consoles, here and through an sshd on loopback.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local terminal = require "spec.support.terminal"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT = [[
local task = require "lunode.task"
return require("lunode.node").define { name = "app", start = function(self)
  local other = self.id == "n1" and "n2" or "n1"
  self.peers:serve { add = function(_, n) return n + 1 end, hold = function() task.sleep(900) end,
    vote = function() task.sleep(self.id == "n2" and 900 or 0) end }
  for _, name in ipairs { "add", "hold" } do
    task.spawn(function()
      while true do
        self.peers:call(other, name, { 1 }, { timeout = 900 })
        task.sleep(0.05)
      end
    end)
  end
end }]]

local function start(script)
  local dir, nodes, addresses = tmp.dir(), {}, { "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free() }
  tmp.write(dir .. "/app.lua", script or SCRIPT)
  for i, data in ipairs { "a", "b c" } do
    nodes[i] = lunode.start { "run", "app.lua", "--data", data, "--id", "n" .. i, "--cluster-listen", addresses[i],
      "--cluster-init", ("n1=%s,n2=%s"):format(table.unpack(addresses)), cwd = dir }
  end
  local function attach(...)
    local _, out, err = lunode.run { "attach", "a", "b c", cwd = dir, ... }
    return out .. err
  end
  till_seldom(function()
    return attach("-e", "tasks()"):find(script and "\nn1 .*\nn2 " or "handling hold.*handling hold")
  end, 60)
  return attach, dir, nodes
end

describe("attach with several consoles", function()
  it("names the members, selects one, and prints help and equal errors once", function()
    local attach, dir = start()
    assert.matches("this covers only n1", (select(2, lunode.run { "attach", "a", "-e", "errors()", cwd = dir })))
    assert.equal('"n1"\n"n2"\nMEMBER  RESULT\nn1      "n1"\nn2      "n2"\n',
      attach("-e", 'enter "n2"', "-e", "other", "-e", "n1.other", "-e", "enter()", "-e", "self.id"))
    assert.matches("the members are n1, n2", attach("-e", 'enter "n3"'))
    assert.equal(1, select(2, attach("-e", "help"):gsub("\ntimers%(%)", "")))
    assert.equal("MEMBER  RESULT\nn1,n2   error: prompt:1: no\nfailed on n1, n2\n", attach("-e", 'error "no"'))
    attach("-e", 'profile(0.01, "cpu.txt")')
    assert.truthy(tmp.read(dir .. "/cpu.n1.txt") and tmp.read(dir .. "/cpu.n2.txt"))
    assert.matches("waiting for the reply to hold from n2\n", attach("-e", "tasks()"))
    assert.matches(" n2\n.* n2\n.* n1\n.* n1\n", attach("-e", "connections()"))
    assert.matches("n2 +127.0.0.1:%d+ +connected +[1-9]%d+ +[1-9]", attach("-e", "self.peers"))
    assert.matches("n1  %-> n2  add 1\n.*n2  <%- n1  add 1\n.*n2  %-> n1  add = 2.*n1  <%- n2  add = 2",
      attach("-e", 'trace("add", { count = 60, seconds = 60 })'))
  end)

  it("compares the members' values", function()
    local attach = start()
    local data = 'data = { same = { 1 }, id = self.id, token = self.id, [self.id] = { 1, 2 } } data.cycle = data'
    assert.equal('false, "n2.other", "n1"\n', attach("-e", 'n1.other == n2.other, "n2.other", n2.other'))
    assert.matches("n2.othre: prompt:1: variable 'othre' is not defined", attach("-e", "n1.other == n2.othre"))
    assert.matches("with diff%(expression%)", attach("-e", data, "-e", "n1.data == n2.data"))
    assert.equal([[
PATH   n1          n2
id     "n1"        "n2"
n1     { 1, 2 }    nil
n2     nil         { 1, 2 }
token  (redacted)  (redacted)
4 of 12 paths differ on n1, n2
]], attach("-e", data, "-e", "diff(data)"))
    assert.not_matches("hunter", attach("-e", 'diff { "AUTH", "hunter" .. self.id }'))
    assert.equal("0 of 2 paths differ on n1, n2\n", attach("-e", data, "-e", 'diff "data.same"'))
  end)

  it("sends a replicated write from only one member, and says so", function()
    local nodes, init = {}, ("n1=127.0.0.1:%d,n2=127.0.0.1:%d"):format(ports.free(), ports.free())
    for id, address in init:gmatch "(n%d)=([^,]+)" do
      nodes[#nodes + 1] = lunode.kv { "--id", id, "--cluster-listen", address, "--cluster-init", init }
    end
    local client = nodes[1]:client()
    wait.till(function() return client:call("DEL", "n") == 0 end, 60, "a leader")
    local code, out, err = lunode.run { "attach", nodes[1].dir, nodes[2].dir, "-e", 'command("INCRBY", "n", 5)' }
    assert.equal(0, code, err)
    assert.matches("^MEMBER  RESULT\nn%d +5\n$", out)
    assert.matches("only n%d has sent this replicated write", err)
    assert.equal("5", client:call("GET", "n"))
  end)

  it("sends a replicated write to each of two clusters, and asks only a client that can answer", function()
    local nodes, clients = {}, {}
    for i = 1, 2 do
      local address = "127.0.0.1:" .. ports.free()
      nodes[i] = lunode.kv { "--id", "n1", "--cluster-listen", address, "--cluster-init", "n1=" .. address }
      clients[i] = nodes[i]:client()
      wait.till(function() return clients[i]:call("DEL", "n") == 0 end, 60, "a leader")
    end
    local code, _, err = lunode.run { "attach", nodes[1].dir, nodes[2].dir, "-e", 'command("INCR", "n")' }
    assert.equal(0, code, err)
    assert.same({ "1", "1" }, { (clients[1]:call("GET", "n")), (clients[2]:call("GET", "n")) })
    local peer <close> = require("lunode.rpc").peer("unix:" .. nodes[1].dir .. "/console.sock")
    assert(peer:call("console.hello", {}))
    assert.equal("2", peer:call("eval", { 'command("INCR", "n")', { is_shared = true } }).text)
  end)

  it("calls the operation of each of two standalone services with one name", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/app.lua", [[return require("lunode.service").define { name = "app",
      write = { sell = function() return 7 end } }]])
    for _, data in ipairs { "a", "b" } do
      lunode.start { "run", "app.lua", "--data", data, "--listen", "127.0.0.1:0", cwd = dir }
      wait.till(function() return lunode.run { "attach", data, "-e", "app:sell()", cwd = dir } == 0 end, 60)
    end
    local code, out, err = lunode.run { "attach", "a", "b", "-e", "app:sell()", cwd = dir }
    assert.equal(0, code, out .. err)
    assert.equal(2, (select(2, out:gsub(" 7\n", ""))), out)
  end)

  it("calls a sharded service's operation once, and repairs each of its groups", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/app.lua", [[return require("lunode.service").define { name = "app", sharded = true,
      keys = { sell = 1 }, write = { sell = function() return 7 end } }]])
    local up = lunode.start { "up", "app.lua", "--groups", "2", "--members", "1", "--listen",
      "127.0.0.1:" .. ports.free(), cwd = dir }
    wait.till(function() return assert(up:is_alive(), up:stderr()) and up:stdout():find "stop:" end, 90)
    local code, out, err = lunode.run { "attach", "cluster", "-e", 'app:sell "tea"', cwd = dir }
    assert.equal(0, code, out .. err)
    assert.matches("^MEMBER  RESULT\nn%d +7\n$", out)
    err = select(3, lunode.run { "attach", "cluster", "-e", "repair(function() end, { commit = true })", cwd = dir })
    assert.matches("each of n1, n2 has sent", err)
  end)

  it("fails if it cannot tell whether a write reaches a member", function()
    local dirs = { tmp.dir(), tmp.dir() }
    for _, dir in ipairs(dirs) do
      local console = assert(require("lunode.rpc").serve("unix:" .. dir .. "/console.sock", {
        ["console.hello"] = function() return { version = 1, lunode = require "lunode.version" } end,
        eval = function(ctx) -- as in older versions, it names no scope
          return { status = "ok", text = ctx.conn:call("confirm", {}) and "written" or "" }
        end,
      }))
      require("lunode.test.cleanup").add(function() console:close() end)
    end
    local code, out = lunode.run { "attach", dirs[1], dirs[2], "-e", "write()" }
    assert.same({ 1, 1 }, { code, (select(2, out:gsub("written", ""))) })
    assert.matches("error: stopped before a replicated write", out)
  end)

  it("sends a proposal with a callback once, and fits wide tables into 80 columns", function()
    local _, dir = start [[return require("lunode.node").define { name = "app", start = function(self)
      _G.raft = self:replicate { forward = true, apply = function() end, snapshot = function() return "" end,
        restore = function() end } end }]]
    local t = terminal.start { lunode.bin, "attach", dir .. "/a", dir .. "/b c", columns = 80 }
    t:wait("cluster>", 60)
    t:run 'raft:propose("x", function() end)'
    t:wait "has sent this replicated write"
    t:run "connections()"
    t:wait(function(screen) return screen:find "\nn2 +FD .*\n +FD [^\n]*MEMBER\n" end)
  end)

  it("traces a sharded service's calls between its groups, without the traffic to etcd", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/app.lua", [[return require("lunode.service").define { name = "app", sharded = true,
      keys = { sell = 1 }, write = {
      sell = function(_, item) if item == "tea" then return 7 end return nil, "none", "ESOLDOUT" end,
    } }]])
    local up = lunode.start { "up", "app.lua", "--groups", "2", "--members", "1", "--listen",
      "127.0.0.1:" .. ports.free(), cwd = dir }
    wait.till(function() return assert(up:is_alive(), up:stderr()) and up:stdout():find "stop:" end, 90)
    for address in up:stdout():gmatch ": RPC (%S+)," do
      lunode.start { "repl", "-e", ('c = peer %q while true do pcall(c.sell, c, "tea") pcall(c.sell, c, "jam") '
        .. "task.sleep(0.1) end"):format(address) }
    end
    local out
    wait.till(function()
      out = select(2, lunode.run { "attach", "cluster", "-e", 'trace("", { seconds = 3, count = 999 })', cwd = dir })
      return out:find '%-> %S+  sell "tea"' and out:find '%-> %S+  sell "jam"'
    end, 60, "a forwarded call")
    assert.matches("<%- %S+  sell = 7 ", out)
    assert.matches("<%- %S+  sell error [^\n]*ESOLDOUT", out)
    assert.not_matches("service%.", out)
    assert.not_matches("POST", out)
  end)

  it("names only the members that have not answered a call", function()
    local attach = start()
    attach("-e", 'task.spawn(self.peers.all, self.peers, "vote", {}, { timeout = 900 })')
    wait.till(function() return attach("-e", "tasks()"):find "the reply to vote from n2\n" end, 30)
  end)

  it("prints a timeline in the order of its times", function()
    local dir = tmp.dir()
    local _ <close> = assert(require("lunode.rpc").serve("unix:" .. dir .. "/console.sock", {
      ["console.hello"] = function() return { version = 1, lunode = require "lunode.version", member = "n1" } end,
      eval = function(ctx) -- real members cannot be made to arrive out of order
        ctx.conn:notify("print", { "2  late\n", { time = 2 } })
        ctx.conn:notify("print", { "1  early\n", { time = 1 } })
        return { status = "ok" }
      end,
    }))
    assert.matches("^1  n1  early\n2  n1  late\n", (select(2, lunode.run { "attach", dir, dir .. "/no", "-e", "1" })))
  end)

  it("names a member that is stuck or down, while the others answer", function()
    local attach, _, nodes = start()
    nodes[1]:kill "STOP"
    local out = attach("gone", "-e", "1")
    nodes[1]:kill "CONT"
    assert.matches("\na +down: no response[^\n]*\nn2 +1\ngone +down: there is no console", out)
  end)

  it("goes through ssh, which survives Ctrl-C and ends with the prompt", function()
    local _, dir = start()
    local env, sshd = require("spec.support.sshd").start()
    local at = ("%s@127.0.0.1:%s"):format(select(2, process.run { "id", "-un" }):match "%S+", dir)
    local _, out = lunode.run { "attach", at .. "/a", at .. "/none", at, "-e", "self.id", env = env }
    assert.matches('\nn1 +"n1"\n[^\n]*down: ssh [^\n]*failed[^\n]*none[^\n]*\n[^\n]*down: ssh cannot open', out)

    tmp.write(dir .. "/cluster.json", '{"format":1,"members":2,"groups":1,"host":"127.0.0.1","port":7000}')
    process.run { "ln", "-s", "a", dir .. "/n1" }
    _, out = lunode.run { "attach", at, "-e", "self.id", env = env }
    assert.matches('\nn1 +"n1"\nn2 +down: ', out) -- as in the directory of `lunode up`

    local t = terminal.start { lunode.bin, "attach", at .. "/a/console.sock", at .. "/b c", env = env }
    t:wait("cluster>", 60)
    t:run 'mine = self.id trace("add", { count = 9999, seconds = 900 })'
    t:wait "n2  <- n1  add 1"
    t:key "C-c"
    t:wait "interrupted"
    t:run 'mine .. "!"'
    t:wait '"n2!"'
    t:run "exit"
    local function count(text) return select(2, sshd:stderr():gsub(text, "")) end
    wait.till(function() return count "Disconnected from user" == count "Accepted publickey" end, 30, "ssh's end")
  end)
end)
