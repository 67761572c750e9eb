-- What people do with the members of a running service: from the command line, on real processes.

local http = require "lunode.http"
local json = require "lunode.json"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local services = require "spec.support.services"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT = [[
return require("lunode.service").define {
  name = "adder",
  write = { add = function(ctx, n) ctx.store:put("n", (ctx.store:get "n" or 0) + n * 1) return ctx.store:get "n" end },
  metrics = function(ctx) return { sum = ctx.store:get "n" } end,
  check = function(ctx) return ctx.store:get "n" == 3 and { "three is unlucky" } or nil end,
}]]

describe("members of a service", function()
  local file, cluster, adder

  local function run(...)
    local code, out, err = lunode.run { ... }
    return code, out .. err
  end

  before_each(function()
    file = tmp.dir() .. "/adder.lua"
    tmp.write(file, SCRIPT)
  end)

  local function start(count, ...)
    cluster = services.start(file, count, ...)
    adder = service.connect(cluster.addresses, { timeout = 60 })
    assert.equal(1, adder:add(1))
  end

  after_each(function()
    adder:close()
  end)

  it("take new code together with `lunode reload`, or stay with the old one", function()
    start(3)
    tmp.write(file, (SCRIPT:gsub("n %* 1", "n * 10")))
    assert.same({ 0, "adder version 1 runs on all members\n" },
      { table.unpack({ lunode.run { "reload", cluster.data(2) } }, 1, 2) })
    assert.equal(11, adder:add(1))
    tmp.write(file, SCRIPT .. " oops")
    local code, out = run("reload", cluster.data(1))
    assert.equal(1, code)
    assert.truthy(out:find("the old code stays: adder.lua:6: <eof> expected near 'oops'", 1, true), out)
    tmp.write(file, (SCRIPT:gsub("adder", "other")))
    code, out = run("reload", cluster.data(1))
    assert.equal(1, code)
    assert.truthy(out:find("now defines another service", 1, true), out)
    assert.equal(21, adder:add(1))
  end)

  it("show up in `lunode cluster`, which changes them", function()
    start(3)
    local node = "--node=" .. cluster.addresses[1]
    assert.equal(0, (run("cluster", "wait", node)))
    assert.same({ 0, "n2 is now the leader\n" }, { run("cluster", "transfer", "n2", node) })
    wait.till(function() -- each tells its address a little later
      local code, out = run("cluster", "status", node)
      return code == 0 and out:find("n2 leads", 1, true) and out:find(cluster.addresses[3], 1, true)
    end, 20, "n3's address")
    assert.same({ 0, "n3 is now a learner\n" }, { run("cluster", "demote", "n3", node) })
  end)

  it("are backed up while they run, checked, dumped, and come back from the copy", function()
    start(1)
    local copy = cluster.dir .. "/copy"
    assert.equal(0, (run("backup", cluster.data(1), copy)))
    local code, out = run("check", copy)
    assert.equal(0, code, out)
    code, out = run("dump", copy)
    assert.equal(0, code)
    assert.truthy(out:find('\nrow "n" 1\n', 1, true), out)
    local address = "127.0.0.1:" .. ports.free()
    process.start { lunode.bin, "run", file, "--data", copy, "--listen", address }
    local restored <close> = service.connect({ address }, { timeout = 60 })
    assert.equal(2, restored:add(1))
  end)

  it("have the service itself say how it is", function()
    local port = ports.free()
    start(1, "--http", "127.0.0.1:" .. port)
    assert.equal(3, adder:add(2))
    local metrics = http.get("http://127.0.0.1:" .. port .. "/metrics").body
    assert.truthy(metrics:find("\nadder_sum 3\n", 1, true))
    assert.truthy(metrics:find("\nlunode_service_calls_total 2\n", 1, true))
    assert.equal(0, (run("backup", cluster.data(1), cluster.dir .. "/copy")))
    local code, out = run("check", cluster.dir .. "/copy")
    assert.equal(1, code)
    assert.truthy(out:find("damage: store: three is unlucky", 1, true), out)
  end)

  it("take what is saved, with --watch, and read their configuration again at SIGHUP", function()
    local config = tmp.dir() .. "/config.lua"
    tmp.write(config, 'log_level = "info"\n')
    start(1, "--watch", "--config", config)
    tmp.write(file, (SCRIPT:gsub("n %* 1", "n * 10")))
    local last = 1
    wait.till(function()
      local before = last
      last = adder:add(1)
      return last - before == 10
    end, 30, "the new code runs")
    cluster.nodes[1]:kill "HUP"
    wait.till(function()
      return cluster.nodes[1]:stderr():find "was read again"
    end, 30, "the configuration was read again")
    tmp.write(config, 'log_level = "wrong"\n')
    cluster.nodes[1]:kill "HUP"
    wait.till(function()
      return cluster.nodes[1]:stderr():find "stays unchanged: .*log_level"
    end, 30, "it says what is wrong")
    assert.equal(last + 10, adder:add(1))
  end)

  it("speak the Redis protocol, where they are asked to", function()
    local port = ports.free()
    start(1, "--redis-listen", "127.0.0.1:" .. port)
    local function redis(...)
      local _, out = process.run { "redis-cli", "-p", tostring(port), ... }
      return (out:gsub("\n+$", ""))
    end
    assert.equal("3", redis("adder.add", "2"))
    assert.equal("4", redis("ADD", "1"))
    assert.equal("PONG", redis "ping")
    assert.equal("ENOMETHOD adder has no operation ad; did you mean add?", redis("ad", "1"))
    assert.truthy(redis("add", "x"):find "^EHANDLER adder.lua:3: .*arguments as strings")
  end)

  it("speak HTTP with JSON, where they are asked to", function()
    local address = "127.0.0.1:" .. ports.free()
    start(1, "--http-listen", address)
    local client = http.client("http://" .. address)
    local function post(body, key)
      local response = assert(client:post("/add", body, { headers = { ["Idempotency-Key"] = key } }))
      return response.status, response.body
    end
    assert.same({ 200, "3" }, { post("[2]", "a") })
    assert.same({ 200, "3" }, { post("[2]", "a") })
    assert.same({ 200, "5" }, { post("[2]", "b") })
    assert.equal(500, (post '["x"]'))
    assert.equal(400, (post "{"))
    assert.equal(405, client:get("/add/2").status)
    assert.equal("POST", client:get("/add/2").headers.allow)
    assert.equal(400, client:get("/add/a%2F..").status)
    assert.equal(404, client:get("/nope").status)
    assert.same({ "add" }, json.decode(client:get("/").body).write)
    client:close()
  end)
end)

