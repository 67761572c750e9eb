-- A reload works on every member or changes nothing, and refuses no client of the service's own listeners.
local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local sim_it = tier.directed(sim_it)

local MODULES = 'local http, task = require "lunode.http", require "lunode.task"'

local function fields(edition, first, options, last)
  return ([[read = { edition = function() return %q end }, serve = function(node)
    %s
    assert(http.listen(ADDRESS or node.host .. ":81", { ["GET /"] = function() return %q end }, { %s }))
    %s
  end]]):format(edition, first or "", edition, options or "", last or "")
end

describe("a reload with serve", function()
  local cluster, seen, is_over

  -- Two visitors for each member: one keeps its connection, and one connects for each request.
  local function start(world)
    cluster, seen, is_over = kit.start(world, kit.script(fields "one", MODULES), { members = 3 }), {}, false
    cluster:settle()
    world:run(1)
    world:node("visitors", function()
      local task = require "lunode.task"
      local function visit(name, headers)
        local stream
        while not is_over do -- not lunode.http's client, which would retry on a connection that was closed
          stream = stream or task.connect(name, 81)
          local text = stream and stream:write("GET / HTTP/1.1\r\nHost: a\r\n" .. headers .. "\r\n") and stream:read()
          seen[name .. headers] = text and text:match "\r\n\r\n(.*)"
          seen.lost = seen.lost or not text and name .. headers or nil
          if stream and (not text or text:lower():find "connection: close") then
            stream:close()
            stream = nil
          end
          task.sleep(0.001)
        end
      end
      for _, name in ipairs { "n1", "n2", "n3" } do
        task.spawn(visit, name, "")
        task.spawn(visit, name, "Connection: close\r\n")
      end
    end)
  end

  local function deploy(...)
    local results
    for name in pairs(cluster.files) do
      cluster.files[name] = kit.source(fields(...), MODULES)
    end
    cluster:inside("n1", function(member)
      results = table.pack(member.upgrades:reload(10))
    end)
    cluster:till("the reload", function() return results end)
    return results[2] and results[2].message, results[3]
  end

  local function expect(page, edition)
    cluster.world:run(0.05)
    assert.is_nil(seen.lost)
    for _, text in pairs(seen) do
      assert.equal(page, text)
    end
    assert.equal(edition or page, cluster:call("n2", "edition"))
  end

  after_each(function()
    is_over = true
  end)

  sim_it("loses no request, however serve starts", { seeds = 1, full = 20 }, function(world)
    start(world)
    assert.is_nil((deploy "two"))
    expect "two"
    assert.is_nil((deploy("three", "task.sleep(0.2)")))
    expect "three"
    assert.is_nil((deploy("four", 'assert(pcall(task.sleep, 0))', nil, "task.sleep(1e6)")))
    expect "four"
  end)

  sim_it("changes nothing if serve fails, even on one member", { seeds = 1, full = 10 }, function(world)
    start(world)
    assert.matches("^serve fails: script.lua:5: .*maxbody", (deploy("two", nil, "maxbody = 1")))
    expect "one"
    assert.matches("^n3: serve fails: script.lua:6: only here",
      (deploy("two", nil, nil, 'if node.id == "n3" then error "only here" end')))
    expect "one"
    assert.is_nil((deploy "three"))
    expect "three"
  end)

  sim_it("keeps the old listeners, and says so, if serve fails later", { seeds = 1, full = 10 }, function(world)
    start(world)
    local err, failure = deploy("two", 'node:call "edition"', nil, 'error "too late"')
    assert.is_nil(err)
    assert.matches("^n1: script.lua:6: too late; n2: .*; n3: ", failure)
    world:run(1.5) -- it fails again
    expect("one", "two")
    assert.is_nil(cluster:member("n1").serving:problem())
    assert.same({}, { deploy "three" })
    expect "three"
  end)
end)

