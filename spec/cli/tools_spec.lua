-- Each subcommand on each kind of program: it works, or it is refused with a true reason. run_spec.lua and
-- spec/runtime/process/ test signals and logs.

local cli = require "lunode.cli"
local data = require "spec.support.data"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

-- Each program stores "red" under "fruit", and has the variable VERSION.
local KINDS = {
  script = {
    template = "server",
    simulate = 'world:node("n1", "app.lua", { "data", "0.0.0.0:7000" })',
    text = [[
      local VERSION = "one"
      local dir, port = arg[1], arg[2]:match "%d+$"
      local db = assert(require("lunode.store").open(dir))
      assert(require("lunode.repl").listen(dir .. "/console.sock"))
      assert(require("lunode.rpc").serve("127.0.0.1:" .. port, {
        put = function(_, key, value) db:put(key, value) end,
        get = function(_, key) return db:get(key), VERSION end,
      }))
      io.stderr:write "listening\n"]],
    words = function(dir, address) return { "run", "app.lua", dir, address } end,
  },
  node = {
    template = "node",
    simulate = 'world:cluster("app.lua", 1)',
    text = [[
      local VERSION = "one"
      return require("lunode.node").define { name = "app", start = function(self)
        self:serve {
          put = function(_, key, value) self.store:put(key, value) end,
          get = function(_, key) return self.store:get(key), VERSION end,
        }
      end }]],
  },
  service = {
    template = "service",
    text = [[
      local VERSION = "one"
      return require("lunode.service").define { name = "app",
        write = { put = function(ctx, key, value) ctx.store:put(key, value) end },
        read = { get = function(ctx, key) return ctx.store:get(key), VERSION end },
      }]],
    simulate = 'require("lunode.service").simulate(world, "app.lua", 1)',
  },
  kv = {
    words = function(dir, address) return { "kv", "--data", dir, "--listen", address } end,
    client = "redis(%q)",
    put = "set",
    simulate = 'world:node("n1", function() assert(require("lunode.kv").start { dir = "data", port = 7000 }) end)',
  },
}
local COLUMNS = { "script", "node", "service", "kv" }
local STARTED = "listen[si]"

local app = {}
app.__index = app

local function new_app(name)
  local self = setmetatable({ kind = KINDS[name], home = tmp.dir(), address = "127.0.0.1:" .. ports.free() }, app)
  tmp.write(self.home .. "/app.lua", self.kind.text or "")
  return self
end

function app:run(...)
  local code, out, err = lunode.run { cwd = self.home, seconds = 120, ... }
  return code, out .. err
end

function app:must(...)
  local code, output = self:run(...)
  assert.equal(0, code, output)
  return output
end

-- Returns the process once it has written `pattern`, or has exited.
function app:launch(words, pattern)
  words.cwd = self.home
  local process = lunode.start(words)
  wait.till(function()
    return (process:stdout() .. process:stderr()):find(pattern) or not process:is_alive()
  end, 120)
  return process
end

function app:words(dir)
  return self.kind.words and self.kind.words(dir, self.address)
    or { "run", "app.lua", "--data", dir, "--listen", self.address }
end

function app:call(method, ...)
  local client = (self.kind.client or "peer(%q)"):format(self.address)
  return self:run("repl", "-e", ('%s:%s("%s")'):format(client, method, table.concat({ ... }, '", "')))
end

function app:start(dir)
  self.process = self:launch(self:words(dir), STARTED)
  assert.is_true(self.process:is_alive(), self.process:stderr())
  return self
end

function app:running()
  assert.equal(0, self:start("data"):call(self.kind.put or "put", "fruit", "red"))
  return self
end

function app:stopped()
  self:running().process:kill "TERM"
  self.process:wait()
  return self
end

-- For a command that would run for ever: it works if it gets as far as `pattern`.
function app:begins(words, pattern)
  local process = self:launch(words, pattern)
  return process:is_alive() and 0 or process:wait(), process:stdout() .. process:stderr()