describe("members of a service with a password", function()
  it("want it of every client, and take another one at SIGHUP", function()
    local dir, redis_port, web = tmp.dir(), ports.free(), "127.0.0.1:" .. ports.free()
    local file, secret = tmp.write(dir .. "/adder.lua", SCRIPT), tmp.write(dir .. "/secret", "first\n")
    local cluster = services.start(file, 1, "--requirepass-file", secret, "--redis-listen", "127.0.0.1:" .. redis_port,
      "--http-listen", web, "--cluster-secret", ("s"):rep(32))
    local function add(password)
      local adder <close> = service.connect(cluster.addresses, { password = password, timeout = 30 })
      local result, err = adder:add(1)
      return result or err.code
    end
    assert.same({ "ENOAUTH", "EAUTH", 1 }, { add(), add "wrong", add "first" })

    local function redis(...)
      local _, out = process.run { "redis-cli", "--no-auth-warning", "-p", tostring(redis_port), ... }
      return (out:gsub("\n+$", ""))
    end
    assert.equal("NOAUTH this service requires a password", redis("add", "1"))
    assert.equal("2", redis("-a", "first", "add", "1"))
    assert.equal("3", redis("-a", "first", "--user", "default", "-3", "add", "1"))
    assert.equal("NOAUTH this service requires a password", redis("--user", "eve", "-a", "first", "add", "1"))

    local function curl(...)
      return select(2, process.run { "curl", "-s", "-d", "[1]", web .. "/add", ... })
    end
    assert.truthy(curl("-i"):find "^HTTP/1.1 401 .*WWW%-Authenticate: Basic")
    assert.equal("4", curl("-u", "default:first"))
    assert.equal("5", curl("-H", "Authorization: Bearer first"))

    local function status(password)
      local env = { LUNODE_REQUIREPASS = password }
      return (lunode.run { "cluster", "status", "--node", cluster.addresses[1], env = env })
    end
    assert.same({ 0, 1 }, { status "first", status "wrong" })
    local _, _, refusal = lunode.run { "cluster", "status", "--node", cluster.addresses[1] }
    assert.matches("LUNODE_REQUIREPASS", refusal)
    assert.equal("6\n", select(2, lunode.run { "attach", cluster.data(1), "-e", "adder:add(1)" }))

    tmp.write(secret, "second")
    cluster.nodes[1]:kill "HUP"
    wait.till(function()
      return cluster.nodes[1]:stderr():find "was read again"
    end, 30, "the configuration was read again")
    assert.same({ "EAUTH", 7 }, { add "first", add "second" })
  end)
end)

describe("lunode new service", function()
  it("writes one that passes its spec", function()
    local dir = tmp.dir()
    local code, out = process.run { lunode.bin, "new", "service", "shop", cwd = dir }
    assert.same({ 0, "created shop/ with shop.lua, shop_spec.lua and README.md, which lists the next steps\n" },
      { code, out })
    local seeds = os.getenv "LUNODE_FULL" ~= "1" and "--seeds=2" or nil
    code, out = process.run { lunode.bin, "test", seeds, cwd = dir .. "/shop", seconds = 100 }
    assert.equal(0, code, out)
    assert.equal(1, (process.run { lunode.bin, "new", "service", "shop", cwd = dir }))
    assert.equal(2, (process.run { lunode.bin, "new", "service", "../shop", cwd = dir }))
  end)
end)
