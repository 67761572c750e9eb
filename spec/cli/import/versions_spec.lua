-- lunode import from servers that are newer than Debian's, and over TLS.
--
-- The samples in spec/testdata/rdb were written by Redis 7.4.7 (as a cluster of one node), 8.6.2 and 8.8.0, and by
-- Valkey 9.1.0, each started with `--appendonly yes`: `redis-cli < commands.txt`, then SAVE. NAME.rdb is the dump, and
-- NAME.aof the incremental append-only file, which has the commands that a replica gets. A server skips the commands
-- that it does not know. vector-sets.rdb is Redis 8.8.0's after `SET a 1` and `VADD KEY VALUES 2 1 2 e` for v and w.
local certificate = require "spec.support.certificate"
local expiries = require "lunode.cli.import.expiries"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local prng = require "spec.support.prng"
local redis = require "spec.support.redis"
local resp = require "lunode.resp"
local targets = require "lunode.cli.import.target"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"
local writers = require "lunode.cli.import.writer"

local SAMPLES = "spec/testdata/rdb/"
local FAR = 4000000000000

describe("lunode import", function()
  local node, client, address

  setup(function()
    node = lunode.kv()
    address = node.host .. ":" .. node.port
  end)

  before_each(function()
    client = node:client()
    client:pipeline { { "FLUSHALL" }, { "FUNCTION", "FLUSH" } }
  end)

  local function import(from, ...)
    local code, out, err = lunode.run { "import", from, "--node", address, ... }
    return code, err, out
  end

  local function succeeds(...)
    local code, err, out = import(...)
    assert.equal(0, code, err)
    return err, out
  end

  -- Calls `fn` in a task with the writer of a live import.
  local function replicating(fn)
    local is_done, ok, err = false, nil, nil
    task.spawn(function()
      ok, err = pcall(function()
        local target <close> = targets.connect(address, {})
        local writer = writers.new(target, expiries.new(target))
        writer.warn = function() end
        fn(writer)
        writer.expiries:restore()
      end)
      is_done = true
    end)
    wait.till(function()
      return is_done
    end, 60)
    assert(ok, err)
  end

  for _, name in ipairs { "redis-7.4-cluster", "redis-8.6", "redis-8.8", "valkey-9.1" } do
    local dump = SAMPLES .. name .. ".rdb"

    it("reads the dump of " .. name, function()
      local warnings = succeeds(dump, "--verify")
      assert.equal(name:find "^redis%-8" ~= nil, warnings:find "warning: .*IDMP" ~= nil)
      assert.same({ "text", FAR, { "1", "-300", "element" }, { "b", "-inf", "a", "1.5" }, 1, "2.5" }, client:pipeline {
        { "GET", "string" }, { "PEXPIRETIME", "string" }, { "LRANGE", "list", 0, -1 },
        { "ZRANGE", "zset", 0, -1, "WITHSCORES" }, { "FCALL", "one", 0 }, { "HGET", "small", "a" },
      })
      assert.same({ FAR, -1, FAR + 2 }, client:call("HPEXPIRETIME", "small", "FIELDS", 3, "a", "b", "c"))
      assert.same({ -1, FAR + 5 }, client:call("HPEXPIRETIME", "large", "FIELDS", 2, "a", "b"))
      if name == "redis-8.8" then
        assert.same({ 2, "2-1", "4-1", { { "", "1" }, { "ann", "1" } } }, client:call("XPENDING", "stream", "group"))
      end
      client:call("HPEXPIREAT", "large", FAR, "FIELDS", 1, "b")
      assert.matches('"large" in database 0 differs in its field expiry times', select(2, import(dump, "--verify")))
    end)

    it("applies the replication stream of " .. name, function()
      local stream = tmp.read(SAMPLES .. name .. ".aof")
      replicating(function(writer)
        local command, at = resp.decode(stream)
        while command do
          if not ({ SELECT = true, MULTI = true, EXEC = true })[command[1]] then
            writer:command(0, command)
          end
          command, at = resp.decode(stream, at)
        end
      end)
      assert.matches("comparing only\nverified", select(2, succeeds(dump, "--verify")))
    end)
  end

  it("trims a stream with DELREF without changing its last deleted id", function()
    replicating(function(writer)
      for _, command in ipairs {
        { "XADD", "s", "1-1", "a", "1" }, { "XADD", "s", "2-1", "a", "1" }, { "XTRIM", "s", "DELREF", "MAXLEN", "1" },
      } do
        writer:command(0, command)
      end
    end)
    local info = client:call("XINFO", "STREAM", "s")
    assert.same({ "length", 1, "max-deleted-entry-id", "0-0" }, { info[1], info[2], info[9], info[10] })
  end)

  it("keeps fields that the source renews after their time, and restores the real times at the end", function()
    replicating(function(writer)
      local soon = writer.target:now() + 20000
      for _, command in ipairs {
        { "HSET", "h", "renewed", "1", "gone", "2", "kept", "3" },
        { "HPEXPIREAT", "h", "1", "FIELDS", "3", "renewed", "gone", "kept" }, { "RENAME", "h", "moved" },
        { "HPEXPIREAT", "moved", tostring(FAR), "GT", "FIELDS", "2", "renewed", "missing" },
        { "HSET", "moved", "kept", "4" }, { "HSETEX", "other", "PXAT", tostring(soon), "FIELDS", "1", "a", "1" },
        { "SET", "other", "a string now" },
      } do
        writer:command(0, command)
      end
    end)
    assert.same({ FAR, -2, -1 }, client:call("HPEXPIRETIME", "moved", "FIELDS", 3, "renewed", "gone", "kept"))
  end)

  it("names module types, and finds corruption, before it writes anything", function()
    local code, err = import(SAMPLES .. "vector-sets.rdb")
    assert.equal(1, code)
    assert.matches('not supported: vectorset %(2 keys, such as "[vw]" in database 0%).*nothing was written', err)
    code, err = import(tmp.write(tmp.dir() .. "/dump.rdb", (tmp.read(SAMPLES .. "redis-8.8.rdb"):gsub("text", "Text"))))
    assert.equal(1, code)
    assert.matches("checksum.*nothing was written", err)
    assert.equal(0, client:call "DBSIZE")
  end)

  it("skips a module's data that belongs to no key, with a warning", function()
    local module_data = "\xF7\x81\xBD\xE7\x2D\xA2\xBB\x1E\xB4\0\2\2\5\1x\4" .. ("<d"):pack(1) .. "\0"
    local path = tmp.write(tmp.dir() .. "/dump.rdb", "REDIS0012" .. module_data .. "\0\1a\1b\xFF" .. ("\0"):rep(8))
    assert.matches("warning: the module data vectorset is not imported", (succeeds(path)))
    assert.equal("b", client:call("GET", "a"))
  end)

  it("presents a client certificate to the source", function()
    local ca, issue = certificate.authority()
    local own, port = issue "localhost", ports.free()
    local server = redis.server {
      "--tls-port", tostring(port), "--tls-cert-file", own, "--tls-key-file", own, "--tls-ca-cert-file", ca,
      "--tls-auth-clients", "yes",
    }
    server:client():call("SET", "a", 1)
    succeeds("localhost:" .. port, "--once", "--verify", "--source-cacert", ca, "--source-cert", issue "importer")
    assert.equal("1", client:call("GET", "a"))
  end)

  -- A random command on a few keys. Many fail, and a server refuses those that it does not know.
  local function random_command(random, step)
    local hash, stream, group = random:pick { "h1", "h2" }, random:pick { "s1", "s2" }, random:pick { "g1", "g2" }
    local a, b, time = random:pick { "a", "b" }, random:pick { "c", "d" }, FAR + random:int(1, 9)
    local policy, id = random:pick { "KEEPREF", "DELREF", "ACKED" }, math.max(step - random:int(0, 200), 1) // 10 + 1
    return random:pick {
      { "HSET", hash, a, step }, { "HINCRBY", hash, b, 1 }, { "HINCRBYFLOAT", hash, a, 0.5 },
      { "HPEXPIREAT", hash, time, random:pick { "NX", "XX", "GT", "LT" }, "FIELDS", 2, a, b },
      { "HPEXPIREAT", hash, time, random:pick { "NX", "XX", "GT", "LT" }, "FIELDS", 1, a },
      { "HEXPIRE", hash, random:pick { 0, 25, 1000 }, "FIELDS", 1, b }, { "HPERSIST", hash, "FIELDS", 1, a },
      { "HSETEX", hash, random:pick { "FNX", "FXX" }, "KEEPTTL", "FIELDS", 2, a, step, b, step },
      { "HSETEX", hash, "EX", 1000, "FIELDS", 1, a, step }, { "HGETEX", hash, "PXAT", time, "FIELDS", 2, a, b },
      { "HGETDEL", hash, "FIELDS", 1, a }, { "COPY", hash, "h1", "REPLACE" }, { "RENAME", hash, "h2" },
      { "XADD", stream, step // 10 + 1, "f", step }, { "XADD", stream, step // 10 + 1, "f", step },
      { "XADD", stream, policy, "MAXLEN", 12, step // 10 + 1, "f", step }, { "XGROUP", "CREATE", stream, group, 0 },
      { "XREADGROUP", "GROUP", group, a, "COUNT", 2, "STREAMS", stream, ">" }, { "XACK", stream, group, id },
      { "XDELEX", stream, policy, "IDS", 2, id, id + 1 }, { "XACKDEL", stream, group, policy, "IDS", 2, id, id + 1 },
      { "XNACK", stream, group, random:pick { "SILENT", "FAIL", "FATAL" }, "IDS", 1, id },
      { "XTRIM", stream, "MINID", id - 10, policy }, { "MSETEX", 2, a, 1, b, 2, "PXAT", time },
      random:pick { { "DELEX", a }, { "DELEX", b, "IFEQ", 2 }, { "DELIFEQ", a, 1 } },
    }
  end

  for _, program in ipairs(redis.other_programs()) do
    it("follows the commands of " .. program, function()
      local server, random = redis.server({}, program), prng.new(1)
      local source = server:client()
      local function run(first, last)
        for step = first, last do
          local command = random_command(random, step)
          local id = command[1] == "XDELEX" and command[6] or command[1] == "XNACK" and command[7]
          if not id or source:call("XRANGE", command[2], id, id)[1] then -- see the guide for entries that are gone
            source:call(table.unpack(command))
          end
          if step % 50 == 0 then -- keeps the state for the verification
            source:pipeline { { "COPY", "h1", "h" .. step }, { "COPY", "s1", "s" .. step } }
          end
        end
      end
      run(1, 500)
      local running = lunode.start { "import", server.host .. ":" .. server.port, "--node", address, "--verify" }
      wait.till(function()
        return running:stdout():find "has all" or not running:is_alive()
      end, 60)
      run(501, 5000)
      for _, key in ipairs(source:call("KEYS", "h*")) do -- no field may expire between the reads of a comparison
        source:call("HEXPIRE", key, 900, "GT", "FIELDS", 2, "c", "d")
      end
      running:kill "INT"
      assert.equal(0, running:wait(60), running:stderr())
      for _, key in ipairs(source:call("KEYS", "h*")) do -- the way back
        local reply = source:call("RESTORE", "back", 0, client:call("DUMP", key), "REPLACE")
        if not program:find "valkey" then
          assert.same({ ok = "OK" }, reply)
          assert.same(source:call("HPEXPIRETIME", key, "FIELDS", 4, "a", "b", "c", "d"),
            source:call("HPEXPIRETIME", "back", "FIELDS", 4, "a", "b", "c", "d"))
        end
      end
    end)
  end
end)
