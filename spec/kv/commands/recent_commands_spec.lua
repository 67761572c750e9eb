-- The commands and options that came after Redis 7.0, on a standalone node; spec/kv/cluster/recent_commands_spec.lua
-- has the other topologies. They are also compared with the servers of redis.other_programs.
local differ = require "spec.support.differ"
local lunode = require "spec.support.lunode"
local prng = require "spec.support.prng"
local recent = require "spec.support.commands_recent"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function check(transcript, server)
  local client = server:client()
  recent.check(transcript, function(commands)
    return client:pipeline(commands)
  end)
end

local function field(text, name)
  return text:match("%f[%w]" .. name:gsub("%-", "%%-") .. "[=:](%S*)")
end

describe("a standalone node", function()
  local node

  setup(function()
    node = lunode.kv { "--sync", "no", "--sentinel-master-name", "orders" }
  end)

  for _, transcript in ipairs(recent.TRANSCRIPTS) do
    it("has " .. transcript[1], function()
      check(transcript, node)
    end)
  end

  it("shows the library, NO-TOUCH and the watched keys in CLIENT INFO", function()
    local client = node:client()
    client:pipeline { { "CLIENT", "SETINFO", "LIB-NAME", "app" }, { "CLIENT", "SETINFO", "LIB-VER", "1.2" },
      { "CLIENT", "NO-TOUCH", "ON" }, { "WATCH", "a", "b" } }
    local function shown()
      local info = client:call("CLIENT", "INFO")
      return { field(info, "lib-name"), field(info, "lib-ver"), field(info, "flags"), field(info, "watch") }
    end
    assert.same({ "app", "1.2", "T", "2" }, shown())
    client:call "RESET"
    assert.same({ "app", "1.2", "N", "0" }, shown())
  end)

  it("syncs the log for WAITAOF, although it would not otherwise", function()
    local client = node:client()
    local replies = client:pipeline { { "SET", "a", "1" }, { "WAITAOF", 0, 0, 0 }, { "WAITAOF", 1, 0, 0 }, { "INFO" } }
    assert.same({ { 0, 0 }, { 1, 0 } }, { replies[2], replies[3] })
    assert.equal(field(replies[4], "log_last_index"), field(replies[4], "log_synced_index"))
    assert.same({ { ok = "OK" }, { 0, 0 } },
      client:pipeline({ { "MULTI" }, { "SET", "a", "2" }, { "WAITAOF", 1, 0, 0 }, { "EXEC" } })[4])
  end)

  it("counts a paused client as blocked", function()
    local admin, client = node:client(), node:client()
    local id = client:call("CLIENT", "ID")
    admin:call("CLIENT", "PAUSE", 1000000, "WRITE")
    assert.equal("0", field(admin:call("INFO", "clients"), "blocked_clients"))
    client:send "SET a 1\r\n"
    wait.till(function()
      return field(admin:call("INFO", "clients"), "blocked_clients") == "1"
    end)
    assert.equal("b", field(admin:call("CLIENT", "LIST", "ID", id), "flags"))
    admin:call("CLIENT", "UNPAUSE")
    assert.equal("OK", client:reply().ok)
    assert.equal("N", field(admin:call("CLIENT", "LIST", "ID", id), "flags"))
  end)

  it("loads and flushes scripts while writes are paused", function()
    local replies = node:client():pipeline {
      { "CLIENT", "PAUSE", 1000000, "WRITE" }, { "SCRIPT", "LOAD", "return 1" }, { "SCRIPT", "FLUSH" },
      { "CLIENT", "UNPAUSE" },
    }
    assert.same({ 40, "OK" }, { #replies[2], replies[3].ok })
  end)

  it("starts with Valkey's users, and with a command renamed to a name that 0.4.0 left free", function()
    local file = tmp.write(tmp.dir() .. "/valkey.conf",
      "user default on nopass ~a* %W~w alldbs +@all -hgetdel -xdelex\nrename-command ECHO DELEX\n")
    local client = lunode.kv({ "--config", file }):client()
    assert.equal("a", client:call("DELEX", "a"))
    assert.equal(1, client:call("MSETEX", 2, "a", "x", "w", "y"))
    assert.matches("^NOPERM", client:call("MSETEX", 2, "a", "a", "b", "a").err)
    assert.matches("^NOPERM", client:call("DELIFEQ", "w", "y").err)
    assert.matches("^NOPERM", client:call("HGETDEL", "a", "FIELDS", 1, "f").err)
  end)

  it("notifies subscribers and watchers of the writes of Redis 8 and Valkey 9", function()
    local own = lunode.kv()
    local client, listener = own:client(), own:client()
    client:call("CONFIG", "SET", "notify-keyspace-events", "KA")
    listener:call("SUBSCRIBE", "__keyspace@0__:k")
    for _, case in ipairs {
      { "hset hexpire", "HSETEX", "k", "EX", 1000, "FIELDS", 1, "f", "v" },
      { "hpersist", "HGETEX", "k", "PERSIST", "FIELDS", 1, "f" }, { "", "HGETEX", "k", "PERSIST", "FIELDS", 1, "f" },
      { "hdel del", "HGETDEL", "k", "FIELDS", 1, "f" }, { "expire set", "MSETEX", 2, "j", 1, "k", 2, "EX", 1000 },
      { "", "DELEX", "k", "IFNE", 2 }, { "del", "DELIFEQ", "k", 2 },
    } do
      local replies = client:pipeline { { "WATCH", "k" }, { table.unpack(case, 2) }, { "MULTI" }, { "EXEC" } }
      assert.equal(case[1] == "" and "[]" or "nil", recent.render(replies[4]), case[2])
      for event in case[1]:gmatch "%S+" do
        assert.equal(event, listener:reply()[3])
      end
    end
  end)

  it("lists subcommands in COMMAND LIST", function()
    assert.matches(" client|id ", table.concat(node:client():call("COMMAND", "LIST"), " "), 1, true)
  end)

  it("numbers and dates the entries of ACL LOG", function()
    local client = node:client()
    client:pipeline { { "AUTH", "a", "x" }, { "AUTH", "b", "x" }, { "AUTH", "a", "x" } }
    local log = client:call("ACL", "LOG")
    assert.same({ "entry-id", 0, "timestamp-created" }, { table.unpack(log[1], 15, 17) })
    assert.equal(1, log[2][16])
    assert.is_true(log[1][18] <= log[2][18] and log[2][20] <= log[1][20])
  end)

  it("names itself to Sentinel clients, under the configured name", function()
    local client = node:client()
    assert.same({ node.host, tostring(node.port) }, client:call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "orders"))
    assert.equal("*-1\r\n", client:raw { "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster" })
    assert.equal("ERR No such master with that name", client:call("SENTINEL", "MASTER", "mymaster").err)
    assert.same({}, client:call("SENTINEL", "REPLICAS", "orders"))
  end)
end)

-- Commands on few hashes and fields, with deadlines that are long past or far ahead.
local function generate(seed, kind, version)
  local random, is_7_4 = prng.new(seed), version:find "^7%.4%."
  local function key()
    return random:pick { "h", "h", "g", "s" }
  end
  local function fields(words)
    local count = random:int(1, 4)
    words[#words + 1], words[#words + 2] = "FIELDS", tostring(count)
    for i = 1, count do
      words[#words + 1] = random:pick { "a", "b", "c" } .. i
    end
    if is_7_4 and random:odds(0.1) then -- other versions word these errors differently
      words[random:int(3, #words)] = random:pick { "0", "-1", "x", "NX", "99999999999999999" }
    end
    return words
  end
  local function field_name()
    return random:pick { "a", "b", "c" } .. random:int(1, 4)
  end
  local makers = {
    function()
      return { "HSET", key(), field_name(), "1", field_name(), "2", field_name(), "3" }
    end,
    function()
      local seconds = random:odds(0.2) and 1 or 4102444800 + random:int(0, 3)
      local words = random:pick { { "HEXPIREAT", key(), tostring(seconds) }, { "HPEXPIREAT", key(), seconds .. "000" } }
      words[4] = random:odds(0.5) and random:pick { "NX", "xx", "GT", "LT" } or nil
      return fields(words)
    end,
    function()
      return fields { random:pick { "HPERSIST", "HEXPIRETIME", "HPEXPIRETIME", "HPEXPIRETIME" }, key() }
    end,
    function()
      return random:pick {
        { "HDEL", key(), field_name() }, { "HINCRBY", key(), field_name(), "1" },
        { "HSETNX", key(), field_name(), "5" },
        { "HINCRBYFLOAT", key(), field_name(), "0.5" }, { "HGETALL", key() }, { "HLEN", key() },
        { "COPY", key(), key(), "REPLACE" }, { "RENAME", key(), key() }, { "MOVE", key(), "1" }, { "SWAPDB", "0", "1" },
        { "SET", "s", "1" }, kind == "valkey" and { "SET", "s", tostring(random:int(1, 2)), "IFEQ", "1", "GET" } or nil,
      }
    end,
  }
  local function with_expiry(words, other)
    local option = random:pick { {}, { other }, { "EXAT", tostring(4102444800 + random:int(0, 3)) } }
    return table.move(option, 1, #option, #words + 1, words)
  end
  local function since_8()
    local value = tostring(random:int(1, 2))
    local hsetex = with_expiry({ "HSETEX", key(), random:pick { "FNX", "FXX", false } or nil }, "KEEPTTL")
    return random:pick {
      table.move({ "FIELDS", "2", field_name(), value, field_name(), "3" }, 1, 6, #hsetex + 1, hsetex), hsetex,
      fields(with_expiry({ "HGETEX", key() }, "PERSIST")), fields { "HGETEX", key(), "PXAT", "1" },
      fields { "HGETDEL", key() }, { "PEXPIRETIME", "s" },
      with_expiry({ "MSETEX", "2", "s", value, "t", "1", random:pick { "NX", "XX", false } or nil }, "KEEPTTL"),
      kind == "valkey" and { "DELIFEQ", key(), value } or { "DELEX", key(), random:pick { "IFEQ", "IFNE" }, value },
    }
  end
  if version >= (kind == "valkey" and "9.1" or "8.4") then
    table.move({ since_8, since_8 }, 1, 2, #makers + 1, makers)
  end
  local steps = {}
  for i = 1, 150 do
    steps[i] = { random:pick(makers)() }
  end
  return steps
end

for _, binary in ipairs(redis.other_programs()) do
  describe(binary, function()
    local server, kind, version

    setup(function()
      server = redis.server({ "--appendonly", "yes", "--appendfsync", "always", "--hz", "500" }, binary)
      local info = server:client():call("INFO", "server")
      kind = field(info, "valkey_version") and "valkey" or field(info, "redis_version") >= "7.4" and "redis"
      version = field(info, "valkey_version") or field(info, "redis_version")
    end)

    it("agrees with the transcripts", function()
      for _, transcript in ipairs(recent.TRANSCRIPTS) do
        if kind == (transcript.server or "redis") and version >= (transcript.since or "") then
          check(transcript, server)
        end
      end
    end)

    it("answers generated commands on field expiry as the node does", function()
      local d, first = differ.new(server, lunode.kv()), tonumber(os.getenv "LUNODE_SEED") or 1
      for seed = first, kind and first + 39 or 0 do
        local steps = generate(seed, kind, version)
        d.hello = { "HELLO", tostring(2 + seed % 2) }
        if d:run(steps) then
          error(("LUNODE_SEED=%d\n%s"):format(seed, d:describe(d:shrink(steps))), 0)
        end
      end
    end)
  end)
end
