-- Streams beyond single replies, which spec/kv/commands/differential_spec.lua compares with redis-server: what lasts,
-- what is long, and clients that wait. spec/kv/cluster/libraries_spec.lua has applications that use them in a cluster.
local lunode = require "spec.support.lunode"
local resp = require "lunode.resp"

local LONG = 5000 -- entries: more than are trimmed one by one

-- All that is known of a stream.
local function all_of(client, key)
  return resp.encode { client:call("XINFO", "STREAM", key, "FULL", "COUNT", 0) }
end

-- A stream with two groups, what these have read, and gaps.
local function fill(client, key)
  for i = 1, 20 do
    client:call("XADD", key, i .. "-1", "n", i, "text", ("x"):rep(i))
  end
  client:call("XGROUP", "CREATE", key, "readers", 0)
  client:call("XGROUP", "CREATE", key, "others", 7)
  client:call("XREADGROUP", "GROUP", "readers", "ann", "COUNT", 8, "STREAMS", key, ">")
  client:call("XREADGROUP", "GROUP", "readers", "bob", "COUNT", 4, "STREAMS", key, ">")
  client:call("XREADGROUP", "GROUP", "others", "ann", "NOACK", "STREAMS", key, ">")
  assert.equal(2, client:call("XACK", key, "readers", "1-1", "9-1"))
  assert.equal(2, client:call("XDEL", key, "3-1", "20-1"))
end

describe("a stream", function()
  local node, client

  setup(function()
    node = lunode.kv()
  end)

  before_each(function()
    client = node:client()
    client:call("FLUSHALL")
  end)

  it("reports a lag without trimmed entries, but the stored one to a script that may write", function()
    local function add(count, kept)
      client:call("EVAL", "for _ = 1, ARGV[1] do redis.call('XADD', 'x', 'MAXLEN', ARGV[2], '*', 'f', 'v') end", 0,
        count, kept)
    end
    local function read(count)
      client:call("XREADGROUP", "GROUP", "g", "c", "COUNT", count, "NOACK", "STREAMS", "x", ">")
      return client:call("XINFO", "GROUPS", "x")[1][12]
    end
    client:call("XGROUP", "CREATE", "x", "g", 0, "MKSTREAM")
    add(1, 1)
    assert.equal(0, read(1))
    add(1250, 1200)
    assert.same({ 1200, 1149, 999, 0 }, { client:call("XINFO", "GROUPS", "x")[1][12], read(101), read(100), read(999) })
    local script = "redis.call('SET', 'k', 1) return redis.call('XINFO', 'GROUPS', 'x')[1][12]"
    assert.equal(50, client:call("EVAL", script, 0))
  end)

  it("is the same after kill -9, with its groups and what they have not acknowledged", function()
    local own = lunode.kv()
    client = own:client()
    fill(client, "s")
    client:call("XADD", "empty", "5-5", "f", "v")
    client:call("XTRIM", "empty", "MAXLEN", 0)
    local before = all_of(client, "s")
    own:kill9()
    own:start()
    client = own:client()
    assert.equal(before, all_of(client, "s"))
    assert.same({ 0, "5-6" }, { client:call("XLEN", "empty"), client:call("XADD", "empty", "5-*", "f", "v") })
    assert.equal(0, own:stop())
    local code, report = lunode.run { "check", own.dir }
    assert.equal(0, code, report)
    assert.is_truthy(report:find("no damage", 1, true), report)
    own:start()
    client = own:client()
    assert.equal(before, all_of(client, "s"))
  end)

  it("is copied, moved to another database, dumped and restored with its groups", function()
    fill(client, "s")
    local original = all_of(client, "s")
    client:call("COPY", "s", "copied")
    client:call("RESTORE", "restored", 0, client:call("DUMP", "s"))
    client:call("XADD", "s", "*", "only", "here")
    assert.equal(original, all_of(client, "copied"))
    assert.equal(original, all_of(client, "restored"))
    assert.equal(1, client:call("MOVE", "copied", 3))
    client:call("SELECT", 3)
    assert.equal(original, all_of(client, "copied"))
    assert.equal("21-0", client:call("XADD", "copied", "21", "f", "v"))
    client:call("SELECT", 0)
    client:call("DEL", "s", "restored")
    assert.equal(0, client:call("DBSIZE"))
  end)

  it("loses its first entries by number or by id, however many go", function()
    local batch = {}
    for i = 1, LONG do
      batch[i] = { "XADD", "s", i, "n", i }
    end
    client:pipeline(batch)
    assert.equal(LONG // 2, client:call("XTRIM", "s", "MAXLEN", LONG // 2))
    assert.same({ { LONG // 2 + 1 .. "-0", { "n", tostring(LONG // 2 + 1) } } },
      client:call("XRANGE", "s", "-", "+", "COUNT", 1))
    assert.equal(9, client:call("XTRIM", "s", "MINID", LONG // 2 + 10))
    assert.equal(0, client:call("XTRIM", "s", "MAXLEN", "~", LONG // 2 - 50)) -- fewer than a hundred would go
    assert.equal(100, client:call("XTRIM", "s", "MAXLEN", "~", LONG // 2 - 150))
    assert.equal(LONG // 2 - 109, client:call("XLEN", "s"))
    assert.equal(LONG // 2 - 109, #client:call("XREVRANGE", "s", "+", "-"))
  end)

  it("gives a new entry to all who wait for it, and to one consumer of each group", function()
    client:call("XADD", "s", 1, "f", "old")
    client:call("XGROUP", "CREATE", "s", "g", "$")
    local readers, consumers = {}, {}
    for i = 1, 3 do
      readers[i], consumers[i] = node:client(), node:client()
      readers[i]:send(resp.command("XREAD", "BLOCK", 0, "STREAMS", "nothing", "s", "$", "$"))
      consumers[i]:send(resp.command("XREADGROUP", "GROUP", "g", "c" .. i, "BLOCK", 0, "STREAMS", "s", ">"))
    end
    while tonumber(client:call("INFO", "clients"):match "blocked_clients:(%d+)") < 6 do end
    for i = 1, 3 do
      client:call("XADD", "s", i + 1, "f", i)
    end
    local given = {}
    for i = 1, 3 do
      assert.same({ { "s", { { "2-0", { "f", "1" } } } } }, readers[i]:reply())
      given[i] = consumers[i]:reply()[1][2][1][1]
    end
    table.sort(given)
    assert.same({ "2-0", "3-0", "4-0" }, given)
    assert.equal(3, client:call("XPENDING", "s", "g")[1])
  end)
end)
