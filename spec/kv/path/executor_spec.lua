-- A command begins and ends in one place, and leaves nothing behind for the next one. spec.kv.fake_node checks that
-- after each command.
local collections = require "lunode.util.collections"
local custom = require "lunode.kv.custom"
local fake_node = require "spec.kv.fake_node"
local log_commands = require "lunode.kv.log_commands"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"

-- A logged byte counts as a step, so this prefix makes a script continue in slices.
local LONG = "local text = ('x'):rep(65536) for _ = 1, 170 do redis.log(redis.LOG_DEBUG, text) end "

local node, client
local sink = logger.sink

local function count_distinct(list)
  return #sorted.keys(collections.set_of(list))
end

local function transaction(...)
  client "MULTI"
  for _, words in ipairs { ... } do
    client(table.unpack(words))
  end
  return client "EXEC"
end

-- Asserts that a replay of the log gives the same reply, and returns that.
local function assert_replayed(...)
  node:finish_turn()
  local other = fake_node.new()
  for _, entry in ipairs(node.replica.entries) do
    other.writes:apply(entry)
  end
  other:finish_turn()
  local reply = other:client()(...)
  other:close()
  assert.same(client(...), reply)
  return reply
end

describe("a command", function()
  before_each(function()
    node = fake_node.new()
    client = node:client()
  end)

  after_each(function()
    logger.sink = sink
    custom.set_commands {}
    node:close()
  end)

  it("stays when a long read-only script follows it", function()
    node:client()("SET", "order", "paid")
    assert.equal(1, client("EVAL_RO", LONG .. "return 1", "0"))
    assert.equal("paid", assert_replayed("GET", "order"))
  end)

  it("stays when a hook of the next command raises", function()
    logger.sink = function() end
    custom.command("HOOKED", { arity = 1, flags = { "write" }, run = print, refused = error })
    client("SET", "order", "paid")
    client:send("HOOKED", "excess")
    client = node:client()
    assert.equal("paid", assert_replayed("GET", "order"))
  end)

  it("fails alone after a failed call of a script", function()
    client("SET", "text", "x")
    client("INCR", "timed") -- the first call of a command is timed, and the next ones are not
    client("EVAL_RO", "return redis.call('HGET', KEYS[1], 'f')", "1", "text")
    node.settings.slower_than = 1 -- so that the time since that call counts as slow
    local replies = transaction({ "INCR", "a" }, { "INCR", "text" }, { "INCR", "b" })
    assert.same({ 1, { err = "ERR value is not an integer or out of range" }, 1 }, replies)
    assert.same({ "1", "1" }, assert_replayed("MGET", "a", "b"))
  end)

  it("draws other random numbers than those of other transactions", function()
    local draw = { "EVAL", "redis.call('RPUSH', 'ids', math.random(1e9))", "0" }
    for _ = 1, 20 do
      transaction(draw, draw)
      client(table.unpack(draw))
    end
    assert.equal(60, count_distinct(assert_replayed("LRANGE", "ids", "0", "-1")))
  end)

  it("draws other random numbers than one before it that is not logged", function()
    custom.command("TWICE", { arity = 1, flags = { "write" }, run = function(ctx)
      return { ctx:call("EVAL", "return math.random(1e9)", 0), ctx:call("EVAL", "return math.random(1e9)", 0) }
    end })
    local sha, ids = client("SCRIPT", "LOAD", "return math.random(1e9)"), {}
    for _ = 1, 5 do
      for _, id in ipairs {
        client("EVALSHA", sha, "0"), transaction { "EVALSHA", sha, "0" }[1],
        client("EVAL", "local id = math.random(1e9) redis.call('RPUSH', 'ids', id) return id", "0"),
        table.unpack(client "TWICE"),
      } do
        ids[#ids + 1] = id
      end
    end
    assert.equal(25, count_distinct(ids))
    assert_replayed("LRANGE", "ids", "0", "-1")
  end)

  it("is covered by CLIENT CACHING as a whole, and the next one is not", function()
    client("HELLO", "3")
    client("CLIENT", "TRACKING", "ON", "OPTIN")
    client("CLIENT", "CACHING", "YES")
    transaction({ "PTTL", "a" }, { "GET", "b" })
    client("GET", "after")
    transaction({ "GET", "before" }, { "CLIENT", "CACHING", "YES" }, { "GET", "c" })
    client("GET", "after")
    client("CLIENT", "CACHING", "YES")
    client("EVAL_RO", LONG .. "return redis.call('GET', 'd')", "0")
    client("CLIENT", "CACHING", "YES")
    client:err "UNKNOWN"
    client("GET", "after")
    assert.same({ "a", "b", "c", "d" }, sorted.keys(node.tracking.readers))
  end)

  it("keeps to the rules of a user who may use all keys, in scripts and in their replay", function()
    local admin = node:client()
    admin("ACL", "SETUSER", "app", "on", "nopass", "~*", "&*", "+@all", "-incr", "-select", "+select|0")
    client("AUTH", "app", "any")
    admin("EVAL", "redis.call('INCR', 'n')", "0")
    for _, prefix in ipairs { "", "", LONG } do
      local sha = admin("SCRIPT", "LOAD", prefix .. "redis.pcall('INCR', 'n') redis.call('APPEND', 'runs', 'x')")
      client("EVALSHA", sha, "0")
      client("EVALSHA", sha, "0")
    end
    assert.same({ "1", "xxxxxx" }, assert_replayed("MGET", "n", "runs"))
    assert.equal("OK", client("SELECT", "0"))
    assert.matches("^NOPERM", client:err("SELECT", "1"))
    assert.matches("^NOPERM", client:err("ONCE", "id", "INCR", "n"))
    assert.equal("1", client("GET", "n"))
    admin("ACL", "SETUSER", "app", "-get")
    assert.matches("^NOPERM", client:err("GET", "n"))
  end)

  it("counts as rejected if a script may not call it", function()
    node:client()("ACL", "SETUSER", "app", "on", "nopass", "~app:*", "+@all")
    client("AUTH", "app", "any")
    client("EVAL", "redis.pcall('SET', 'other', 1) redis.pcall('SET', 'app:1')", "0")
    client("EVAL_RO", "redis.pcall('SET', 'app:1', 1)", "0")
    assert.matches("cmdstat_set:calls=0,[^\r]*rejected_calls=3,failed_calls=0", client("INFO", "commandstats"))
  end)

  it("serves a blocked client from any key that its script writes", function()
    local worker = node:client()
    local sha = client("SCRIPT", "LOAD", "redis.call('RPUSH', 'new', 1) redis.call(unpack(ARGV))")
    for _, words in ipairs { { "RPUSH", "jobs", "1" }, { "RPUSH", "jobs", "1" }, { "RPOPLPUSH", "new", "jobs" } } do
      worker:send("BLPOP", "jobs", "0")
      client("EVALSHA", sha, "0", table.unpack(words))
      node:finish_turn()
      assert.same({ "jobs", "1" }, worker:reply())
    end
  end)

  it("breaks every watch if it does not name its keys", function()
    log_commands.add("unnamed", function(ctx)
      ctx.db:set("order", "paid")
    end)
    client("WATCH", "order")
    assert.is_true(node.writes:internal "unnamed")
    transaction { "SET", "order", "open" }
    assert.equal("paid", client("GET", "order"))
  end)

  it("serves a blocked client if it does not name its keys", function()
    log_commands.add("unnamed", function(ctx)
      ctx:call("RPUSH", "jobs", "1")
    end)
    client:send("BLPOP", "jobs", "0")
    assert.is_true(node.writes:internal "unnamed")
    node:finish_turn()
    assert.same({ "jobs", "1" }, client:reply())
  end)

  it("reports no key that concerns nobody", function()
    local reported = {}
    function node.changes.tell(_, key)
      reported[#reported + 1] = key
    end
    client("WATCH", "a")
    client "UNWATCH"
    client("SET", "a", "1")
    node:client():send("BLPOP", "jobs", "0")
    client("SET", "a", "2")
    client("MSET", "a", "3", "b", "3")
    assert.same({}, reported)
  end)

  it("deletes a small collection with an expiry that it empties, without converting it", function()
    for fill, removals in pairs {
      [{ "ZADD", "k", "1", "a" }] = { { "ZREMRANGEBYSCORE", "k", "0", "1" }, { "ZREM", "k", "a" }, { "ZPOPMIN", "k" } },
      [{ "RPUSH", "k", "a" }] = { { "LPOP", "k" }, { "RPOP", "k", "2" }, { "LTRIM", "k", "1", "0" } },
      [{ "SADD", "k", "a" }] = { { "SREM", "k", "a" }, { "SPOP", "k" } },
      [{ "HSET", "k", "a", "1" }] = { { "HDEL", "k", "a" } },
    } do
      for _, words in ipairs(removals) do
        client(table.unpack(fill))
        client("EXPIRE", "k", "600")
        assert.not_equal(resp.null, client(table.unpack(words)))
        assert.same({ 0, 0, 0, 0 }, { client("EXISTS", "k"), node.db.keys, node.db.expires, node.db.version }, words[1])
      end
    end
  end)
end)

describe("a command of a long script", function()
  it("runs while new lines are reported, as for `lunode test --mutate`", function()
    local file = tmp.write(tmp.dir() .. "/lines.lua", [[
      require("lunode.loop").defer(function()
        require("lunode.probe").start_coverage(function() return {} end)
      end)]])
    local server = lunode.kv { "--load", file }
    assert.equal(1, server:client():call("EVAL", LONG .. "return redis.call('INCR', 'n')", "0"))
  end)
end)

describe("the statistics of a command", function()
  it("add up the durations of brief calls", function()
    node = fake_node.new()
    finally(function()
      node:close()
    end)
    client = node:client()
    local calls, microseconds = 1000, 10
    custom.command("SPIN", { arity = 1, flags = { "readonly" }, run = function()
      local ends = loop.time() + microseconds / 1e6
      repeat until loop.time() >= ends
    end })
    local began = loop.time()
    for _ = 1, calls do
      client "SPIN"
    end
    local elapsed = (loop.time() - began) * 1e6
    local counted = tonumber(client("INFO", "commandstats"):match "cmdstat_spin:calls=%d+,usec=(%d+)")
    assert.is_true(counted >= calls * (microseconds - 1) and counted <= elapsed + calls, tostring(counted))
  end)
end)
