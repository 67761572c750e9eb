-- Workers in the life of a node: their code, their end, the prompt, and simulated faults.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local MODULE = [[return {
  version = function() return require "number" end,
  pid = function() return require("lunode.loop").process().pid end,
  exit = function() io.write "last words" os.exit(1) end,
  raise = function() error "planned" end,
  block = function() print "blocking" return io.open("pipe"):read() .. require "number" end,
}]]

local TOP = [[package.path = package.path .. ";lib/?.lua"
local pool = require("lunode.workers").start "jobs"
local methods = { run = function(_, name) return pool:call(name) end }
]]
local SCRIPTS = {
  ["custom node"] = TOP .. [[return require("lunode.node").define { name = "app", start = function()
    assert(require("lunode.rpc").serve("ADDRESS", methods)) end }]],
  service = TOP .. [[return require("lunode.service").define { name = "app", read = methods, serve = function()
    assert(require("lunode.rpc").serve("ADDRESS", methods)) end }]],
}

local function has_ended(pid)
  return not (tmp.read(("/proc/%d/stat"):format(pid)) or ""):find "%) [^Z]"
end

for _, kind in ipairs { "custom node", "service" } do
  describe("the workers of a " .. kind, function()
    local dir, address, member

    local function project(where, number, path)
      assert(require("lunode.util.fs").make_directories(where .. "/lib"))
      tmp.write(where .. "/app.lua", (SCRIPTS[kind]:gsub("ADDRESS", address)))
      tmp.write(where .. "/jobs.lua", MODULE)
      tmp.write(where .. (path or "/lib/number.lua"), "return " .. number)
      return where
    end

    local function call(name)
      local peer <close> = require("lunode.rpc").peer(address, { timeout = 120, heartbeat_timeout = 120 })
      return peer:call("run", { name })
    end

    local function run(cwd, ...)
      local code, out, err = lunode.run { cwd = cwd, seconds = 120, ... }
      assert.equal(0, code, out .. err)
      return out
    end

    local function start()
      member = lunode.start {
        "run", "app.lua", "--listen", "127.0.0.1:" .. ports.free(), "--reload-grace", "120", cwd = dir,
      }
      while not call "pid" do
        assert(member:is_alive(), member:stderr())
      end
    end

    local function block()
      require("spec.support.data").sh("mkfifo %s/pipe", dir)
      local blocked = require("lunode.task").spawn(call, "block")
      wait.till(function() return member:stderr():find "worker jobs: blocking" end)
      return blocked
    end

    before_each(function()
      address = "127.0.0.1:" .. ports.free()
      dir = project(tmp.dir(), 1)
      start()
    end)

    it("run the code of their version, and end with it after their calls", function()
      project(dir, 2)
      call "exit"
      assert.equal(1, call "version")
      local pid, blocked = call "pid", block()
      require("spec.support.data").sh("kill -TERM %s", tostring(pid)) -- as systemd does when it stops the parent
      run(dir, "reload", "data")
      assert.equal(2, call "version")
      assert(io.open(dir .. "/pipe", "w")):write("old "):close()
      assert.equal("old 1", blocked:join())
      wait.till(function() return has_ended(pid) end)
      run(project(tmp.dir(), 3, "/number.lua"), "deploy", "app.lua", dir .. "/data")
      assert.equal(3, call "version")
      run(project(tmp.dir(), 4), "deploy", "--directory", "app.lua", dir .. "/data")
      assert.equal(4, call "version")
      member:kill "TERM"
      assert.equal(0, member:wait())
      os.remove(dir .. "/jobs.lua")
      start()
      assert.equal(4, call "version")
    end)

    it("show at the prompt, inherit nothing, and die with their parent", function()
      call "exit"
      call "raise"
      local pid, blocked = call "pid", block()
      assert.matches("worker jobs: last words.*worker jobs exited with code 1 while it ran exit", member:stderr())
      assert.matches("worker jobs, jobs.lua:5: planned", run(dir, "attach", "data", "-e", "errors()"))
      assert.matches("the reply to block from worker jobs", run(dir, "attach", "data", "-e", "tasks()"))
      local _, descriptors = require("lunode.test.process").run { "ls", "-l", ("/proc/%d/fd"):format(pid) }
      assert.is_nil(descriptors:find "socket" or descriptors:find "/data", descriptors)
      member:kill "USR2" -- unlike "KILL", this reaches only the parent, which ends without any cleanup
      wait.till(function() return has_ended(pid) end)
      blocked:join()
    end)
  end)
end

