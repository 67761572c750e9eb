-- Runs the prompt's tools on each kind of node against the rules that they share: no secret is shown, a cut is
-- announced, and lunode's signals are no errors.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SECRET = "Zebra4711"

-- Only the name of the call says that `given` is a secret, and a tail call erases the handler.
local COMMON = [[
local users = { ann = { password = "Zebra" .. 4711 } }
local function verify(name, given)
  return users[name].hash == given or error("wrong: " .. given)
end
local function handle(_, name, given) return verify(name, given) end
local function pass_on(fn, ...) error(select(2, pcall(fn, ...))) end
]]

local KINDS = {
  ["a custom node"] = {
    words = { "run", "app.lua" }, client = "peer", signal = "was cancelled or timed out",
    tools = { ["rows()"] = "ann", ["tasks()"] = "the call login" },
    script = [[local task = require "lunode.task"
      return require("lunode.node").define { name = "app", start = function(self)
        local lock = task.semaphore(1)
        self.store:put("ann", users.ann)
        self:serve {
          login = function(...) if lock:available() > 0 then lock:acquire() end return handle(...) end,
          idle = function() task.with_timeout(0.01, function() pass_on(task.sleep, 60) end) end,
        }
      end }]],
  },
  ["a service"] = {
    words = { "run", "app.lua" }, client = "peer", signal = "waits",
    tools = { ["repeat task.sleep(0.01) until #slowlog(0) > 5 return slowlog()"] = "login", ["operations()"] = "idle" },
    script = [[return require("lunode.service").define { name = "app", write = { login = handle },
      read = { idle = function(ctx) pass_on(ctx.wait, ctx, "k", 0.01) end } }]],
  },
  kv = {
    words = { "kv", "--load", "app.lua" }, client = "redis", tools = {},
    script = [[require("lunode.kv").command("LOGIN", { arity = 3, flags = { "write" }, run = handle })]],
  },
}

-- What each must show, so that it has seen the secret.
local TOOLS = {
  ['trace("login", { count = 1, seconds = 60 })'] = "redacted",
  ['probe("verify", { count = 1, seconds = 60 })'] = "given = %(redacted",
  ['probe("app.lua:3", { count = 1, seconds = 60 })'] = "given = %(redacted",
  ["errors()"] = "given = %(redacted", ["vars()"] = "redacted", ["heap()"] = "lunode",
  ["timers(), stalls(), connections(), tasks()"] = "127.0.0.1", ["profile(0.2)"] = "FUNCTION",
  ["watch(errors, 1, 1)"] = "given = %(redacted", ["watch(vars, 1, 1)"] = "redacted",
}

local function attach(dir, ...)
  local _, out, err = lunode.run { "attach", "--timeout", "120", cwd = dir, ... }
  return out .. err
end

