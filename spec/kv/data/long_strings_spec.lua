-- Strings that are stored in chunks: they behave as in Redis, and a command costs what it touches.

local differ = require "spec.support.differ"
local fake_node = require "spec.kv.fake_node"
local keys = require "lunode.kv.keys"
local kv = require "lunode.kv"
local lunode = require "spec.support.lunode"
local old_format = require "spec.kv.old_format"
local prng = require "spec.support.prng"
local redis = require "spec.support.redis"
local store = require "lunode.store"

local FULL = os.getenv "LUNODE_FULL" == "1"
local CHUNK, INLINE = keys.STRING_CHUNK, keys.MAX_INLINE_STRING
local FUTURE = "4102444800000"

-- A valid sparse HyperLogLog that is longer than any that PFADD makes, followed by bytes that make it corrupt.
local LONG_HLL = "HYLL\1" .. ("\0"):rep(10) .. "\x80" .. ("\0"):rep(16384) .. ("\0"):rep(INLINE)

local function generate(seed, count)
  local random = prng.new(seed)
  local function key()
    return random:pick { "a", "a", "b", "c" }
  end
  local function offset() -- near a chunk's boundary, and on both sides of the inline limit
    return math.max(random:pick { 0, 1, 3, 4, 4, 5, 6, 9, random:int(0, 80) } * CHUNK + random:int(-3, 3), 0)
  end
  local function signed(scale)
    return (offset() * scale + random:int(0, scale - 1)) * random:pick { 1, 1, 1, -1 }
  end
  local function text(length)
    local unit = random:pick { "\0", "\xFF", "ab\0", ("<i8"):pack(random:int(0, 1 << 60)) .. "x" }
    return unit:rep(length // #unit + 1):sub(1, length)
  end
  local function piece()
    return text(random:pick { 0, 1, 2, 7, CHUNK, CHUNK + 5, 3 * CHUNK })
  end
  local function bit()
    return offset() * 8 + random:int(0, 7)
  end
  local function field()
    return random:pick { "u1", "u8", "i13", "u63", "i64" }
  end
  local forms = {
    { 3, function() return "SET", key(), text(offset()) end },
    { 1, function() return "SET", key(), text(offset()), "PXAT", FUTURE end },
    { 1, function() return "SET", key(), text(offset()), "KEEPTTL", "GET" end },
    { 1, function() return "MSET", key(), text(offset()), key(), piece() end },
    { 1, function() return "MGET", key(), key() end },
    { 1, function() return "GETSET", key(), text(offset()) end },
    { 1, function() return "GETDEL", key() end },
    { 1, function() return "GETEX", key(), "PERSIST" end },
    { 3, function() return "STRLEN", key() end },
    { 5, function() return "APPEND", key(), piece() end },
    { 6, function() return "SETRANGE", key(), offset(), piece() end },
    { 6, function() return "GETRANGE", key(), signed(1), signed(1) end },
    { 6, function() return "SETBIT", key(), bit(), random:int(0, 1) end },
    { 3, function() return "GETBIT", key(), bit() end },
    { 1, function() return "BITCOUNT", key() end },
    { 2, function() return "BITCOUNT", key(), signed(1), signed(1) end },
    { 2, function() return "BITCOUNT", key(), signed(8), signed(8), "BIT" end },
    { 2, function() return "BITPOS", key(), random:int(0, 1), signed(1) end },
    { 2, function() return "BITPOS", key(), random:int(0, 1), signed(8), signed(8), "BIT" end },
    { 2, function() return "BITOP", random:pick { "AND", "OR", "XOR" }, key(), key(), key() end },
    { 5, function()
      return "BITFIELD", key(), "SET", field(), bit(), random:int(0, 300), "OVERFLOW", "FAIL", "INCRBY", field(), bit(),
        random:int(-300, 300), "GET", field(), bit()
    end },
    { 2, function() return "BITFIELD_RO", key(), "GET", field(), bit() end },
    { 2, function() return "PEXPIREAT", key(), random:pick { FUTURE, FUTURE, "1" } end },
    { 1, function() return "PEXPIRETIME", key() end },
    { 1, function() return "DEL", key() end },
    { 2, function() return "RENAME", key(), key() end },
    { 2, function() return "COPY", key(), key(), "REPLACE", "DB", random:pick { 0, 0, 1 } end },
    { 1, function() return "MOVE", key(), 2 end },
    { 1, function() return "INCR", key() end },
    { 1, function() return "SET", key(), LONG_HLL end },
    { 1, function() return "PFCOUNT", key() end },
    { 3, function() return random:pick { "RPUSH", "SADD", "HGET", "ZSCORE" }, key(), "x" end },
    { 1, function() return "SORT", "list", "BY", "nosort", "GET", "*" end },
    { 1, function()
      return "EVAL", "redis.call('SETBIT', KEYS[1], ARGV[1], 1) return #redis.call('GET', KEYS[1])", 1, key(), bit()
    end },
  }
  local steps = { { { "RPUSH", "list", "a", "b" } } }
  for i = 2, count do
    local words = { random:weighted(forms)() }
    for k, word in ipairs(words) do
      words[k] = tostring(word)
    end
    steps[i] = { words, pause = random:odds(0.3) }
  end
  return steps
end

local function assert_intact(node)
  assert.equal(0, node:stop())
  local code, out, err = lunode.run { "check", node.dir }
  assert.same({ 0, "" }, { code, err }, out)
end

local function chunk_rows(node)
  local _, out = lunode.run { "dump", "--store", node.dir }
  return select(2, out:gsub("element of version", ""))
end

describe("long strings", function()
  it("behave as in redis-server, and leave no chunk behind", function()
    local node = lunode.kv {}
    local d = differ.new(redis.reference {}, node)
    for seed = 1, FULL and 100 or 2 do
      local difference = d:run(generate(seed, 500))
      assert(not difference, difference and ("seed %d: %s"):format(seed, d:describe({}, difference)))
    end
    assert_intact(node)
  end)

  for _, sync in ipairs { "everysec", "always" } do
    it("of an older format are read as they are, and split when written; sync " .. sync, function()
      local node, long = lunode.kv { "--sync", sync }, ("x"):rep(5 * CHUNK)
      assert.equal(0, node:stop())
      local handle = assert(store.open(node.dir, { for_node = true }))
      handle:put(keys.FORMAT_ROW, "3")
      handle:put(keys.row "written", keys.string_value(long))
      handle:put(keys.row "kept", keys.string_value(long))
      handle:put(keys.COUNT_ROW, keys.count_value(2, 0))
      assert(handle:commit(true))
      handle:close()
      node:start()
      assert.equal(#long + 1, node:client():call("APPEND", "written", "y"))
      node:kill9() -- so that the switch of the format is replayed
      node:start()
      assert.same({ long .. "y", long }, node:client():call("MGET", "written", "kept"))
      assert.equal("xx", node:client():call("GETRANGE", "kept", CHUNK, CHUNK + 1))
      assert_intact(node)
      assert.equal(6, chunk_rows(node))
    end)
  end
end)

describe("an inline string", function()
  it("is not copied into Lua's heap by a command that touches a part of it", function()
    local node = fake_node.new()
    local client, length = node:client(), INLINE - 100
    local _ <close> = setmetatable({}, { __close = function()
      collectgarbage "restart"
      node:close()
    end })
    client("SET", "a", ("x"):rep(length), "PXAT", FUTURE)
    collectgarbage "stop"
    for _, words in ipairs {
      { "GETBIT", "a", "9000" }, { "SETBIT", "a", "9000", "1" }, { "APPEND", "a", "x" }, { "STRLEN", "a" },
      { "GETRANGE", "a", "900", "910" }, { "SETRANGE", "a", "900", "y" }, { "BITPOS", "a", "1" }, { "TYPE", "a" },
      { "BITFIELD", "a", "INCRBY", "u8", "9000", "1" }, { "OBJECT", "ENCODING", "a" }, { "MEMORY", "USAGE", "a" },
    } do
      local least = math.huge -- one call may also grow Lua's own tables, but a copy would show in each
      for _ = 1, 3 do
        local before = collectgarbage "count"
        local reply = client(table.unpack(words))
        least = math.min(least, collectgarbage "count" - before)
        assert.is_nil(type(reply) == "table" and reply.err or nil)
      end
      assert.is_true(least * 1024 < length, words[1])
    end
    assert.equal(tonumber(FUTURE), client("PEXPIRETIME", "a"))
    assert.equal(#keys.row "a" + 9 + length + 3, client("MEMORY", "USAGE", "a"))
    node.db.store:put(keys.row "a", keys.string_value(("x"):rep(length), 1))
    assert.equal(0, client("STRLEN", "a"))
    assert.equal(1, client("APPEND", "a", "x"))
  end)
end)

describe("a long string", function()
  local LENGTH = 500 * CHUNK
  local node, client

  before_each(function()
    node = fake_node.new()
    client = node:client()
  end)

  after_each(function()
    node:close()
  end)

  -- The store marks each row that is read or written, for eviction.
  local function chunks_touched(mark, ...)
    local rows, count = node.db.store, 0
    local _, value = node.db:find "a"
    local prefix = keys.element_prefix(keys.collection(value))
    rows:mark_use(mark)
    local reply = client(...)
    assert.is_nil(type(reply) == "table" and reply.err or nil)
    for index = 0, LENGTH // CHUNK do
      count = count + (rows:last_use(prefix .. (">I4"):pack(index)) == mark and 1 or 0)
    end
    return count
  end

  it("costs what a command touches", function()
    client("SET", "a", ("x"):rep(LENGTH))
    assert.is_true(chunks_touched(100, "GET", "a") >= LENGTH // CHUNK)
    for mark, line in ipairs {
      "GETBIT a 9000000", "SETBIT a 9000000 1", "APPEND a x", "STRLEN a", "GETRANGE a 900000 900100",
      "SETRANGE a 900000 y", "BITFIELD a INCRBY u8 9000000 1", "BITFIELD_RO a GET u8 9000000", "BITPOS a 1",
      "BITCOUNT a 900000 900100", "EXPIRE a 100", "TTL a", "PERSIST a", "TYPE a", "EXISTS a", "OBJECT ENCODING a",
      "MEMORY USAGE a", "RENAME a b",
    } do
      local words = {}
      for word in line:gmatch "%S+" do
        words[#words + 1] = word
      end
      assert.is_true(chunks_touched(mark, table.unpack(words)) <= 4, line) -- rows can share a mark
    end
  end)

  it("is sparse", function()
    assert.equal(0, client("SETBIT", "bits", "4294967295", "1"))
    assert.is_true(client("MEMORY", "USAGE", "bits") < 2 * CHUNK)
    assert.equal(1 << 29, client("STRLEN", "bits"))
    assert.equal(1, client("BITCOUNT", "bits", "-100000", "-1"))
  end)

  it("stays in its meta row before format 4", function()
    old_format.hold(node.db, 3)
    client("SET", "a", ("x"):rep(INLINE + 1))
    client("MSET", "b", ("x"):rep(INLINE + 1))
    client("SETRANGE", "c", tostring(INLINE), "x")
    client("SETEX", "d", "100", ("x"):rep(INLINE + 1))
    for key in ("abcd"):gmatch "." do
      assert.is_false(keys.is_chunked_string(select(2, node.db:find(key))), key)
      assert.equal(INLINE + 1, client("STRLEN", key))
    end
  end)

  it("is whole in the rows that a custom command sees", function()
    kv.command("CLONEROW", { arity = 3, flags = { "write" }, keys = { 1, 2, 1 }, run = function(ctx, from, to)
      local row, value = ctx.db:find(from)
      local target, old = ctx.db:find(to)
      ctx.db:put(target, old, value)
      ctx.db:remove(row, value)
      return value:sub(ctx.db:payload_start(value), -INLINE - 1)
    end })
    client("MSET", "a", "head" .. ("x"):rep(INLINE), "b", ("y"):rep(10 * CHUNK))
    assert.equal("head", client("CLONEROW", "a", "b"))
    assert.equal("head" .. ("x"):rep(INLINE), client("GET", "b"))
    assert.equal(1, client("DEL", "a", "b"))
    assert.is_nil(node.db.store:scan("", keys.SLOTS_END)())
  end)

  it("is restored when the command that wrote it fails", function()
    kv.command("SCRIBBLE", { arity = 2, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx, key)
      ctx:call("SETRANGE", key, "10", "changed")
      ctx:call("APPEND", key, ("z"):rep(CHUNK))
      error(require("lunode.resp").error "ERR no", 0)
    end })
    client("SET", "a", ("x"):rep(LENGTH))
    assert.equal("ERR no", client:err("SCRIBBLE", "a"))
    assert.is_true(("x"):rep(LENGTH) == client("GET", "a"))
  end)
end)