describe("the programs of a worker end", function()
  local JOBS = [[return { run = function()
    require("lunode.process").start { "sh", "-c", "echo $$ > started; exec sleep 1000" }
    os.execute "echo $$ > executed; exec sleep 1000"
  end }]]
  local MAIN = [[local pool = require("lunode.workers").start("jobs", { timeout = 1000 })
    require("lunode.task").spawn(pool.call, pool, "run")
    require("lunode.loop").signal("USR1", function() pool.workers[1].process:kill() end)]] -- as its timeout would

  for cause, signal in pairs { ["when it is killed"] = "USR1", ["when its parent dies"] = "USR2" } do
    it(cause, function()
      local dir = tmp.dir()
      tmp.write(dir .. "/jobs.lua", JOBS)
      local parent, pids = lunode.start { "run", tmp.write(dir .. "/main.lua", MAIN), cwd = dir }, {}
      for i, name in ipairs { "/started", "/executed" } do
        pids[i] = wait.till(function() return tonumber(tmp.read(dir .. name) or "") end)
      end
      parent:kill(signal)
      wait.till(function() return has_ended(pids[1]) and has_ended(pids[2]) end)
    end)
  end
end)

it("what a worker's finished program has left in the background survives the worker", function()
  local dir = tmp.dir()
  tmp.write(dir .. "/jobs.lua", [[return { launch = function()
    os.execute "mkfifo go"
    require("lunode.process").run { "sh", "-c", "(timeout --foreground 60 cat go > done) > /dev/null 2>&1 &" }
  end }]])
  local parent = lunode.start { "run", cwd = dir, tmp.write(dir .. "/main.lua", [[
    local pool = require("lunode.workers").start "jobs"
    require("lunode.task").spawn(function() pool:call "launch" pool:close() end)]]) }
  assert.equal(0, parent:wait())
  assert(require("lunode.test.process").run { "timeout", "20", "sh", "-c", "echo alive > " .. dir .. "/go" })
  wait.till(function() return tmp.read(dir .. "/done") == "alive\n" end)
end)

describe("the settings of workers", function()
  local ASK = [[local function ask(pool)
    require("lunode.task").spawn(function() print("got", pool:call "get") end)
  end
  local workers, service = require "lunode.workers", require "lunode.service"
  ]]
  local FACTORY = "return function(settings) return { get = function() return settings.rate end } end"
  local SHARED = 'return { get = function() return require("lunode.service").settings.rate end }'
  local SERVICE = [[local pool = workers.start("jobs", { settings = service.settings })
    return require("lunode.service").define { name = "app", settings = { rate = 0 }, read = { none = function() end },
      serve = function() ask(pool) end }]]
  local NODE = [[return require("lunode.node").define { name = "app", settings = { rate = 0 }, start = function(self)
    ask(workers.start("jobs", { settings = self.settings })) end }]]

  local function start(script, module, ...)
    local dir = tmp.dir()
    tmp.write(dir .. "/app.lua", ASK .. script)
    tmp.write(dir .. "/jobs.lua", module)
    tmp.write(dir .. "/conf", "rate = 1")
    local command = { cwd = dir, ... }
    table.insert(command, "--listen=127.0.0.1:" .. ports.free())
    local member = lunode.start(command)
    return dir, function(pattern)
      wait.till(function()
        assert(member:is_alive(), member:stderr())
        return (member:stdout() .. member:stderr()):find(pattern)
      end)
    end
  end

  for _, case in ipairs {
    { "a service", SERVICE, FACTORY }, { "a shared module", SERVICE, SHARED }, { "a custom node", NODE, FACTORY },
  } do
    it("follow a reload in " .. case[1], function()
      local dir, expect = start(case[2], case[3], "run", "app.lua", "--config", "conf")
      expect "got%s1"
      tmp.write(dir .. "/conf", "rate = 2")
      assert.equal(0, (lunode.run { "reload", "data", cwd = dir, seconds = 120 }))
      expect "got%s2"
    end)
  end

  it("work under kv --load, whose reload sees the module", function()
    local dir, expect = start('ask(workers.start("jobs", { settings = { rate = 1 } }))', FACTORY,
      "kv", "--load", "app.lua", "--data", "data")
    expect "got%s1"
    tmp.write(dir .. "/jobs.lua", (FACTORY:gsub("rate", "rate + 1")))
    assert.equal(0, (lunode.run { "reload", "data", cwd = dir, seconds = 120 }))
    expect "got%s2"
  end)

  local IN_SERVE = SERVICE:gsub("local pool = ([^\n]*)(.*)ask%(pool%)", "%2ask(%1)")
  local NO_SERVE = SERVICE:gsub("serve = .* end", "")
  for _, case in ipairs {
    { "a service", NO_SERVE }, { "serve", IN_SERVE }, { "a custom node", NODE },
    { "kv", 'ask(workers.start("jobs", { settings = { rate = 1 } }))', { "kv", "--load", "app.lua", "--data=data" } },
  } do
    it("are tried with the module before new code stays, in " .. case[1], function()
      local dir, expect = start(case[2], FACTORY, table.unpack(case[3] or { "run", "app.lua", "--config", "conf" }))
      local function run(...)
        local code, out, err = lunode.run { cwd = dir, seconds = 120, ... }
        return code .. " " .. out .. err
      end
      expect(case[2] == NO_SERVE and "is now running" or "got%s1")
      tmp.write(dir .. "/jobs.lua", 'return function(settings) error("rate " .. settings.rate) end')
      local refusal = "^1 .*the old code stays: .*worker jobs cannot start: .*jobs.lua:1: rate 1"
      assert.matches(refusal, run("reload", "data"))
      assert.matches(refusal, run("reload", "data"))
      assert.matches(refusal, run("deploy", "app.lua", "data"))
      tmp.write(dir .. "/jobs.lua", FACTORY)
      assert.matches("^0 .*nothing has changed", run("reload", "data"))
      assert.matches("^0", run("deploy", "app.lua", "data"))
    end)
  end

  it("must be passed", function()
    local _, expect = start(SERVICE:gsub("settings = service.settings", ""), SHARED, "run", "app.lua")
    expect "jobs.lua:1: a worker has no settings; give"
  end)
end)

