-- Numbered databases: what each keeps to itself, what goes from one to another, and what a restart finds.
-- Replies are compared with redis-server's by the differential specs, which select databases, too.
local command = require "lunode.kv.command"
local commands = require "spec.support.commands"
local fake_node = require "spec.kv.fake_node"
local keys = require "lunode.kv.keys"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local resp = require "lunode.resp"
local tmp = require "lunode.test.tmp"

local null = resp.null
local OK = { ok = "OK" } -- within a list

-- Writes into another database, and fails.
command.command("MOVEANDFAIL", {
  arity = 3, flags = { "write" }, keys = { 1, 1, 1 }, replace = true,
  run = function(ctx, key, database)
    ctx:call("MOVE", key, database)
    ctx:call("SWAPDB", "3", database)
    ctx:call("FLUSHALL")
    error(resp.error "ERR it fails", 0)
  end,
})

describe("numbered databases", function()
  local node, client, other

  before_each(function()
    node = fake_node.new()
    client, other = node:client(), node:client()
  end)

  after_each(function()
    node:close()
  end)

  local function in_database(number, ...)
    client("SELECT", tostring(number))
    local reply = client(...)
    client("SELECT", "0")
    return reply
  end

  it("have keys of their own, of each type", function()
    for number = 0, 15 do
      client("SELECT", tostring(number))
      client("SET", "text", tostring(number))
      client("RPUSH", "list", tostring(number))
      client("HSET", "hash", "f", tostring(number))
    end
    node:reopen()
    client = node:client()
    for number = 0, 15 do
      client("SELECT", tostring(number))
      assert.equal(tostring(number), client("GET", "text"))
      assert.same({ tostring(number) }, client("LRANGE", "list", "0", "-1"))
      assert.equal(tostring(number), client("HGET", "hash", "f"))
      assert.equal(3, client "DBSIZE")
    end
  end)

  it("are selected by a connection for itself, and RESET selects database 0", function()
    client("SELECT", "3")
    client("SET", "a", "1")
    assert.equal(null, other("GET", "a"))
    assert.equal("1", client("GET", "a"))
    assert.matches("db=3", other("CLIENT", "LIST"))
    client "RESET"
    assert.equal(null, client("GET", "a"))
  end)

  it("are walked over as a whole by SCAN, and RANDOMKEY finds what is there", function()
    client("SELECT", "5")
    assert.equal(null, client "RANDOMKEY")
    for i = 1, 300 do
      client("SET", "k" .. i, "x")
    end
    local met, cursor, count = {}, "0", 0
    repeat
      local reply = client("SCAN", cursor, "COUNT", "7")
      cursor = reply[1]
      for _, key in ipairs(reply[2]) do
        count = count + (met[key] and 0 or 1)
        met[key] = true
      end
    until cursor == "0"
    assert.equal(300, count)
    assert.is_true(met[client "RANDOMKEY"])
    assert.same({ "0", {} }, other("SCAN", "0"))
  end)

  it("expire their keys by themselves", function()
    in_database(2, "SET", "a", "1", "PX", "100")
    in_database(2, "RPUSH", "list", "x")
    in_database(2, "PEXPIRE", "list", "200")
    assert.is_nil(node.db:find_due(node.clock))
    node:advance(150)
    assert.equal(2, node.db:find_due(node.clock))
    assert.equal(null, in_database(2, "GET", "a")) -- which deletes it
    assert.equal(1, in_database(2, "DBSIZE"))
    node:advance(100)
    node.executor:select(2)
    node.writes:internal "expire"
    node:finish_turn()
    assert.equal(0, in_database(2, "DBSIZE"))
    assert.is_nil(node.db:find_due(node.clock))
  end)

  it("are emptied by FLUSHDB one by one, and by FLUSHALL together", function()
    for number = 0, 2 do
      in_database(number, "SET", "a", "1", "EX", "100")
      in_database(number, "SADD", "s", "x", "1")
    end
    node:finish_turn()
    in_database(1, "FLUSHDB")
    assert.same({ 2, 0, 2 }, { in_database(0, "DBSIZE"), in_database(1, "DBSIZE"), in_database(2, "DBSIZE") })
    in_database(0, "FLUSHDB")
    assert.same({ 0, 0, 2 }, { in_database(0, "DBSIZE"), in_database(1, "DBSIZE"), in_database(2, "DBSIZE") })
    assert.equal(1, in_database(2, "SISMEMBER", "s", "x"))
    client "FLUSHALL"
    assert.equal(0, in_database(2, "DBSIZE"))
    node:finish_turn()
    for row in node.db.store:scan "" do
      assert.is_true(row >= keys.SYSTEM_START)
    end
  end)

  it("take large collections and their expiry from each other", function()
    for i = 1, 500 do
      client("ZADD", "z", tostring(i), "m" .. i)
    end
    client("PEXPIRE", "z", "100000")
    assert.equal(1, client("COPY", "z", "y", "DB", "4"))
    assert.equal(1, client("MOVE", "z", "4"))
    client "FLUSHDB"
    node:finish_turn()
    client("SELECT", "4")
    for _, key in ipairs { "z", "y" } do
      assert.equal(500, client("ZCARD", key))
      assert.equal(249, client("ZRANK", key, "m250"))
      assert.equal(100000, client("PTTL", key))
    end
  end)

  it("are all as they were after a command that has written into several fails", function()
    client("SET", "a", "1")
    in_database(1, "SET", "b", "2", "EX", "100")
    in_database(3, "RPUSH", "c", "3")
    assert.equal("ERR it fails", client:err("MOVEANDFAIL", "a", "1"))
    local function check()
      assert.same({ "1", 1 }, { client("GET", "a"), client "DBSIZE" })
      assert.same({ "2", 1 }, { in_database(1, "GET", "b"), in_database(1, "DBSIZE") })
      assert.same({ "3" }, in_database(3, "LRANGE", "c", "0", "-1"))
      assert.equal("# Keyspace\r\ndb0:keys=1,expires=0,avg_ttl=0\r\ndb1:keys=1,expires=1,avg_ttl=0\r\n"
        .. "db3:keys=1,expires=0,avg_ttl=0\r\n", client("INFO", "keyspace"))
    end
    check()
    node:reopen()
    client = node:client()
    check()
  end)

  it("are watched apart from each other", function()
    client("SELECT", "1")
    client("SET", "a", "1")
    local function transaction(...)
      client("WATCH", "a", "none")
      other(...)
      client "MULTI"
      client "DBSIZE"
      return client "EXEC"
    end
    assert.same({ 1 }, transaction("SET", "a", "2"))
    assert.same({ 1 }, transaction "FLUSHDB")
    assert.same({ 1 }, transaction("SWAPDB", "0", "2"))
    other("SELECT", "1")
    assert.equal(null, transaction("SET", "a", "2"))
    assert.equal(null, transaction("SWAPDB", "0", "1"))
    client("SET", "a", "1")
    assert.equal(null, transaction "FLUSHDB")
  end)

  it("serve those alone who wait in them", function()
    client("SELECT", "1")
    client("BLPOP", "l", "0")
    other("RPUSH", "l", "zero")
    node:finish_turn()
    assert.is_nil(client:reply())
    other("SELECT", "1")
    other("RPUSH", "l", "one")
    node:finish_turn()
    assert.same({ "l", "one" }, client:reply())
    client("BLPOP", "l", "0")
    other("SWAPDB", "0", "1") -- what has been in 0 all the time is in 1 now
    node:finish_turn()
    assert.same({ "l", "zero" }, client:reply())
  end)

  it("tell their events under their own number", function()
    local listener = node:client()
    client("CONFIG", "SET", "notify-keyspace-events", "KA")
    listener("PSUBSCRIBE", "*")
    client("SET", "a", "1")
    client("MOVE", "a", "7")
    local heard = {}
    for i = 1, 3 do
      local message = listener:reply()
      heard[i] = message[3] .. " " .. message[4]
    end
    assert.same({ "__keyspace@0__:a set", "__keyspace@0__:a move_from", "__keyspace@7__:a move_to" }, heard)
  end)

  it("can be selected in a transaction, and stay selected behind it", function()
    client "MULTI"
    client("SET", "a", "0")
    client("SELECT", "1")
    client("SET", "a", "1")
    client "EXEC"
    client("SET", "b", "1")
    assert.equal(2, client "DBSIZE")
    assert.equal("0", other("GET", "a"))
    assert.equal(1, other "DBSIZE")
  end)

  it("can be selected by a script, whose client stays where it is", function()
    client("SELECT", "3")
    client("SET", "a", "3")
    local text = "redis.setresp(%d) redis.call('select', ARGV[1]) redis.call('append', KEYS[1], 'x') "
      .. "redis.call('rpush', 'l', 1, 2) return redis.call('get', KEYS[1])"
    other("SELECT", "1")
    other("WATCH", "a")
    assert.equal("x", client("EVAL", text:format(2), "1", "a", "1"))
    assert.equal("xx", client("EVAL", text:format(3), "1", "a", "1"))
    assert.equal("3x", client("EVAL", text:format(2), "1", "a", "3"))
    assert.matches("DB index is out of range", client:err("EVAL", text:format(2), "1", "a", "16"))
    other "MULTI"
    other("SET", "a", "y")
    assert.equal(null, other "EXEC")
    local function check()
      assert.same({ "3x", null, "xx" },
        { in_database(3, "GET", "a"), in_database(0, "GET", "a"), in_database(1, "GET", "a") })
      assert.same({ "1", "2", "1", "2" }, in_database(1, "LRANGE", "l", "0", "-1"))
    end
    assert.equal("3x", client("GET", "a"))
    check()
    node:reopen()
    client = node:client()
    check()
  end)

  it("are all as they were after a script that is undone, and where a part of one fails", function()
    in_database(1, "RPUSH", "l", "1")
    in_database(2, "SET", "a", "2", "EX", "100")
    client("SELECT", "2")
    local function check()
      assert.same({ "2", 1 }, { client("GET", "a"), client "DBSIZE" })
      assert.same({ { "1" }, 1 }, { in_database(1, "LRANGE", "l", "0", "-1"), in_database(1, "DBSIZE") })
      client("SELECT", "2")
    end
    client:err("EVAL", "redis.call('set', 'a', 'x') redis.call('select', 1) redis.call('rpush', 'l', 'x') "
      .. "redis.call('swapdb', 1, 5) redis.call('select', 3) redis.call('set', 'b', 'x') while true do end", "0")
    check()
    client("EVAL", "redis.call('select', 0) redis.call('set', 'b', 'x') redis.call('select', 1) "
      .. "return redis.pcall('moveandfail', 'l', 3)", "0")
    check()
    assert.equal("x", in_database(0, "GET", "b"))
    client("SELECT", "2")
    node:reopen()
    client = node:client()
    client("SELECT", "2")
    check()
  end)

  it("are those that were selected when a command was sent, whatever it waits for", function()
    node:close()
    node = fake_node.new { sync = "always" }
    client = node:client()
    client("SET", "a", "0")
    client("SELECT", "1")
    client("SET", "a", "1")
    client("SELECT", "99")
    client("GET", "a")
    client "MULTI"
    client("SELECT", "2")
    client("SET", "a", "2")
    client "EXEC"
    client("SET", "b", "2")
    client "RESET"
    client("GET", "a")
    client("SELECT", "2")
    client "DBSIZE"
    for _ = 1, 4 do
      node:commit()
    end
    local replies = {}
    for i = 1, 14 do
      local reply = client:reply()
      replies[i] = type(reply) == "table" and reply.err or reply
    end
    assert.same({
      "OK", "OK", "OK", "ERR DB index is out of range", "1", "OK", "QUEUED", "QUEUED", { OK, OK }, "OK",
      "RESET", "0", "OK", 2,
    }, replies)
  end)
end)