local function start(dir, name, words)
  local address = "127.0.0.1:" .. ports.free()
  local all = { cwd = dir, table.unpack(words) }
  local node = lunode.start(table.move({ "--data", name, "--listen", address }, 1, 4, #all + 1, all))
  till_seldom(function()
    return assert(node:is_alive(), node:stderr()) and attach(dir, name, "-e", "1") == "1\n"
  end, 60)
  return address
end

for name, kind in pairs(KINDS) do
  it(("the tools show no secret of %s, and no signal as an error"):format(name), function()
    local dir = tmp.dir()
    tmp.write(dir .. "/app.lua", COMMON .. kind.script)
    local load = 'c = %s(%q) while true do pcall(function() c:login("ann", %q) end) pcall(function() c:idle() end) '
      .. "task.sleep(0.1) end"
    lunode.start { "repl", "-e", load:format(kind.client, start(dir, "a", kind.words), SECRET) }
    till_seldom(function() return attach(dir, "a", "-e", "errors()"):find "app.lua:3" end, 60)
    for _, tools in ipairs { TOOLS, kind.tools } do
      for tool, expected in pairs(tools) do
        local out = attach(dir, "a", "-e", tool)
        assert.matches(expected, out)
        assert.not_matches(SECRET, out)
        if tool ~= "rows()" then -- programs read the store with it
          assert.not_matches(SECRET, attach(dir, "a", "-e", tool, "--format", "json"))
        end
      end
    end
    if kind.signal then
      assert.matches("%) " .. kind.signal, attach(dir, "a", "-e", 'probe("pass_on", { count = 1, seconds = 60 })'))
      assert.not_matches("app.lua:6", attach(dir, "a", "-e", "errors()"))
    end
  end)
end

it("the tools say what they leave out, and diff matches rows by key", function()
  local dir = tmp.dir()
  tmp.write(dir .. "/app.lua", [[local list = {}
    local function fail(all) error(#all) end
    return require("lunode.node").define { name = "app", settings = { lost = 0 }, start = function(self)
      for i = 1, 10002 do
        list[i] = i
        if i ~= self.settings.lost then self.store:put(("k/%05d"):format(i), { password = "Zebra" .. 4711 }) end
      end
      self.store:put("a", { list = list, text = ("x"):rep(70000) .. "y", { { { { { "deep" } } } } } })
      require("lunode.loop").timer(0, function() pcall(fail, list) end, 0.1)
    end }]])
  start(dir, "a", { "run", "app.lua" })
  start(dir, "b", { "run", "app.lua", "--lost", "3" })
  for _, tool in ipairs {
    "rows()", "vars()", 'probe("fail", { count = 1, seconds = 60 })', "errors()", 'hex(("x"):rep(5000))',
    "watch(vars, 1, 1)",
  } do
    assert.matches("%d more", attach(dir, "a", "-e", tool))
    assert.matches("%d more", attach(dir, "a", "-e", tool, "--format", "json"))
  end
  assert.matches('"deep".*,10002%].*xy"', attach(dir, "a", "-e", 'rows "a"', "--format", "json"))
  assert.matches(SECRET, attach(dir, "a", "-e", 'rows "k/00001"', "--format", "json"))
  local nested = 'local f = function() for _ = 1, 1e6 do end end for i = 1, 25 do '
    .. 'f = load("local f = ... return function() f() end", "=f" .. i)(f) end '
    .. "local busy <close> = loop.timer(0, f, 0.01) local p repeat p = profile(0.2) until p.functions[25] return p"
  assert.matches("%d more", attach(dir, "a", "-e", nested))
  assert.matches("diff: the store has more rows", attach(dir, "a", "b", "-e", "diff { all = rows() }"))
  assert.equal("10000\n1\nnote: the store has more rows than these 10000; choose a prefix\n",
    attach(dir, "a", "-e", "#rows()", "-e", '#rows "a"'))
  for _, code in ipairs { "diff(self.store:scan())", "diff(rows)", "diff(pairs(list))", "diff(function() end)" } do
    assert.matches("cannot be compared; choose data", attach(dir, "a", "b", "-e", code))
  end
  for _, format in ipairs { "lua", "json" } do
    assert.matches("may differ: a.scan, store;",
      attach(dir, "a", "b", "--format", format, "-e", "diff { store = self.store, a = { scan = self.store:scan() } }"))
  end
  assert.matches("0 of 1 paths differ", attach(dir, "a", "b", "-e", "diff(fail)"))
  local out = attach(dir, "a", "b", "-e", 'diff(rows "k/000")')
  assert.matches('%["k/00003"%][^\n]*nil\n1 of %d+ paths differ', out)
  assert.not_matches(SECRET, out)
end)

it("hex and watch hide the node's own secrets", function()
  local dir = tmp.dir()
  tmp.write(dir .. "/app.lua", 'return require("lunode.node").define { name = "app", start = function() end }')
  start(dir, "a", { "run", "app.lua" })
  attach(dir, "a", "-e", ('require("lunode.util.secrets").add %q'):format(SECRET))
  for _, tool in ipairs { "hex %q", "watch(function() return %q end, 1, 1)" } do
    for _, format in ipairs { "lua", "json" } do
      assert.matches("redacted", attach(dir, "a", "-e", tool:format(SECRET), "--format", format))
    end
  end
end)

it("a service lists its sessions and scheduled calls, and its variable hides the tool", function()
  local dir, port = tmp.dir(), ports.free()
  tmp.write(dir .. "/app.lua", [[local sessions = "mine"
    return require("lunode.service").define { name = "app", settings = { port = 1 },
      private = { leave = function() end, login = function() end, join = function(ctx)
        ctx:after(900, "leave", { { user = "ann", password = "Zebra" .. 4711 } })
        ctx:after(900, "login", { "bob", "Zebra" .. 4711 })
        return sessions
      end },
      protocol = { port = "port", decoder = "line", leave = "leave",
        request = function(client) client:call("join", {}, function() return client.session end) end } }]])
  start(dir, "a", { "run", "app.lua", "--port", tostring(port) })
  local stream <close> = wait.till(function() return (require("lunode.task").connect("127.0.0.1", port)) end, 60)
  stream:write "join\n"
  assert.matches(assert(stream:read_line()), attach(dir, "a", "-e", "tools.sessions()"), 1, true)
  assert.equal('"mine"\n', attach(dir, "a", "-e", "sessions"))
  local pending = attach(dir, "a", "-e", 'failures "PENDING"')
  assert.matches('user = "ann".*name = "leave".*name = "login"', pending)
  assert.not_matches(SECRET, pending)
  assert.matches("^nil,.*service.failures takes", attach(dir, "a", "-e", 'failures "OTHER"'))
  assert.matches("^%[%]\nfalse\n%[{.*" .. SECRET,
    attach(dir, "a", "--format", "json", "-e", "failures()", "-e", 'failures("DROP", "1")', "-e", 'failures "PENDING"'))
end)

it("failures says that a list has ended at its limit of items or bytes", function()
  local dir = tmp.dir()
  tmp.write(dir .. "/app.lua", [[return require("lunode.service").define { name = "app",
    private = { later = function() end },
    write = { plan = function(ctx, count, seconds, bytes)
      for _ = 1, count do ctx:after(seconds, "later", { ("x"):rep(bytes) }) end
    end } }]])
  start(dir, "a", { "run", "app.lua" })
  assert.matches("999\n$", attach(dir, "a", "-e", "app:plan(999, 9000, 1)", "-e", '#failures "PENDING"'))
  attach(dir, "a", "-e", "app:plan(3, 9000, 1)")
  local note = "there may be more items than these 1000; pass the last cursor to continue\n$"
  assert.matches("\n" .. note, attach(dir, "a", "-e", 'failures "PENDING"'))
  assert.matches("^1000\nnote: " .. note, attach(dir, "a", "-e", '#failures "PENDING"'))
  assert.matches("}%]\nnote: " .. note, attach(dir, "a", "--format", "json", "-e", 'failures "PENDING"'))
  assert.matches("^2\n", attach(dir, "a", "-e", '#failures("PENDING", failures("PENDING")[1000].cursor)'))
  attach(dir, "a", "-e", "for _ = 1, 10 do app:plan(1, 900, 500000) end")
  assert.matches("^9\nnote: there may be more", attach(dir, "a", "-e", '#failures "PENDING"'))
end)