describe("lunode reload", function()
  local dir, page

  before_each(function()
    dir, page = tmp.dir(), "127.0.0.1:" .. ports.free()
  end)

  local function save(definition, before)
    tmp.write(dir .. "/s.lua", kit.source(definition, MODULES .. (before or "")))
  end

  local function start(...)
    local node = lunode.start {
      "run", dir .. "/s.lua", "--data", dir .. "/data", "--listen", "127.0.0.1:0", "--http", page, ...
    }
    wait.till(function() return node:stderr():find "is now running" end)
    return node
  end

  local function reload()
    local code, _, errors = lunode.run { "reload", dir .. "/data" }
    return code .. " " .. errors:gsub("[^\n]*changed[^\n]*\n", ""):gsub("lunode: switching[^\n]*\n", "")
  end

  local function get(address, path)
    local response = require("lunode.http").get(("http://%s%s"):format(address, path or "/"))
    return response and response.status .. " " .. response.body
  end

  it("reports a serve that fails, as /readyz does while the port is closed", function()
    local site = "127.0.0.1:" .. ports.free()
    local address = (" local ADDRESS = %q"):format(site)
    save(fields("one", 'error "at once"'), address)
    local node = start()
    wait.till(function() return (get(page, "/readyz") or ""):find "^503 .*serve has failed: s.lua:4: at once" end)
    save(fields "two", address)
    assert.equal("0 ", reload())
    assert.matches("^200", get(page, "/readyz"))
    save(fields("three", "task.sleep(0)", "maxbody = 1"), address)
    assert.matches("^4 .*its serve has failed on .*maxbody", reload())
    assert.equal("200 two", get(site))
    save(fields "four", (address:gsub("127.0.0.1", "0.0.0.0"))) -- the same port at another address
    assert.equal("0 ", reload())
    assert.equal("200 four", get(site))
    node:kill "TERM"
    assert.equal(0, node:wait(30))
  end)

  for name, call in pairs {
    ["http.listen"] = 'http.listen("127.0.0.1:PORT", {})',
    ["task.listen"] = 'task.listen("127.0.0.1", PORT, nil, print)',
    ["rpc.serve"] = 'require("lunode.rpc").serve("127.0.0.1:PORT", {})',
  } do
    it("is not ready while " .. name .. " fails in a serve that ignores its result", function()
      local taken <close> = assert(require("lunode.tcp_server").listen("127.0.0.1", 0, {}))
      save(("serve = function() %s end"):format((call:gsub("PORT", (select(2, taken:sock()))))))
      start()
      wait.till(function() return (get(page, "/readyz") or ""):find "^503 .*serve has failed: .*already in use" end)
    end)
  end

  it("is ready if serve catches a failed listen, or one of its tasks gets that result", function()
    local taken <close> = assert(require("lunode.tcp_server").listen("127.0.0.1", 0, {}))
    save(([[serve = function()
      local function listen() return task.listen("127.0.0.1", %d, nil, print) end
      assert(not pcall(listen))
      assert(select(3, task.spawn(listen):join()) == "EADDRINUSE")
    end]]):format((select(2, taken:sock()))))
    start()
    wait.till(function() return (get(page, "/readyz") or ""):find "^200" end)
  end)

  it("gives requests the time of --reload-grace, and logs those that it cuts off", function()
    local site = "127.0.0.1:" .. ports.free()
    local SLOW = [[serve = function() assert(http.listen(%q, {
      ["GET /slow"] = function() require("lunode.logger").info "waiting" task.sleep(1e6) end })) end, version = %d]]
    save(SLOW:format(site, 1))
    local node = start("--reload-grace", "1")
    process.start { "curl", "-s", "--noproxy", "*", "--retry", "30", "--retry-connrefused", site .. "/slow" }
    wait.till(function() return node:stderr():find "waiting" end)
    save(SLOW:format(site, 2))
    assert.equal("0 ", reload())
    wait.till(function() return node:stderr():find("1 request after 1 s (--reload-grace): GET /slow", 1, true) end)
  end)

  it("hands over TLS listeners and Unix sockets", function()
    local site, certificate = "127.0.0.1:" .. ports.free(), require("spec.support.certificate").make "site"
    local function edition(name)
      save(fields(name, ("assert(http.listen(%q, { ['GET /'] = function() return %q end }))"):format(
        "unix:" .. dir .. "/site.sock", name), ("tls = { cert = %q, key = %q }"):format(certificate,
        certificate)), (" local ADDRESS = %q"):format(site))
    end
    local function curl(...)
      return (select(2, process.run { "curl", "-s", "--noproxy", "*", "--cacert", certificate, ... }))
    end
    edition "one"
    local node = start()
    wait.till(function() return curl("https://" .. site) == "one" end)
    edition "two"
    assert.equal("0 ", reload())
    assert.same({ "two", "two" }, { curl("https://" .. site), curl("--unix-socket", dir .. "/site.sock", "http://a/") })
    node:kill "TERM"
    assert.equal(0, node:wait(30))
    assert.is_nil(os.remove(dir .. "/site.sock"))
  end)

  it("warns if it removes what pending work needs", function()
    save [[write = { remind = function() end, unused = function() end, plan = function(ctx)
      ctx:after(3600, "remind") ctx:after(3600, "remind") end }]]
    start()
    assert.equal(0, (lunode.run { "attach", dir .. "/data", "-e", "assert(not select(2, s:plan()))" }))
    save "write = { plan = function() end }"
    assert.matches("^0 .*warning: the new code lacks what pending work needs: remind %(2%)%.", reload())
    assert.equal("0 ", reload())
  end)
end)

describe("a new service", function()
  for _, members in ipairs { 1, 3 } do
    sim_it(("of %d starts although a full disk takes a timer's entry before the code"):format(members), { seeds = 2 },
      function(world)
        local script = kit.script([[
          timers = { tick = 0.1 }, write = { tick = function(ctx) ctx.store:put("ticked", true) end },
          read = { get = function(ctx) return ctx.store:get "ticked" end }]], "--" .. ("x"):rep(1 << 14))
        local cluster = kit.start(world, script, { members = members, entry_bytes = 200 })
        cluster:till("a leader", function()
          for _, member in pairs(cluster.members) do
            if member.driver:is_leader() then
              return true
            end
          end
        end)
        world:fault { kind = "disk_enospc", nodes = cluster.names, duration = 2 }
        world:run(5)
        assert.is_true(cluster:call(cluster:settle(), "get"))
      end)
  end
end)
