-- The commands and options that came after Redis 7.0, on a standalone node; spec/sim/kv_recent_commands_spec.lua has
-- the other topologies. LUNODE_REDIS_SERVERS, a colon-separated list of binaries, adds comparisons with those servers.
local differ = require "spec.support.differ"
local lunode = require "spec.support.lunode"
local prng = require "spec.support.prng"
local recent = require "spec.support.commands_recent"
local redis = require "spec.support.redis"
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
local function generate(seed, kind, is_7_4)
  local random = prng.new(seed)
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
  local steps = {}
  for i = 1, 150 do
    steps[i] = { random:pick(makers)() }
  end
  return steps
end

for _, binary in ipairs(redis.other_programs()) do
  describe(binary, function()
    local server, kind, is_7_4

    setup(function()
      server = redis.server({ "--appendonly", "yes", "--appendfsync", "always", "--hz", "500" }, binary)
      local info = server:client():call("INFO", "server")
      kind = field(info, "valkey_version") and "valkey" or field(info, "redis_version") >= "7.4" and "redis"
      is_7_4 = field(info, "redis_version"):find "^7%.4%." ~= nil
    end)

    it("agrees with the transcripts", function()
      for _, transcript in ipairs(recent.TRANSCRIPTS) do
        if kind == (transcript.server or "redis") then
          check(transcript, server)
        end
      end
    end)

    it("answers generated commands on field expiry as the node does", function()
      local d, first = differ.new(server, lunode.kv()), tonumber(os.getenv "LUNODE_SEED") or 1
      for seed = first, kind and first + 39 or 0 do
        local steps = generate(seed, kind, is_7_4)
        d.hello = { "HELLO", tostring(2 + seed % 2) }
        if d:run(steps) then
          error(("LUNODE_SEED=%d\n%s"):format(seed, d:describe(d:shrink(steps))), 0)
        end
      end
    end)
  end)
end