describe("the workers of a new version of a machine", function()
  local SCRIPT = [[return require("lunode.node").define { name = "app", start = function(self)
    local pool = require("lunode.workers").start("jobs", { settings = { id = self.id } })
    local raft = self:replicate { version = %d, forward = true, state = {},
      apply = function(_, _, entry) return entry.version end }
    self:serve { version = function() return raft:propose {} end, job = function() return pool:call "job" end }
  end }]]
  local GOOD = 'return { job = function() return "done" end }'
  local dir, address, link, member

  local function write(version, module)
    tmp.write(dir .. "/app.lua", SCRIPT:format(version))
    tmp.write(dir .. "/jobs.lua", module)
  end

  local function call(name)
    local peer <close> = require("lunode.rpc").peer(address, { timeout = 120, heartbeat_timeout = 120 })
    local result, err = peer:call(name, {})
    return result or tostring(err)
  end

  local function run(...)
    local code, out, err = lunode.run { cwd = dir, seconds = 120, ... }
    return code .. " " .. out .. err
  end

  local function start_member()
    member = lunode.start {
      "run", "app.lua", "--listen", address, "--id=n1", "--cluster-listen", link, "--cluster-init=n1=" .. link,
      cwd = dir,
    }
    wait.till(function()
      assert(member:is_alive(), member:stderr())
      return call "version" == 1
    end, 120)
  end

  before_each(function()
    dir, address, link = tmp.dir(), "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free()
    write(1, GOOD)
    start_member()
  end)

  for _, command in ipairs { { "reload", "data" }, { "deploy", "app.lua", "data" } } do
    it("must load before the version rises: " .. command[1], function()
      require("spec.support.data").sh("mkfifo %s/pipe", dir)
      write(2, 'print "connecting" error(io.open("pipe"):read())')
      local refused = require("lunode.task").spawn(run, table.unpack(command))
      wait.till(function() return member:stderr():find "worker jobs: connecting" end, 120)
      local version = call "version"
      assert(io.open(dir .. "/pipe", "w")):write("no database"):close()
      assert.matches("^1 .*the old code stays: .*no database", refused:join())
      assert.equal(1, version)
      os.remove(dir .. "/pipe")
      assert.equal("done", call "job")
      write(2, GOOD)
      assert.matches("^0", run(table.unpack(command)))
      assert.equal(2, call "version")
    end)
  end

  it("must load before the version rises: a restart", function()
    require("spec.support.data").sh("mkfifo %s/pipe", dir)
    member:kill "TERM"
    member:wait()
    write(2, 'print "connecting" error(io.open("pipe"):read())')
    start_member()
    wait.till(function() return member:stderr():find "worker jobs: connecting" end, 120)
    assert(io.open(dir .. "/pipe", "w")):write("no database"):close()
    wait.till(function() return member:stderr():find "the old code stays: [^\n]*no database" end, 120)
    assert.equal(1, call "version")
    assert.equal("done", call "job")
  end)

  it("may load slowly, while the old code takes writes", function()
    write(2, 'print "connecting" while not io.open "database" do os.execute "sleep 0.05" end ' .. GOOD)
    local deploy = require("lunode.task").spawn(run, "deploy", "app.lua", "data")
    wait.till(function() return member:stderr():find "worker jobs: connecting" end, 120)
    assert.equal(1, call "version")
    tmp.write(dir .. "/database", "")
    assert.matches("^0", deploy:join())
    assert.equal(2, call "version")
  end)
end)

