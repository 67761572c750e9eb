-- `lunode cluster backup`: one consistent backup of all groups. The long spec runs only with --full.

local etcd = require "spec.support.etcd"
local groups = require "spec.support.groups"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "lunode.redis"
local task = require "lunode.task"
local tcp_client = require "lunode.tcp_client"
local tcp_server = require "lunode.tcp_server"
local tier = require "spec.support.tier"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local ACCOUNTS = 20

local full_it = tier.full_only(it)

-- The nodes may be in this process, so it must not block.
local function run(...)
  local child = process.start { lunode.bin, ... }
  local code = child:wait(120)
  return code, child:stdout() .. child:stderr()
end

local function cluster(node, ...)
  return run("cluster", "--yes", "--node", "127.0.0.1:" .. node.port, ...)
end

local function succeed(node, ...)
  local words = { ... }
  till_seldom(function() return cluster(node, table.unpack(words)) == 0 end, 120)
end

local function start(server, group, dir)
  local member = "127.0.0.1:" .. ports.free()
  return lunode.kv { dir = dir, "--id", "n1", "--cluster-listen", member, "--cluster-init", "n1=" .. member,
    "--topology", server.endpoints[1], "--group", group, "--redirect-port", tostring(ports.free()),
    "--cross-slot", "yes" }
end

-- Forwards connections to a port, and calls `inspect` with the bytes before it forwards them.
local function start_proxy(port, inspect)
  local back = {
    on_read = function(conn, bytes)
      inspect(bytes)
      conn.data:write(bytes)
    end,
    on_end = function(conn) conn:close() end,
    on_close = function(conn) conn.data:close() end,
  }
  return assert(tcp_server.listen("127.0.0.1", 0, {
    on_read = back.on_read, on_end = back.on_end, on_close = back.on_close,
    on_connect = function(conn)
      conn.data = tcp_client.connect("127.0.0.1", port, back)
      conn.data.data = conn
    end,
  }))
end

-- Two groups with a fixed map: n1 is g1, and the others are g2.
local function start_shards(count)
  local nodes, members, redirects = {}, {}, {}
  local map = {
    name = "shop", slots = { { 0, 8191, "g1" }, { 8192, 16383, "g2" } },
    groups = { g1 = { number = 0, nodes = {} }, g2 = { number = 1, nodes = {} } },
  }
  for i = 1, count do
    members[i], redirects[i] = ("n%d=127.0.0.1:%d"):format(i, ports.free()), tostring(ports.free())
    map.groups["g" .. math.min(i, 2)].nodes["n" .. i] = "127.0.0.1:" .. redirects[i]
  end
  local path = tmp.write(tmp.dir() .. "/map.json", require("lunode.json").encode(map))
  for i = 1, count do
    nodes[i] = lunode.kv { "--id", "n" .. i, "--cluster-listen", members[i]:match "=(.*)", "--cluster-init",
      i == 1 and members[1] or table.concat(members, ",", 2), "--group", "g" .. math.min(i, 2), "--topology", path,
      "--redirect-port", redirects[i], "--cross-slot", "yes", patient = i == 1 or i == count }
  end
  return nodes
end

describe("the continuous backup of a shard", function()
  it("replays a script with the slots that the shard had, as does the backup of a killed member", function()
    local dir, shard = tmp.dir(), start_shards(2)[1]
    wait.till(function() return shard:client():call("DEL", "alice") == 0 end, 60)
    shard:stop() -- the store gets the map, so that no later entry is one that only a shard logs
    shard:start()
    local client = shard:client()
    wait.till(function() return client:call("DEL", "alice") == 0 end, 60)
    local follower = process.start { lunode.bin, "backup", "--continuous", shard.dir, dir .. "/history" }
    wait.till(function() return follower:stdout():find "following" end, 60)
    local script = "redis.pcall('INCR', 'bob') return redis.call('INCR', KEYS[1])" -- bob is in a slot of g2
    assert.equal(1, client:call("EVAL", script, 1, "alice"))
    local now = ("@%.3f"):format(require("lunode.loop").time() + 0.01)
    till_seldom(function() return run("restore", "--to", now, dir .. "/history", dir .. "/restored") == 0 end, 60)
    shard:kill9()
    assert.equal(0, (run("backup", shard.dir, dir .. "/killed")))
    assert.equal(0, (process.run { "tar", "-xzf", "spec/formats/shard-entries-1.tar.gz", "-C", dir }))
    for _, copy in ipairs { dir .. "/restored", dir .. "/killed", dir .. "/sample" } do
      assert.matches('Z: [^\n]*"alice"', (select(2, run("dump", "--log", copy))))
      assert.same({ "alice" }, lunode.kv({ dir = copy }):client():call("KEYS", "*"))
    end
  end)

  it("is restored as a standalone node that keeps writes to any slot", function()
    local dir, shards = tmp.dir(), start_shards(2)
    local client = shards[1]:client()
    wait.till(function() return client:call("DEL", "alice", "bob") == 0 end, 60)
    local follower = process.start { lunode.bin, "backup", "--continuous", shards[1].dir, dir .. "/history" }
    wait.till(function() return follower:stdout():find "following" end, 60)
    assert.equal(1, client:call("MSETNX", "alice", "1", "bob", "2"))
    local now = ("@%.3f"):format(require("lunode.loop").time() + 0.01)
    till_seldom(function() return run("restore", "--to", now, dir .. "/history", dir .. "/data") == 0 end, 60)

    local node = lunode.kv { dir = dir .. "/data" }
    assert.equal(3, node:client():call("INCRBY", "bob", "3")) -- a slot of g2
    node:kill9()
    node = lunode.kv { dir = dir .. "/data" }
    assert.same({ "1", "3" }, node:client():call("MGET", "alice", "bob"))
  end)
end)

