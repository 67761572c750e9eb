-- A web server's start and stop as its load balancer and systemd see them, for whole simulated processes.

local cli = require "spec.support.simulated_cli"
local sim = require "lunode.sim"

local HEAD = [[
local http, readiness, task = require "lunode.http", require "lunode.readiness", require "lunode.task"
local function listen()
  return assert(http.listen("0.0.0.0:80", { ["GET /:seconds"] = function(request)
    return function(write)
      for _ = 1, tonumber(request.params.seconds) do
        task.sleep(1)
        write "."
      end
    end
  end }))
end
local function listen_after(seconds)
  local hold = readiness.hold "no keys"
  task.spawn(function()
    task.sleep(seconds)
    listen()
    hold:close()
  end)
end
]]

local SERVICE = HEAD .. [[return require("lunode.service").define { name = "app", read = { get = function() end },
  serve = function() %s end }]]
local CUSTOM = HEAD .. 'return require("lunode.node").define { name = "app", start = function() %s end }'

local world, node, told

local function notify(text)
  told = told .. text:match "%C*" .. ";"
  return true
end

local function start(script, ...)
  world, told = sim.new(), ""
  node = cli.start(world, "a", { "run", "./app.lua", "--data=/data", "--http=0.0.0.0:8000", ... }, {
    files = { ["./app.lua"] = script },
    notify = notify,
  })
  world:run(3)
end

local function start_kv(script, ...)
  world, told = sim.new(), ""
  node = cli.start(world, "a", { "kv", "--load=./app.lua", "--data=/a", "--http=0.0.0.0:8000", ... }, {
    files = { ["./app.lua"] = HEAD .. script },
    notify = notify,
  })
  world:run(3)
end

local function reload(script)
  node.disk.files["./app.lua"] = script
  node:signal "HUP"
  world:run(3)
end

-- SIGHUP does not reload the --load files.
local function reload_kv(script)
  node.disk.files["./app.lua"] = HEAD .. script
  cli.start(world, "admin" .. world.now, { "reload", "/a" }, { files = {} })
  world:run(3)
end

-- Returns a function that waits for the body.
local function request(target)
  local body
  world:node("client" .. world.now, function(url, done)
    require("lunode.http").get(url, { callback = function(response) done(response and response.body or "failed") end })
  end, { "http://a:" .. target, function(text) body = text end })
  world:run(0.1)
  return function()
    assert(world:run_until(function() return body end, 60))
    return body
  end
end

local function readyz()
  return request "8000/readyz"()
end

local function stop()
  local began = world.now
  node:signal "TERM"
  assert(world:run_until(function() return node.exit_code end, 100))
  assert.not_matches("exiting although", node:output "stderr")
  return world.now - began
end

for kind, script in pairs {
  ["a service"] = SERVICE, ["a custom node"] = CUSTOM,
  ["a plain script"] = HEAD .. 'assert(require("lunode.metrics").listen "0.0.0.0:8000") %s',
} do
  it(kind .. " is ready once its last hold is closed", function()
    start(script:format 'local first = readiness.hold "first" listen_after(40) first:close() first:close()')
    world:run(35)
    assert.equal("no keys\n", readyz())
    assert.not_matches("READY", told)
    world:run(5)
    assert.same({ "ok\n", "." }, { readyz(), request "80/1"() })
    assert.equal("READY=1;", (told:gsub("STATUS=.-;", "")))
  end)
end

it("a plain script without a listener becomes ready inside task.run, unless it has a hold", function()
  local function told_within(seconds, prefix)
    world, told = sim.new(), ""
    cli.start(world, "a", { "run", "./app.lua" }, {
      files = { ["./app.lua"] = HEAD .. prefix .. " task.run(task.sleep, 60)" },
      env = { NOTIFY_SOCKET = "/notify" },
      notify = notify,
    })
    world:run(seconds)
    return told
  end
  assert.equal("", told_within(4, ""))
  assert.equal("READY=1;", told_within(6, ""))
  assert.not_matches("READY", told_within(30, 'local hold = readiness.hold "loading"'))
end)

it("a plain script's own loop does not wait for the time at which the script counts as ready", function()
  world = sim.new()
  cli.start(world, "a", { "run", "./app.lua" }, {
    files = { ["./app.lua"] = [[local loop = require "lunode.loop"
      loop.timer(0.1, function() end)
      loop.run()
      require("lunode.supervisor").notify "RETURNED"]] },
    env = { NOTIFY_SOCKET = "/notify" },
    notify = notify,
  })
  told = ""
  world:run(1)
  assert.matches("^RETURNED;", told)
end)

it("a plain script is ready while it serves inside task.run, but not if its listen fails in a task", function()
  start(HEAD .. "task.run(function() listen() task.sleep(60) end)")
  assert.equal("READY=1;", told)
  local lunode = require "spec.support.lunode"
  local tmp = require "lunode.test.tmp"
  local script = tmp.write(tmp.dir() .. "/app.lua", HEAD .. [[
    require("lunode.supervisor").notify = print
    task.spawn(function()
      local first <close> = assert(http.listen("127.0.0.1:0", {}))
      assert(http.listen(first:address(), {}))
    end)]])
  assert.same({ 1, "" }, { table.unpack({ lunode.run { "run", script } }, 1, 2) })
end)