describe("simulated workers", function()
  local function run_with_faults(seed, plan)
    local world, runs, outcomes = sim.new { seed = seed }, {}, {}
    local database = { insert = function(id) runs[id] = (runs[id] or 0) + 1 end }
    world:node("n", function()
      local pool = require("lunode.workers").start("database", { count = 2 })
      local task = require "lunode.task"
      task.spawn(function()
        while true do
          local id = #outcomes + 1
          outcomes[id] = "killed"
          local _, err = pool:call("insert", { id })
          if err then
            outcomes[id] = err.definite and "refused" or "unknown"
          else
            outcomes[id] = "done"
          end
          task.sleep(0.05)
        end
      end)
    end, {}, { workers = { database = database } })
    world[plan](world, { duration = 10 })
    world:run(10)
    for id, outcome in ipairs(outcomes) do
      outcomes[id] = ("%s %d"):format(outcome, runs[id] or 0)
    end
    return outcomes
  end

  for _, plan in ipairs { "explore", "swarm" } do
    it("crash before and after calls, which run at most once: " .. plan, function()
      local seen = {}
      for seed = 1, 20 do
        for _, outcome in ipairs(run_with_faults(seed, plan)) do
          seen[outcome] = true
        end
      end
      seen["killed 0"], seen["killed 1"] = nil, nil
      assert.same({ "done 1", "refused 0", "unknown 0", "unknown 1" }, require("lunode.sorted").keys(seen))
      assert.same(run_with_faults(1, plan), run_with_faults(1, plan))
    end)
  end

  it("serve an effect, and are refused in an operation", function()
    local dir, world, got = tmp.dir(), sim.new { errors = "record" }, {}
    tmp.write(dir .. "/jobs.lua", 'return { save = function(n) require("database").insert(2 * n) end }')
    local addresses = service.simulate(world, tmp.write(dir .. "/app.lua", [[
      local pool = require("lunode.workers").start "jobs"
      local function save() return pool:call("save", { 21 }) end
      return require("lunode.service").define { name = "app", effects = { save = save }, write = {
        later = function(ctx) ctx:effect "save" end,
        now = function() return select(2, pcall(save)) end,
      } }]]), 3, { workers = { database = { insert = function(n) got.row = n end } } })
    world:node("client", function()
      require("lunode.task").spawn(function()
        local client = require("lunode.service").connect(addresses)
        got.refusal = client:now()
        assert.is_nil((select(2, client:later())))
      end)
    end)
    world:run(10)
    assert.same({}, world.failures)
    assert.matches("operations cannot wait", got.refusal)
    assert.equal(42, got.row)
  end)

  it("are refused in apply, also in a replay", function()
    local dir, world = tmp.dir(), sim.new {}
    tmp.write(dir .. "/jobs.lua", "return { double = function(n) return 2 * n end }")
    world:cluster(tmp.write(dir .. "/app.lua", [[
      local pool = require("lunode.workers").start "jobs"
      return require("lunode.node").define { name = "app", start = function(self)
        local function apply(_, n) print(n, pcall(pool.call, pool, "double")) end
        local raft = self:replicate { state = {}, apply = apply }
        require("lunode.task").spawn(function()
          repeat until not select(2, raft:propose((pool:call("double", { 21 }))))
        end)
      end }]]), 1)
    world:run(5)
    world:kill "n1"
    world:restart "n1"
    world:run(5)
    local rest, count = world:get("n1"):output():gsub("42\tfalse\t[^\n]*apply cannot use workers", "")
    assert.is_true(count >= 3 and not rest:find "42\t", rest)
  end)
end)

describe("a worker with a store", function()
  it("sends no reply before its writes are stored", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/jobs.lua", [[
      local db, task = assert(require("lunode.store").open "data"), require "lunode.task"
      local function put() db:put("key", ("x"):rep(300000)) return "stored" end
      return {
        at_once = put,
        after_a_wait = function() task.sleep(0.001) return put() end,
        after_the_commit = function()
          local is_late = task.event()
          require("lunode.barrier").after_iteration(function() is_late:resolve(true) end)
          is_late:wait()
          return put()
        end,
      }]])
    tmp.write(dir .. "/main.lua", [[
      require("lunode.task").spawn(function()
        local pool <close> = require("lunode.workers").start("jobs", { count = 1 })
        local result, err = pool:call(arg[1])
        print(result or err.code)
      end)]])
    for _, name in ipairs { "at_once", "after_a_wait", "after_the_commit" } do
      local _, out, err = process.run { -- the limit makes the commit fail
        "sh", "-c", 'ulimit -f 200; exec "$0" run main.lua "$1"', lunode.bin, name, cwd = dir,
      }
      assert.equal("ECONNRESET\n", out, name .. err)
    end
  end)
end)