describe("lunode cluster backup", function()
  it("writes every group's data through one node, and overwrites nothing", function()
    local nodes, out = groups.start(2).nodes, tmp.dir() .. "/out"
    local client <close> = redis.connect("127.0.0.1:" .. nodes[1].port, { timeout = 60 })
    wait.till(function()
      return select(2, pcall(client.call, client, "MSET", "alice", "a", "bob", ("b"):rep(1500000))) == "OK"
    end, 60)
    local code, output = cluster(nodes[1], "backup", out)
    assert.equal(0, code, output)
    assert.matches("backed up 2 groups of shop", output)
    assert.matches('^member "[^\n]*/g1"\n.*alice.*\nmember "[^\n]*/g2"\n.*bob', (select(2, run("dump", out))))
    assert.matches("1 key.*g1: no damage.*1 key.*g2: no damage", (select(2, run("check", out))))
    code, output = run("restore", out, tmp.dir() .. "/data")
    assert.same({ 1, "for each group or member (g1, g2)" }, { code, output:match "for each group or member %b()" })
    code, output = cluster(nodes[2], "backup", out)
    assert.same({ 1, "is not empty" }, { code, output:match "is not empty" })
    assert(os.remove(out .. "/g1/FORMAT"))
    assert.equal(1, (run("check", out)))
  end)

  it("warns of a diverged member, as SAVE does", function()
    local node = start_shards(3)[3]
    wait.till(function() return node:client():call("DEL", "bob") == 0 end, 60)
    local plant = 'node.db.store:put(require("lunode.kv.keys").row "bob", require("lunode.kv.keys").string_value "7")'
    assert.equal(0, (run("attach", "-e", plant, node.dir)))
    node:client():call("INCR", "bob") -- neither of two members is a majority, so both keep serving
    till_seldom(function() return select(2, cluster(node, "verify")):find "diverged" end, 60)
    local code, output = cluster(node, "backup", tmp.dir() .. "/out")
    assert.equal(0, code, output)
    assert.matches("warning: group g2: the leader's data differ", output)
    assert.not_matches("warning: group g1", output)
    assert.equal("OK", node:client():call("SAVE").ok)
    wait.till(function() return node.process:stderr():find "this member's data differ" end, 60)
  end)

  it("leaves nothing after SIGINT, and does not block the next backup", function()
    local node, out = groups.start(2).nodes[1], tmp.dir() .. "/out"
    local client <close> = redis.connect("127.0.0.1:" .. node.port, { timeout = 60 })
    wait.till(function()
      return select(2, pcall(client.call, client, "MSET", "alice", "a", "bob", "b")) == "OK"
    end, 60)
    local child, was_signalled
    local proxy = start_proxy(node.port, function(bytes) -- several round trips remain after this request
      if bytes:find "SNAPSHOT" and not was_signalled then
        was_signalled = true
        child:kill "INT"
      end
    end)
    child = process.start { lunode.bin, "cluster", "backup", out, "--node", ("%s:%d"):format(proxy:sock()) }
    local code = child:wait(120)
    proxy:close()
    assert.same({ 130, "no backup was made: interrupted" }, { code, child:stderr():match "no backup was made: %a+" })
    local output
    code, output = cluster(node, "backup", out)
    assert.equal(0, code, output)
  end)

  full_it("keeps a bank's total during transfers and a move, and is restored with an empty etcd", function()
    local server, out, accounts = etcd.start(), tmp.dir() .. "/out", {}
    local nodes = { start(server, "g1"), start(server, "g2"), start(server, "g3") }
    succeed(nodes[1], "add-group", "g1")
    succeed(nodes[1], "add-group", "g2")
    local client <close> = redis.connect("127.0.0.1:" .. nodes[1].port, { timeout = 60 })
    for i = 1, ACCOUNTS do
      accounts[i] = "account" .. i
      client:call("MSET", accounts[i], 100, "filler" .. i, ("x"):rep(50000))
    end
    local transfers, is_over = 0, false
    local transferring = task.spawn(function()
      while not is_over do
        transfers = transfers + 1
        client:call "MULTI"
        client:call("DECRBY", accounts[transfers % ACCOUNTS + 1], transfers)
        client:call("INCRBY", accounts[transfers * 7 % ACCOUNTS + 1], transfers)
        pcall(client.call, client, "EXEC")
      end
    end)
    succeed(nodes[1], "add-group", "g3", "--no-wait", "--rate", "20kb")
    wait.till(function() return transfers > ACCOUNTS end, 60)
    local code, output = cluster(nodes[3], "backup", out)
    is_over = true
    transferring:join()
    assert.equal(0, code, output)

    server:kill()
    server = etcd.start()
    for i = 1, #nodes do
      nodes[i]:kill9()
      assert.equal(0, (run("restore", out .. "/g" .. i, out .. "/data" .. i)))
      nodes[i] = start(server, "g" .. i, out .. "/data" .. i)
    end
    wait.till(function() return nodes[1]:client():call "DBSIZE" == 2 * ACCOUNTS end, 60)
    local total = 0
    for _, balance in ipairs(nodes[2]:client():call("MGET", table.unpack(accounts))) do
      total = total + tonumber(balance)
    end
    assert.equal(100 * ACCOUNTS, total)
  end)
end)