for kind, script in pairs { ["a service"] = SERVICE, ["a custom node"] = CUSTOM } do
  describe(kind, function()
    it("keeps no hold of replaced or refused code", function()
      start(script:gsub("local function listen%(", 'readiness.hold "top" %0'):format "listen()")
      assert.equal("top\n", readyz())
      reload(script:format 'readiness.hold "second" listen()')
      assert.equal("second\n", readyz())
      assert.not_matches("READY", told)
      reload(script:format "listen()")
      reload(script:format 'readiness.hold "refused" error "a bug"')
      assert.equal("ok\n", readyz())
      assert.matches("READY", told)
    end)

    for _, is_replaced in ipairs { false, true } do
      local function download(...)
        start(script:format "listen()", "--reload-grace=60", ...)
        local body = request "80/20"
        if is_replaced then
          reload(script:format "listen() local _")
        end
        return stop(), body()
      end

      it("gives a download the time of --shutdown-grace" .. (is_replaced and ", also in old code" or ""), function()
        local seconds, body = download "--shutdown-grace=60"
        assert.same({ true, ("."):rep(20) }, { seconds < 22, body })
        seconds, body = download()
        assert.same({ 2, "failed" }, { seconds // 1, body })
        assert.matches("cuts off 1 request after 2 s (--shutdown-grace): GET /:seconds", node:output "stderr", 1, true)
      end)
    end

    it("exits at once after reloads of a listener with proxy_protocol, and during a fetch of keys", function()
      local code = [[assert(http.listen("0.0.0.0:81", {}, { proxy_protocol = true }))
        local keys = require("lunode.jwt").key_set("http://127.0.0.1:82/", { min_interval = 60 })
        task.spawn(keys.wait, keys)]]
      start(script:format(code), "--reload-grace=60")
      reload(script:format(code .. " local _"))
      reload(script:format(code))
      assert.is_true(stop() < 1)
    end)
  end)
end

for kind, case in pairs {
  ["a service"] = { script = SERVICE, start = start, reload = reload },
  ["a custom node"] = { script = CUSTOM, start = start, reload = reload },
  kv = { script = "%s", start = start_kv, reload = reload_kv },
} do
  describe(kind .. ", while new code holds,", function()
    local function replace(code)
      case.reload(case.script:format(code))
    end

    before_each(function()
      case.start(case.script:format 'assert(http.listen("0.0.0.0:80", { ["GET /1"] = function() return "old" end }))',
        "--shutdown-grace=5")
    end)

    it("serves with its old listeners until their ports are taken", function()
      replace "listen_after(40)"
      for _ = 1, 3 do
        assert.same({ "ok\n", "old" }, { readyz(), request "80/1"() })
        world:run(11)
      end
      world:run(5)
      assert.same({ "ok\n", "." }, { readyz(), request "80/1"() })
      assert.is_true(stop() < 1)
    end)

    it("keeps its old listeners through further reloads, also refused ones", function()
      replace "listen_after(40)"
      replace 'listen() error "a bug"'
      replace "listen_after(10)"
      assert.same({ "ok\n", "old" }, { readyz(), request "80/1"() })
      world:run(10)
      assert.equal(".", request "80/1"())
    end)

    it("closes an old port that the new code does not open", function()
      replace 'local hold = readiness.hold "no keys" task.spawn(function() task.sleep(10) hold:close() end)'
      assert.equal("old", request "80/1"())
      world:run(10)
      assert.same({ "ok\n", "failed" }, { readyz(), request "80/1"() })
    end)

    it("closes its old listeners at SIGTERM", function()
      replace "listen_after(40)"
      assert.is_true(stop() < 1)
    end)
  end)
end

describe("kv", function()
  it("is ready once the holds of its --load files have ended", function()
    start_kv "listen_after(10)"
    assert.equal("no keys\n", readyz())
    assert.not_matches("READY", told)
    world:run(10)
    assert.same({ "ok\n", "." }, { readyz(), request "80/1"() })
    assert.matches("READY", told)
  end)

  it("gives a download the time of --shutdown-grace, and accepts no other", function()
    start_kv("listen()", "--shutdown-grace=60")
    local body = request "80/20"
    node:signal "TERM"
    assert.equal("failed", request "80/1"())
    assert.matches("shutting down", readyz())
    assert.same({ true, ("."):rep(20) }, { stop() < 22, body() })
  end)

  it("cuts off a download that takes longer", function()
    start_kv("listen()", "--shutdown-grace=5")
    local body = request "80/20"
    assert.same({ 5, "failed" }, { stop() // 1, body() })
    assert.matches("cuts off 1 request after 5 s", node:output "stderr")
  end)
end)

it("a plain script can finish its requests at SIGTERM, as the guide shows", function()
  local guide <close> = assert(io.open "docs/guide/load-balancer.md")
  local snippet = guide:read("a"):match "\n    (local status = .-\n    end%))\n"
  start(HEAD .. 'local loop, metrics = require "lunode.loop", require "lunode.metrics" local server = listen()\n'
    .. snippet)
  local body = request "80/20"
  assert.same({ true, ("."):rep(20) }, { stop() < 22, body() })
end)

describe("a service", function()
  it("is not ready while its serve raises, however late", function()
    start(SERVICE:format 'error "a bug"')
    world:run(20)
    assert.matches("serve has failed", readyz())
    assert.matches("STATUS=serve has failed: [^;]*a bug;$", told)
    reload(SERVICE:format 'task.sleep(2) error "a bug"')
    for _ = 1, 50 do
      assert.matches("serve has failed", readyz())
    end
  end)

  it("reports its start without a leader, so that the other members can be started", function()
    start(SERVICE:format "listen()", "--id=a", "--cluster-listen=0.0.0.0:7001", "--cluster-init=a=a:7001,b=b:7001",
      "--cluster-secret=" .. ("s"):rep(32))
    assert.not_matches("READY", told)
    world:run(3)
    assert.matches("READY", told)
  end)
end)
