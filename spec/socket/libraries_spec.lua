-- Libraries that use TLS through LuaSec, or wait inside their own coroutines.

local certificate = require "spec.support.certificate"
local lunode = require "spec.support.lunode"
local service = require "lunode.service"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function run(...)
  local code, out, err = lunode.run { "run", "spec/socket/libraries.lua", ... }
  assert.same({ 0, "" }, { code, err })
  return out
end

describe("after install()", function()
  it("socket.http speaks https, and verifies certificates as it was asked to", function()
    assert.matches([[
^default	hello
trusted	200
untrusted	[^
]*certificate[^
]*
ciphers	[^
]*does not support the parameter 'ciphers'; remove it
before	closed	closed
name	server	TLSv1.3
localhost	true
another.example	false
$]], run("https", certificate.make "server", certificate.make "other"))
  end)

  it("redis-lua runs transactions and subscriptions", function()
    assert.equal("transaction\t2\nmessage\thello\n", run("redis", tostring(lunode.kv().port)))
  end)

  local function simulate(body)
    local world = sim.new()
    local node = world:node("n", function()
      require("lunode.socket").install()
      require("lunode.task").spawn(body, require "lunode.task", coroutine, print)
    end)
    world:run(10)
    return node:output()
  end

  it("a task waits inside nested coroutines, whose own yields and errors are unchanged", function()
    local expected = "1\tnil\t2\ntrue\tback\nfalse\tfailed\nfalse\tcannot resume dead coroutine\n"
    assert.equal(expected, simulate(function(task, coroutine, print)
      local outer = coroutine.create(function()
        print(coroutine.wrap(function()
          task.sleep(1)
          coroutine.yield(1, nil, 2)
        end)())
        task.yield()
        error(coroutine.yield "back", 0)
      end)
      print(coroutine.resume(outer))
      print(coroutine.resume(outer, "failed"))
      print(coroutine.resume(outer))
    end))
  end)

  it("a coroutine that waits gets its task's deadline, and no other task can resume it", function()
    local expected = "false\tcannot resume non-suspended coroutine\nfalse\ttimed out\n"
    assert.equal(expected, simulate(function(task, coroutine, print)
      local thread = coroutine.create(task.sleep)
      task.spawn(function()
        print(coroutine.resume(thread))
      end)
      task.with_timeout(1, function()
        print(coroutine.resume(thread, 5))
      end)
    end))
  end)

  it("a wait still raises where its yield could not reach the task", function()
    assert.matches("only the task itself can wait", simulate(function(task, coroutine, print)
      string.gsub("x", "x", function()
        print(pcall(coroutine.wrap(task.sleep), 1))
      end)
    end))
  end)
end)

describe("a service that calls install()", function()
  local function script(text)
    local path = tmp.dir() .. "/s.lua"
    tmp.write(path, 'require("lunode.socket").install()\n' .. text)
    return path
  end

  -- The text of a service that prints the page of a TLS server of its own.
  local function fetching(cert)
    return ([[
local https, server = require "ssl.https", require "lunode.http"
return require("lunode.service").define { name = "s", read = { none = function() end }, serve = function()
  local own = assert(server.listen("127.0.0.1:0", { ["GET /"] = function() return "hello" end },
    { tls = { cert = %q } }))
  require("lunode.logger").warn("fetched %%s", (https.request("https://127.0.0.1:" .. own:address():match "%%d+$")))
end }]]):format(cert)
  end

  it("gets the replacement for LuaSec", function()
    local path = script(fetching(certificate.make "server"))
    local node = lunode.start { "run", path, "--data", tmp.dir() .. "/data", "--listen", "127.0.0.1:0" }
    wait.till(function() return node:stderr():find "fetched" or node:stderr():find "serve failed" end, 30)
    assert.matches("fetched hello", node:stderr())
  end)

  sim_it("runs in the simulator, also with a further C module", { seeds = 1 }, function(world)
    service.simulate(world, script('require "lfs"\n' .. fetching "cert.pem"), 1, { pure = { "lfs" } })
    world:run(5)
    assert.matches("fetched hello", world:get("n1"):output())
  end)

  sim_it("has the idle sockets of serve closed at a reload", { seeds = 1 }, function(world)
    local open = 0
    world:node("peer", function()
      assert(require("lunode.tcp_server").listen("0.0.0.0", 80, {
        on_connect = function() open = open + 1 end,
        on_close = function() open = open - 1 end,
      }))
    end)
    local _, files = service.simulate(world, script [[
local socket, ssl = require "socket", require "ssl"
return require("lunode.service").define { name = "s", read = { none = function() end }, serve = function()
  assert(socket.connect("peer", 80))
  assert(socket.tcp():connect("peer", 80))
  assert(ssl.wrap(assert(socket.connect("peer", 80)), { mode = "client" }))
end }]], 1)
    world:run(5)
    assert.equal(3, open)
    collectgarbage()
    files.n1 = files.n1 .. " -- changed"
    world:get("n1"):signal "HUP"
    world:run(10)
    assert.equal(2, select(2, world:get("n1"):output():gsub("is now running", "")))
    assert.equal(3, open)
  end)
end)

describe_both("stream:start_tls", function(world)
  it("secures an open stream, unless plaintext is unread", function()
    local cert = certificate.make "server"
    world:await(function()
      local outcomes = world.task.channel(2)
      local server <close> = assert(world.task.listen("127.0.0.1", 0, {}, function(stream)
        stream:read_line()
        stream:write "go\n"
        local ok, _, code = stream:start_tls { cert = cert }
        outcomes:send(ok and stream:read_line() or code)
      end))
      for _, case in ipairs { { "start\n", "secret" }, { "start\ninjected\n", "ETLS" } } do
        local stream <close> = assert(world.task.connect("127.0.0.1", (select(2, server:sock()))))
        stream:write(case[1])
        if stream:read_line() and stream:start_tls { ca = cert } then
          stream:write "secret\n"
        end
        assert.equal(case[2], outcomes:receive())
      end
    end)
  end)
end)
