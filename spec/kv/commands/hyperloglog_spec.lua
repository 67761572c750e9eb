-- PFADD PFCOUNT PFMERGE. The differential specs compare each byte with redis-server's.
local fake_node = require "spec.kv.fake_node"

local STALE = "\x80" -- the highest byte of the estimate in the value

local function is_stale(value)
  return value:byte(16) & 0x80 ~= 0
end

describe("HyperLogLogs", function()
  local node, client

  local function open(options)
    node = fake_node.new(options)
    client = node:client()
  end

  before_each(function()
    open()
  end)

  after_each(function()
    node:close()
  end)

  local function add(key, from, to)
    local command = { "PFADD", key }
    for i = from, to do
      command[#command + 1] = tostring(i)
    end
    return client(table.unpack(command))
  end

  it("count different elements, and those of several keys together", function()
    assert.equal(1, add("a", 1, 100))
    assert.equal(0, add("a", 1, 100))
    add("b", 51, 150)
    assert.equal(100, client("PFCOUNT", "a"))
    assert.equal(151, client("PFCOUNT", "a", "b", "none"))
    assert.equal("OK", client("PFMERGE", "c", "a", "b"))
    assert.equal(151, client("PFCOUNT", "c"))
  end)

  it("are strings that can be carried over, and keep their expiry", function()
    add("a", 1, 3000)
    assert.equal(12304, client("STRLEN", "a"))
    client("SET", "b", client("GET", "a"), "EX", "100")
    assert.equal(client("PFCOUNT", "a"), client("PFCOUNT", "b"))
    add("b", 3001, 4000)
    assert.equal(100, client("TTL", "b"))
  end)

  it("keep their estimate, in the log, too", function()
    add("a", 1, 10)
    assert.is_true(is_stale(client("GET", "a")))
    assert.equal(10, client("PFCOUNT", "a"))
    local value = client("GET", "a")
    assert.is_false(is_stale(value))
    client("MULTI")
    add("b", 1, 20)
    client("PFCOUNT", "b")
    assert.same({ 1, 20 }, client("EXEC"))
    assert.is_false(is_stale(client("GET", "b")))
    local script = "redis.call('PFADD', 'c', unpack(ARGV)); return redis.call('PFCOUNT', 'c')"
    assert.equal(3, client("EVAL", script, "0", "1", "2", "3"))
    local other = node:replay()
    for _, key in ipairs { "a", "b", "c" } do
      assert.equal(client("GET", key), other:client()("GET", key))
    end
    other:close()
  end)

  it("are counted without a write where that would have to wait, or there is no room for it", function()
    add("a", 1, 10)
    node:finish_turn()
    node.replica.full = { "No space left on device", "ENOSPC" }
    assert.equal(10, client("PFCOUNT", "a"))
    assert.is_true(is_stale(client("GET", "a")))
    node:close()
    open { sync = "always" }
    client:send("PFADD", "a", "x")
    node:finish_turn()
    node:commit()
    assert.equal(1, client:reply())
    assert.equal(1, client("PFCOUNT", "a"))
    assert.is_true(is_stale(client("GET", "a")))
  end)

  it("say so where there is none, or a damaged one", function()
    client("SET", "a", "some text")
    client("SET", "b", "HYLL\1" .. ("\0"):rep(10) .. STALE .. "\x7f\xfe")
    for _, name in ipairs { "PFADD", "PFCOUNT", "PFMERGE" } do
      assert.equal("WRONGTYPE Key is not a valid HyperLogLog string value.", client:err(name, "a", "x"))
    end
    for _, name in ipairs { "PFCOUNT", "PFMERGE" } do
      assert.equal("INVALIDOBJ Corrupted HLL object detected", client:err(name, "b", "x"))
    end
  end)
end)
