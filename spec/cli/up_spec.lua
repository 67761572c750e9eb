-- `lunode up`, on real processes. docs/guide/cluster.md covers the failover and restart of an unsharded kv.
local body = require "lunode.test.body"
local json = require "lunode.json"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tcp_server = require "lunode.tcp_server"
local tier = require "spec.support.tier"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SHARDED = [[
return require("lunode.service").define {
  name = "pages", sharded = true, keys = { visit = 1 },
  write = { visit = function(ctx)
    ctx.store:put("visits", (ctx.store:get "visits" or 0) + 1)
    return ctx.store:get "visits"
  end },
}]]

-- A cluster needs a block of ports, so each test gets a loopback address that nothing else uses.
local function workspace()
  local host = ("127.%d.%d.%d"):format(loop.random(1, 254), loop.random(1, 254), loop.random(1, 254))
  local self = { dir = tmp.dir(), host = host }
  local function words(...)
    return { "up", "--listen", host .. ":7001", cwd = self.dir, ... }
  end
  function self.start(...)
    body.extend()
    local up = lunode.start(words(...))
    wait.till(function()
      return up:stdout():find "Ctrl%-C\n$" or not up:is_alive()
    end, 120)
    assert.is_true(up:is_alive(), up:stderr())
    return up
  end
  function self.refuses(expected_code, pattern, ...)
    local code, out, err = lunode.run(words(...))
    assert.same({ expected_code, "" }, { code, out }, err)
    assert.matches(pattern, err:match "[^\n]*\n$")
  end
  function self.pid(name)
    return assert(tmp.read(("%s/cluster/%s.pid"):format(self.dir, name))):match "%d+"
  end
  function self.groups()
    local code, out = lunode.run { "cluster", "groups", "--node", host .. ":7001", "--format", "json" }
    return code, json.decode(out)
  end
  function self.get(port, path)
    return (select(2, process.run { "curl", "-s", "--noproxy", "*", ("http://%s:%d%s"):format(host, port, path) }))
  end
  return self
end

local function is_running(pid)
  local state = (tmp.read("/proc/" .. pid .. "/stat") or ""):match "^.*%) (%a)"
  return state ~= nil and state ~= "Z" and state ~= "X"
end