end

function app:edit()
  tmp.write(self.home .. "/app.lua", (tmp.read(self.home .. "/app.lua"):gsub('"one"', '"two"')))
  return self
end

function app:with_new_code(...)
  local code, output = self:running():edit():run(...)
  return code, code == 0 and select(2, self:run("attach", "data", "-e", "VERSION")) or output
end

function app:restored()
  self:must("backup", "data", "copy")
  self.process:kill "KILL"
  self.process:wait()
  self:must("restore", "copy", "restored")
  return self:start("restored"):call("get", "fruit")
end

-- Another kind of node must leave the directory as it is.
local function take_over(name)
  return function(self)
    self:stopped()
    local other = new_app(name)
    local dir = self.home .. "/data"
    local before = self:must("dump", "--store", "data")
    local code, output = other:begins(other:words(dir), STARTED)
    if code ~= 0 then
      assert.equal(before, self:must("dump", "--store", "data"))
    end
    return code, output
  end
end

local function works(pattern)
  return { is_refused = false, pattern = pattern }
end

local function refused(pattern)
  return { is_refused = true, pattern = pattern }
end

-- A row has a name, what it does, and the outcome for `all` kinds or for single ones. `false`: there is no such case.
local TABLE = {
  run = {
    { "keeps a write", function(self) return self:stopped():start("data"):call("get", "fruit") end, all = works "red" },
    { "of a custom node, on the directory", take_over "node", all = refused "belongs to a plain script, `lunode kv`",
      node = works(STARTED) },
    { "of a service, on the directory", take_over "service", script = refused "that of a plain script",
      node = refused "belongs to a custom node", service = works(STARTED), kv = refused "not belong to a cluster" },
  },
  kv = {
    { "on the directory", take_over "kv", script = refused "belongs to a plain script",
      node = refused "belongs to a custom node", service = refused "data of a service", kv = works(STARTED) },
  },
  new = {
    { "creates a project", function(self) return self:run("new", self.kind.template, "notes") end,
      all = works "notes", kv = false },
  },
  deploy = {
    { "to the running program", function(self) return self:with_new_code("deploy", "app.lua", "data") end,
      all = works "two", script = refused "is not a node", kv = false },
    { "--rollback, before any deploy", function(self) return self:running():run("deploy", "--rollback", "data") end,
      all = refused "release", script = refused "is not a node" },
  },
  reload = {
    { "reads the script again", function(self) return self:with_new_code("reload", "data") end,
      all = works "two", script = refused "is not a node", kv = false },
  },
  repl = {
    { "calls it", function(self) return self:running():call("get", "fruit") end, all = works "red" },
    { "--sim", function(self) return self:run("repl", "--sim", self.kind.text and "app.lua" or "kv", "-e", "1") end,
      all = works "1", script = refused "a plain script runs in a sim_it test" },
  },
  attach = {
    { "lists the rows", function(self) return self:running():run("attach", "data", "-e", "rows()") end,
      all = works '"fruit" +"red"' },
    { "after a stop", function(self) return self:stopped():run("attach", "data", "-e", "1") end,
      all = refused "no console", script = refused "has exited" },
  },
  up = {
    { "starts a cluster", function(self)
      local host = ("127.%d.%d.1"):format(loop.random(1, 254), loop.random(1, 254)) -- it needs a block of ports
      local words = { "up", "--members", "1", "--listen", host .. ":7001", self.kind.text and "app.lua" }
      return self:begins(words, "is ready")
    end, all = works "is ready", script = refused "start a plain script.*`lunode run app.lua`" },
    { "shows the error of a module", function(self)
      tmp.write(self.home .. "/main.lua", 'return require "app"')
      tmp.write(self.home .. "/app.lua", (self.kind.text:gsub('name = "app"', 'nmae = "app"')))
      return self:run("up", "main.lua")
    end, all = refused "nmae", script = false, kv = false },
  },
  cluster = {
    { "status", function(self) return self:running():run("cluster", "status", "--data", "data") end,
      all = works "leads", node = works "data  ok", script = refused "is not a custom node", kv = refused "cluster" },
  },
  trace = {
    { "of a Redis command", function(self)
      return self:running():run("trace", "--node", self.address, "--timeout", "1", "GET", "fruit")
    end, all = refused "cannot connect", kv = refused "not a member of a cluster" },
  },
  import = {
    { "of a dump file", function(self)
      tmp.write(self.home .. "/dump.rdb", "REDIS0009\xff" .. ("\0"):rep(8))
      return self:running():run("import", "dump.rdb", "--add", "--node", self.address)
    end, all = false, kv = works "0 keys" }, -- any other port is retried for a minute, like a node that is down
  },
  export = {
    { "of the stopped program", function(self) return self:stopped():run("export", "data", "dump.rdb") end,
      script = refused "belongs to a plain script", node = refused "belongs to a custom node",
      service = refused "belongs to a service", kv = works "exported 1 key" },
    { "of the running program", function(self) return self:running():run("export", "data", "dump.rdb") end,
      script = refused "belongs to a plain script", node = refused "belongs to a custom node",
      service = refused "belongs to a service", kv = works "exported 1 key" },
  },
  backup = {
    { "can be checked", function(self)
      self:running():must("backup", "data", "copy")
      return self:run("check", "copy")
    end, all = works "taken at 2.*copy: no damage\n" },
    { "--continuous", function(self)
      return self:running():begins({ "backup", "--continuous", "data", "copy" }, "following")
    end, all = works "following", script = refused "a plain script has no log",
      node = refused "a custom node has no log" },
    { "--continuous, through a console elsewhere", function(self)
      data.sh("ln -s data/console.sock %s", self:running().home .. "/link.sock")
      return self:begins({ "backup", "--continuous", "unix:link.sock", "copy" }, "following")
    end, all = refused "has no log", service = false, kv = false },
  },
  restore = {
    { "of the stopped program", function(self) return self:stopped():restored() end, all = works "red" },
    { "of the running program", function(self) return self:running():restored() end, all = works "red" },
  },
  check = {
    { "of the stopped program", function(self) return self:stopped():run("check", "data") end,
      all = works "data: no damage\n" },
    { "of the running program", function(self) return self:running():run("check", "data") end,
      all = works "data: no damage\n", service = works "make a backup", kv = works "make a backup" },
  },
  dump = {
    { "of the stopped program", function(self) return self:stopped():run("dump", "data") end,
      all = works "fruit.*red" },
    { "of the running program", function(self) return self:running():run("dump", "--store", "data") end,
      all = works "fruit.*red", service = refused "make a backup", kv = refused "make a backup" },
  },
  test = {
    { "simulates it", function(self)
      tmp.write(self.home .. "/app_spec.lua", ([[
        sim_it("runs", { seeds = 1, streams = false }, function(world)
          %s
          world:run(2)
          assert.equal("up", world:get("n1").state)
        end)]]):format(self.kind.simulate))
      return self:run("test", "app_spec.lua")
    end, all = works "1 passed, 0 failed" },
  },
  version = { { "needs no program", function(self) return self:run "version" end, all = false, kv = works "lunode" } },
  help = { { "needs no program", function(self) return self:run "help" end, all = false, kv = works "usage" } },
}

for _, subcommand in ipairs(cli.VERBS) do
  describe("lunode " .. subcommand, function()
    it("has a row in the table of tools", function()
      assert.is_table(TABLE[subcommand])
    end)

    for _, row in ipairs(TABLE[subcommand] or {}) do
      for _, column in ipairs(COLUMNS) do
        local expected = row[column]
        if expected == nil then
          expected = row.all
        end
        if expected ~= false then
          it(("%s: %s"):format(row[1], column), function()
            local code, output = row[2](new_app(column))
            assert.equal(expected.is_refused and 1 or 0, code, output)
            assert.matches(expected.pattern, output)
          end)
        end
      end
    end
  end)
end