-- ---- on disk

-- All that a node has, as text.
local function contents(node)
  local client, list = node:client(), {}
  for number = 0, keys.DATABASES - 1 do
    client:call("SELECT", number)
    local names = client:call("KEYS", "*")
    table.sort(names)
    assert.equal(#names, client:call "DBSIZE")
    for _, key in ipairs(names) do
      list[#list + 1] = ("%d %q %q %d"):format(number, key, client:call("DUMP", key), client:call("PEXPIRETIME", key))
    end
  end
  client:close()
  return list
end

-- Commands that leave their connection as it is, and expire nothing within the next minutes.
local LEFT_OUT = {
  HELLO = true, QUIT = true, SHUTDOWN = true, CLIENT = true, AUTH = true, CONFIG = true, DEBUG = true, MONITOR = true,
}

local function write(client, seed)
  for _, step in ipairs(commands.sequence(seed)) do
    for _, words in ipairs(step.alone and {} or step) do
      local name = words[1]:upper()
      if not LEFT_OUT[name] and not name:find "^B" and not name:find "SUBSCRIBE" then
        client:send(resp.command(table.unpack(words)))
        client:reply()
      end
    end
  end
end

describe("a node with several databases", function()
  it("has them all after kill -9, after a good end, and in a backup", function()
    local node = lunode.kv()
    for seed = 1, 20 do
      local client = node:client()
      client:call("SELECT", seed % 4)
      write(client, seed)
      client:call("SELECT", seed % 5)
      client:call("SET", "kept", seed)
      client:close()
    end
    local before = contents(node)
    assert.is_true(#before > 5)
    node:kill9()
    node:start()
    assert.same(before, contents(node))
    assert.equal(0, node:stop())
    local code, output = lunode.run { "check", node.dir }
    assert.equal(0, code, output)
    local dir = tmp.dir()
    assert.equal(0, (lunode.run { "backup", node.dir, dir .. "/copy" }))
    assert.equal(0, (lunode.run { "restore", dir .. "/copy", dir .. "/new" }))
    assert.same(before, contents(lunode.kv { dir = dir .. "/new" }))
  end)

  it("founds a cluster with all of them", function()
    local node = lunode.kv()
    local client = node:client()
    client:call("SELECT", 2)
    client:call("SET", "a", "1")
    node:stop()
    local where = "127.0.0.1:" .. ports.free()
    client = lunode.kv({ dir = node.dir, "--id", "n1", "--cluster-listen", where, "--cluster-init", "n1=" .. where })
      :client()
    assert.same({ "databases", "16" }, client:call("CONFIG", "GET", "databases"))
    assert.equal(0, client:call "DBSIZE")
    assert.equal("OK", client:call("SELECT", "2").ok)
    assert.equal("1", client:call("GET", "a"))
  end)

  it("founds no shard as long as others than database 0 have keys", function()
    local node = lunode.kv()
    local client = node:client()
    client:call("SELECT", 2)
    client:call("SET", "a", "1")
    node:stop()
    local where, etcd = "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free()
    local code, _, err = lunode.run {
      "kv", "--data", node.dir, "--id", "n1", "--cluster-listen", where, "--cluster-init", "n1=" .. where,
      "--topology", "http://" .. etcd .. "/store", "--group", "g1",
    }
    assert.is_true(code ~= 0)
    assert.matches("has keys in database 2, but a shard has only database 0", err)
  end)
end)

describe("small collections of several databases", function()
  it("stay apart when one pipeline reads them", function()
    local client = require("spec.support.lunode").kv():client()
    client:pipeline { { "HSET", "h", "f", "0" }, { "SELECT", 1 }, { "HSET", "h", "f", "1" } }
    local read = { "HTTL", "h", "FIELDS", 1, "f" }
    assert.same({ { -1 }, { ok = "OK" }, { -1 } }, client:pipeline { read, { "SELECT", 0 }, read })
  end)
end)