describe("lunode up", function()
  it("starts 25 members", function()
    local here = workspace()
    tmp.write(here.dir .. "/idle.lua", 'return require("lunode.node").define { name = "idle", start = function() end }')
    assert.matches("^idle is ready: 25 members", here.start("idle.lua", "--members", "25"):stdout())
  end)

  it("passes on a script's settings that have the names of options which it manages", function()
    local here = workspace()
    tmp.write(here.dir .. "/team.lua", [[return require("lunode.node").define {
      name = "team", settings = { group = "none", topology = "none" },
      start = function(self) io.stderr:write(self.settings.group, " in a ", self.settings.topology, "\n") end,
    }]])
    here.refuses(2, "%-%-join cannot be passed to the nodes", "team.lua", "--", "--join", "127.0.0.1:1")
    local up = lunode.start {
      "up", "team.lua", "--members", "1", "--listen", here.host .. ":7001", "--", "--group", "red",
      cwd = here.dir, env = { LUNODE_TOPOLOGY = "ring" },
    }
    wait.till(function() return up:stderr():find " in a %a+\n" or not up:is_alive() end, 120)
    assert.matches("red in a ring", up:stderr())
  end)

  it("gives each member its own port setting, and is ready even if a fixed port is taken", function()
    local here = workspace()
    tmp.write(here.dir .. "/site.lua", [[local http, service = require "lunode.http", require "lunode.service"
      return service.define { name = "site", settings = { port = 9000, is_fixed = false }, serve = function(node)
        local port = service.settings.is_fixed and 9000 or service.settings.port
        assert(http.listen(node.host .. ":" .. port, { ["GET /"] = function() return node.id end }))
      end }]])
    local up = here.start("site.lua", "--members", "2", "--", "--port", "9100")
    assert.matches("node n2: [^\n]*, port 9101\n", up:stdout())
    wait.till(function() return here.get(9100, "/") .. here.get(9101, "/") == "n1n2" end)
    up:kill "TERM"
    assert.equal(0, up:wait(30))
    assert.not_matches("more than once", up:stdout() .. up:stderr())
    here.start("site.lua", "--", "--is-fixed")
  end)

  it("lets a request finish within the members' --shutdown-grace", function()
    local here = workspace()
    tmp.write(here.dir .. "/slow.lua", ([[return require("lunode.node").define { name = "slow", start = function()
      assert(require("lunode.http").listen("%s:9000", { ["GET /"] = function()
        io.stderr:write "has begun\n"
        require("lunode.task").sleep(13) -- longer than `up` waits without the option
        return "complete"
      end }))
    end }]]):format(here.host))
    local up = here.start("slow.lua", "--members", "1", "--", "--shutdown-grace", "600")
    local curl = process.start { "curl", "-s", "--noproxy", "*", ("http://%s:9000/"):format(here.host) }
    wait.till(function() return up:stderr():find "has begun" end, 120)
    up:kill "TERM"
    assert.same({ 0, 0, "complete" }, { up:wait(120), curl:wait(120), curl:stdout() })
  end)

  it("restarts with the same options after a reload has removed a setting", function()
    local here = workspace()
    local script = 'return require("lunode.service").define { name = "shop", settings = { vat = 19, %s } }'
    tmp.write(here.dir .. "/shop.lua", script:format 'region = "us"')
    local up = here.start("shop.lua", "--members", "1", "--", "--region", "eu")
    tmp.write(here.dir .. "/shop.lua", script:format "")
    assert.equal(0, (lunode.run { "reload", "cluster", cwd = here.dir }))
    for _, dir in ipairs { "cluster", "cluster/n1" } do
      assert.matches("code on n1: version 1", (select(2, lunode.run { "cluster", "status", "--data", dir,
        cwd = here.dir })))
    end
    up:kill "TERM"
    assert.equal(0, up:wait(30))
    here.refuses(2, "%-%-colour", "shop.lua", "--", "--colour", "red")
    here.start("shop.lua", "--", "--region", "eu")
  end)

  local function runner(here)
    return function(...)
      local code, out, err = lunode.run { cwd = here.dir, ... }
      return code .. " " .. out .. err
    end
  end

  it("has a directory that the other commands take for the whole cluster", function()
    local here = workspace()
    local up, run = here.start("--members", "2"), runner(here)
    assert.matches("no %-%-load files", run("reload", "cluster"))
    assert.matches("^0 ", run("cluster", "status", "--data", "cluster"))
    assert.matches("^0 ", run("cluster", "status", "--data", "cluster/n1"))
    assert.matches("^0 backed up cluster/n1 to copy:", run("backup", "cluster/", "copy"))
    assert.matches("^0 exported 0 keys", run("export", "cluster", "dump.rdb"))
    up:kill "TERM"
    up:wait()
    assert.matches("^0 .*cluster/n1: no damage.*cluster/n2: no damage", run("check", "cluster"))
    assert.matches('^0 member "cluster/n1"\n.+\nmember "cluster/n2"\n.', run("dump", "cluster"))
    assert.matches("^1 .*no member is running.* such as cluster/n1", run("backup", "cluster", "stale"))
    assert.matches("^1 .*`lunode cluster recover cluster/n1`", run("cluster", "recover", "cluster"))
    tmp.write(here.dir .. "/cluster/n1/FORMAT", "damaged")
    assert.matches("^1 .*cluster/n2: no damage", run("check", "cluster"))
  end)

  it("has a directory whose backup has every group, or every member of a custom node", function()
    local here = workspace()
    local run = runner(here)
    tmp.write(here.dir .. "/pages.lua", SHARDED)
    local up = here.start("pages.lua", "--members", "1", "--groups", "2", "--data", "pages")
    assert.matches("^0 .*backed up 2 groups of pages", run("backup", "pages", "groups"))
    assert.matches("^1 .*`lunode backup %-%-continuous pages/n1 log/g1`", run("backup", "--continuous", "pages", "log"))
    assert.matches("^1 .*`lunode backup pages OUT`", run("export", "pages", "dump.rdb"))
    up:kill "TERM"
    up:wait()
    tmp.write(here.dir .. "/own.lua",
      'return require("lunode.node").define { name = "own", start = function(self) self.store:put("id", self.id) end }')
    here.start("own.lua", "--members", "2")
    assert.matches("^0 ", run("backup", "cluster", "members"))
    assert.matches('key "id" "n2"', run("dump", "members/n2"))
    assert.matches("^1 .*members is not empty", run("backup", "cluster", "members"))
  end)

  describe("runs the restored backup of its directory, beside the original, and again after a restart:", function()
    local BOTH = [[return require("lunode.node").define { name = "both", start = function(self)
      local state = { sum = 0 }
      local function add() state.sum = state.sum + 1 return true end
      local raft = self:replicate { state = state, forward = true, apply = add }
      self:serve {
        write = function() self.store:put("own", self.id) assert(raft:propose "add") end,
        read = function() raft:read() return ("%s %d"):format(self.store:get "own", state.sum) end,
      }
    end }]]
    local OWN = [[return require("lunode.node").define { name = "own", start = function(self)
      self:serve {
        write = function() self.store:put("own", self.id) return true end,
        read = function() return self.store:get "own" end,
      }
    end }]]
    local KINDS = {
      { name = "kv", write = "redis(A):incr 'n'", read = "redis(A):get 'n'", expected = { '"2"', '"2"' } },
      { name = "sharded kv", words = { "--groups", "2" }, write = "redis(A):incr 'a', redis(A):incr 'b'",
        read = "redis(A):get 'a' .. redis(A):get 'b'", expected = { '"22"', '"22"' } },
      { name = "a service", script = [[return require("lunode.service").define { name = "sum",
          write = { write = function(ctx) ctx.store:put("n", (ctx.store:get "n" or 0) + 1) end },
          read = { read = function(ctx) return ctx.store:get "n" end },
        }]], expected = { "2", "2" } },
      { name = "a custom node", script = OWN, expected = { '"n1"', '"n2"' } },
      { name = "a custom node with Raft and its own rows", script = BOTH, expected = { '"n1 2"', '"n2 2"' } },
    }
    for _, kind in ipairs(tier.sample(KINDS, "sharded kv", "a custom node with Raft and its own rows")) do
      it(kind.name, function()
        local here = workspace()
        local run = runner(here)
        local script = kind.script and { tmp.write(here.dir .. "/node.lua", kind.script) } or {}
        local function on_members(port, code)
          local results = {}
          for i = 1, 2 do
            local address = ("'%s:%d'"):format(here.host, port + i - 1)
            results[i] = run("repl", "-e", (code:gsub("A", address))):match "^0 (.*)\n"
          end
          return results
        end
        local words = { "--members", "2", table.unpack(kind.words or {}) }
        here.start(table.unpack(table.move(script, 1, 1, #words + 1, words)))
        on_members(7001, kind.write or "peer(A):write()")
        assert.matches("^0 ", run("backup", "cluster", "copy"))
        assert.matches("^0 ", run("restore", "copy", "again"))
        for _ = 1, 2 do
          local address = here.host .. ":8001"
          local up = lunode.start { cwd = here.dir, "up", "--data", "again", "--listen", address, script[1] }
          wait.till(function() return assert(up:is_alive(), up:stderr()) and up:stdout():find "Ctrl%-C\n$" end, 120)
          assert.same(kind.expected, on_members(8001, kind.read or "peer(A):read()"))
          up:kill "TERM"
          assert.equal(0, up:wait(120))
        end
      end)
    end

    it("its first member founds no second cluster after it has lost its data", function()
      local here = workspace()
      local run = runner(here)
      local up = here.start()
      assert.matches("^0 ", run("repl", "-e", ("redis('%s:7001'):set('a', 1)"):format(here.host)))
      assert.matches("^0 ", run("backup", "cluster", "copy"))
      assert.matches("^0 ", run("restore", "copy", "again"))
      up:kill "TERM"
      up:wait(120)
      up = here.start("--data", "again")
      up:kill "TERM"
      up:wait(120)
      assert.equal(0, (process.run { "rm", "-rf", here.dir .. "/again/n1" }))
      lunode.start { cwd = here.dir, "up", "--data", "again" }
      till_seldom(function() return here.get(7032, "/readyz") == "ok\n" and here.get(7031, "/readyz") ~= "" end, 120)
      assert.matches("knows of no leader", here.get(7031, "/readyz"))
      assert.matches("\nlunode_raft_voters 0\n", here.get(7031, "/metrics"))
    end)

    it("the stopped members of a state machine are not backed up together, because the first may be behind", function()
      local here = workspace()
      local up = here.start(tmp.write(here.dir .. "/node.lua", BOTH), "--members", "2")
      up:kill "TERM"
      up:wait(120)
      assert.matches("^1 .*which member has the newest state", runner(here)("backup", "cluster", "copy"))
      assert.matches("^1 .*which member has the newest state", runner(here)("backup", "--stale", "cluster", "copy"))
    end)
  end)

  it("prints commands that a shell accepts, whatever the name of the directory", function()
    local here = workspace()
    tmp.write(here.dir .. "/idle.lua", 'return require("lunode.node").define { name = "idle", start = function() end }')
    local hint = here.start("idle.lua", "--members", "1", "--data", "Ann's data"):stdout():match "reload:  lunode(.-)\n"
    local code, out = process.run { "sh", "-c", '"$0"' .. hint, lunode.bin, cwd = here.dir }
    assert.same({ 0, "n1 runs the new code of idle\n" }, { code, out })
    tmp.write(here.dir .. "/idle.lua", tmp.read(here.dir .. "/idle.lua") .. " -- edited")
    assert.matches("changed from %x+ to %x+", (select(3, lunode.run { "reload", "Ann's data", cwd = here.dir })))
  end)

  it("has a directory on which `lunode attach` evaluates on every member", function()
    local here = workspace()
    here.start()
    local function attach(...)
      return { lunode.run { "attach", "cluster", cwd = here.dir, ... } }
    end
    assert.same({ 0, "MEMBER  RESULT\nn1      7001, 1\nn2      7002, 1\nn3      7003, 1\n", "" },
      attach("-e", "x = 1", "-e", "node.port, x"))
    local pid = here.pid "n2"
    assert(tonumber(pid) > 1 and os.execute("kill -9 " .. pid))
    wait.till(function() return not is_running(pid) end, 30)
    local code, out, err = table.unpack(attach("-e", "assert(node.port == 7001, 'no')"))
    assert.same({ 1, "failed on n2, n3\n" }, { code, err })
    assert.matches("\nn1 +true, \"no\"\nn2 +down: nothing is listening[^\n]*\nn3 +error: prompt:1: no\n$", out)
    assert.matches('^{"member":"n1","status":"ok","results":%[7001,2%]}\n{"member":"n2","status":"down","error":"',
      attach("--format", "json", "-e", "node.port, 2")[2])
  end)

  it("runs a sharded service, reports a dead group, takes its children with it, and restarts on its data", function()
    local here = workspace()
    tmp.write(here.dir .. "/pages.lua", SHARDED)
    local function visit(page)
      return (select(2, process.run { "redis-cli", "-h", here.host, "-p", "7021", "visit", page }))
    end
    local up = here.start("pages.lua", "--members", "1", "--groups", "2")
    assert.matches("^pages is ready: 2 groups of 1 member", up:stdout())
    assert.same({ "1\n", "1\n" }, { visit "a", visit "b" }) -- one key of each group, without a retry
    local code, report = here.groups()
    assert.same({ 0, true, 8192, 8192 }, { code, report.healthy, report.groups.g1.slots, report.groups.g2.slots })
    assert.matches("\nlunode_shard_healthy 1\n", here.get(7031, "/metrics"))
    local shards = json.decode(here.get(7031, "/api/status")).shards
    assert.same({ 2, "ok", "ok" }, { #shards.groups, shards.groups[1].state, shards.groups[2].state })
    here.refuses(1, "port 7001 on [%d.]+ is in use.*Is this cluster running already", "pages.lua")

    assert(os.execute("kill -9 " .. here.pid "n2"))
    wait.till(function() return up:stderr():find "\nup   | n2 was killed by SIGKILL" end, 60)
    code, report = here.groups()
    assert.same({ 1, false }, { code, report.healthy })
    up:kill "USR1"
    body.extend()
    assert.same({ 0, "", "" }, { lunode.run { "cluster", "wait", "groups", "--node", here.host .. ":7001" } })

    local pids = { here.pid "etcd", here.pid "n1", here.pid "n2" }
    assert(os.execute("kill -9 " .. here.pid "up")) -- that process alone
    for _, pid in ipairs(pids) do
      wait.till(function() return not is_running(pid) end, 60)
    end
    here.refuses(1, "of the service pages with %-%-members 1 %-%-groups 2", "pages.lua", "--groups", "3")
    here.refuses(1, "not of lunode kv")
    up = here.start "pages.lua"
    assert.same({ "2\n", "2\n" }, { visit "a", visit "b" })
    body.extend()
    assert.equal(0, (lunode.run { "cluster", "remove-group", "g2", "--yes", "--node", here.host .. ":7001" }))
    assert.same({ "3\n", "3\n" }, { visit "a", visit "b" })
    pids = { here.pid "etcd", here.pid "n1", here.pid "n2" }
    up:kill "INT"
    assert.equal(0, up:wait(60))
    for _, pid in ipairs(pids) do
      assert.is_false(is_running(pid))
    end
  end)

  it("explains what keeps it from starting, and creates nothing", function()
    local here = workspace()
    tmp.write(here.dir .. "/broken.lua", "return (")
    tmp.write(here.dir .. "/plain.lua", "return 1")
    tmp.write(here.dir .. "/whole.lua", (SHARDED:gsub("sharded = true, keys = %b{},", "")))
    here.refuses(1, "missing.lua", "missing.lua")
    here.refuses(1, "broken.lua:1:", "broken.lua")
    here.refuses(1, "plain.lua", "plain.lua")
    here.refuses(1, "needs a sharded service", "whole.lua", "--groups", "2")
    here.refuses(1, "the limit is 100 nodes", "--groups", "40")
    here.refuses(1, "give a lower port", "--listen", here.host .. ":65530")
    here.refuses(1, "is not empty, and neither `lunode up` nor a restore", "--data", ".")
    here.refuses(2, "%-%-members", "--members", "0")
    here.refuses(2, "loopback", "--listen", "0.0.0.0:7001")
    here.refuses(2, "options for the nodes go after %-%-", "--cross-slot", "yes")
    here.refuses(2, "%-%-data cannot be passed to the nodes", "--", "--data=x")
    local server = assert(tcp_server.listen(here.host, 7012, {}))
    here.refuses(1, "port 7012 on [%d.]+ is in use.*%-%-listen")
    server:close()
    local code, _, err = lunode.run { "up", "--groups", "2", cwd = here.dir, env = { PATH = here.dir } }
    assert.equal(1, code)
    assert.matches("needs etcd, which is not on PATH", err)
    assert.is_nil(tmp.read(here.dir .. "/cluster/cluster.json"))
  end)

  it("fails with the message of a node that cannot start, and keeps the layout only if there are data", function()
    local here = workspace()
    local function fails(...)
      body.extend()
      here.refuses(1, "n%d exited with code 2 during startup: %-%-sync", ...)
    end
    fails("--members", "1", "--groups", "2", "--", "--sync", "often")
    assert.same({ 0, "", "" }, { process.run { "ls", "-A", here.dir .. "/cluster" } })
    local up = here.start("--members", "1")
    up:kill "INT"
    assert.equal(0, up:wait(60))
    fails("--", "--sync", "often")
    here.refuses(1, "lunode kv with %-%-members 1 ", "--members", "3")
  end)

  it("is not ready after a member was removed, and names that member", function()
    local here = workspace()
    local first = here.host .. ":7001"
    local up = here.start("--members", "2")
    till_seldom(function()
      lunode.run { "cluster", "remove", "n2", "--node", first }
      local status = json.decode((select(2, lunode.run { "cluster", "status", "--node", first, "--format", "json" })))
      return status and status.leader == "n1" and status.voters == 1
    end, 120, "the removal")
    up:kill "INT"
    assert.equal(0, up:wait(60))
    body.extend()
    up = lunode.start { "up", cwd = here.dir }
    wait.till(function() return up:stderr():find "up   | not ready yet: n2: " end, 120)
    assert.equal("", up:stdout())
  end)
end)
