-- lunode export: a real redis-server loads the file, and must then have the node's data.
local dataset = require "spec.support.dataset"
local groups = require "spec.support.groups"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local LIBRARY = "#!lua name=mine\nredis.register_function('one', function() return 1 end)"
local FAR = 4000000000000

local function listing(dir)
  return (select(2, process.run { "ls", "-A", dir }))
end

-- Returns the directory of the new dump.rdb, and what the command has printed.
local function export(source, ...)
  local dir = tmp.dir()
  local code, out, err = lunode.run { "export", source, dir .. "/dump.rdb", ... }
  assert.equal(0, code, err)
  assert.equal("dump.rdb\n", listing(dir))
  return dir, out .. err
end

local function fails(pattern, source)
  local dir = tmp.dir()
  local code, _, err = lunode.run { "export", source, dir .. "/dump.rdb" }
  assert.same({ 1, "" }, { code, listing(dir) })
  assert.matches(pattern, err)
end

local function load(dir, program)
  return dataset.server(redis.server({ "--dir", dir, "--sanitize-dump-payload", "yes" }, program):client())
end

describe("lunode export", function()
  it("writes all databases and functions of a node that runs, was killed, or is a backup", function()
    local node = lunode.kv()
    local ours = dataset.server(node:client())
    ours("SELECT", 3)
    ours("EVAL", "for i = 1, 2500 do redis.call('SADD', 'key ' .. i, i) end", 0)
    ours("SWAPDB", 3, 15)
    ours("SELECT", 0)
    dataset.fill(ours)
    for _, command in ipairs { "'RPUSH', 'l', e", "'SADD', 's', e", "'HSET', 'h', i, e", "'ZADD', 'z', i / 3, e" } do
      -- more than is read in one step
      ours("EVAL", ("for i = 1, 1030 do local e = i .. ('x'):rep(1024) redis.call(%s) end"):format(command), 0)
    end
    ours("SET", "expired", 1, "PXAT", 1)
    ours("FUNCTION", "LOAD", LIBRARY)
    local expected = dataset.contents(ours)

    local dir, output = export(node.dir)
    assert.matches("exported 2521 keys and 1 function library.*Redis 7.0", output)
    for _, program in ipairs { "redis-server", table.unpack(redis.other_programs()) } do
      local theirs = load(dir, program)
      assert.same(expected, dataset.contents(theirs))
      assert.equal(1, theirs("FCALL", "one", 0))
      theirs("SELECT", 15)
      assert.same({ 2500, { "2500" } }, { theirs "DBSIZE", theirs("SMEMBERS", "key 2500") })
    end

    local backup, file = tmp.dir() .. "/backup", tmp.read(dir .. "/dump.rdb")
    assert.equal(0, (lunode.run { "backup", node.dir, backup }))
    node:kill9()
    for _, source in ipairs { node.dir, backup } do
      assert.is_true(file == tmp.read(export(source) .. "/dump.rdb"), source)
    end
    fails("was not written by `lunode cluster backup`", backup .. "/..")
    local code, _, err = lunode.run { "export", backup, dir .. "/dump.rdb" }
    assert.same({ 1, "already exists" }, { code, err:match "already exists" })
  end)

  it("writes expiring fields and long stream values for the server that is named", function()
    local node, other, long = lunode.kv(), lunode.kv(), ("x"):rep(16378)
    node:client():pipeline { { "HSET", "h", "a", 1, "b", 2 }, { "HPEXPIREAT", "h", FAR, "FIELDS", 1, "b" },
      { "XADD", "s", "1-1", "f", long, "g", 1 } }
    local function check(server)
      assert.same({ -1, FAR }, server("HPEXPIRETIME", "h", "FIELDS", 2, "a", "b"))
      assert.same({ { "1-1", { "f", long, "g", "1" } } }, server("XRANGE", "s", "-", "+"))
    end
    local dirs = {}
    for name, head in pairs { ["redis-7"] = "REDIS0012", ["redis-8.8"] = "REDIS0012", ["valkey-9.1"] = "VALKEY080" } do
      local dir, output = export(node.dir, "--for", name)
      assert.matches("warning: load this file only into the servers of --for " .. name, output, 1, true)
      assert.equal(head, tmp.read(dir .. "/dump.rdb"):sub(1, 9))
      assert.equal(0, (lunode.run { "import", dir .. "/dump.rdb", "--add", "--node", other.host .. ":" .. other.port }))
      check(dataset.server(other:client()))
      dirs[name] = dir
    end
    for _, program in ipairs(redis.other_programs()) do
      local _, version = process.run { program, "--version" }
      local name = version:find "v=9%.1" and "valkey-9.1" or version:find "v=8%.8" and "redis-8.8"
        or version:find "^Redis.* v=[78]%.[46]" and "redis-7"
      if name then
        check(load(dirs[name], program))
      end
    end
  end)

  it("writes all shards of a deployment, and refuses a part of one", function()
    local nodes = groups.start(2).nodes
    local address = nodes[1].host .. ":" .. nodes[1].port
    local ours = dataset.server(redis.connect(nodes[1].host, nodes[1].port))
    wait.till(function()
      return ours "DBSIZE" == 0
    end)
    dataset.fill(ours)
    ours("FUNCTION", "LOAD", LIBRARY)
    local dir = export(address)
    local theirs = load(dir)
    assert.same(dataset.contents(ours), dataset.contents(theirs))
    assert.equal(1, theirs("FCALL", "one", 0))

    local backup = tmp.dir() .. "/backup"
    assert.equal(0, (lunode.run { "cluster", "backup", backup, "--node", address }))
    assert.is_true(tmp.read(dir .. "/dump.rdb") == tmp.read(export(backup) .. "/dump.rdb"))
    fails("only a part of a sharded deployment %(slot 8192 is missing%)", backup .. "/g1")
  end)

  it("writes the data of a cluster's only member, also if it is stopped", function()
    local listen = "127.0.0.1:" .. ports.free()
    local node = lunode.kv { "--id", "n1", "--cluster-listen", listen, "--cluster-init", "n1=" .. listen }
    wait.till(function()
      return node:client():call("SET", "a", 1).ok
    end, 30)
    local dir, output = export(node.dir)
    assert.is_nil(output:find "warning")
    assert.equal("1", load(dir)("GET", "a"))
    fails("the node is not sharded; run this on its machine", node.host .. ":" .. node.port)
    node:stop()
    assert.equal("1", load((export(node.dir)))("GET", "a"))
  end)

  it("needs --stale for a member that cannot confirm that it is current", function()
    local listen = { "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free() }
    local founders = ("n1=%s,n2=%s"):format(listen[1], listen[2])
    local node = lunode.kv { "--id", "n1", "--cluster-listen", listen[1], "--cluster-init", founders }
    local other = lunode.kv { "--id", "n2", "--cluster-listen", listen[2], "--cluster-init", founders }
    wait.till(function() return node:client():call("SET", "a", 1).ok end, 60)
    other:stop()
    fails("could not confirm that it is up to date.* %-%-stale", node.dir)
    node:stop()
    fails("a member that is not running.* %-%-stale", node.dir)
    assert.equal("1", load((export(node.dir, "--stale")))("GET", "a"))
  end)

  it("writes a file that only its owner can read", function()
    local node = lunode.kv()
    node:client():call("SET", "secret", 1)
    local _, mode = process.run { "stat", "-c", "%a", export(node.dir) .. "/dump.rdb" }
    assert.equal("600\n", mode)
  end)

  it("says what is wrong with a source", function()
    fails("is neither a data directory nor a backup", tmp.dir())
    fails("is neither a readable directory nor an address", tmp.dir() .. "/missing")
    assert.equal(2, (lunode.run { "export", "data", "dump.rdb", "--for", "memcached" }))
  end)
end)
