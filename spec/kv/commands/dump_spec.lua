-- DUMP and RESTORE with the payloads of Redis. copy_spec.lua has their options.
local bytes = require "lunode.rdb_bytes"
local dataset = require "spec.support.dataset"
local elements = require "lunode.kv.data.elements"
local fake_node = require "spec.kv.fake_node"
local hash = require "lunode.hash"
local keys = require "lunode.kv.keys"
local old_format = require "spec.kv.old_format"
local prng = require "spec.support.prng"
local redis = require "spec.support.redis"

local BAD_FORMAT, BAD_CHECKSUM = "ERR Bad data format", "ERR DUMP payload version or checksum are wrong"

local function payload(body, version)
  body = body .. ("<I2"):pack(version or 10)
  return body .. ("<i8"):pack(bytes.crc64(0, body))
end

local function listpack(count, content)
  return bytes.write_strings { ("<I4I2"):pack(#content + 7, count) .. content .. "\xFF" }
end

local function released_payload(body)
  return body .. (">i8"):pack(hash.of(0x4C554E4F, body))
end

describe("DUMP and RESTORE", function()
  local node, client

  before_each(function()
    node = fake_node.new()
    client = node:client()
  end)

  after_each(function()
    node:close()
  end)

  local function copy_all(from, to)
    to "FLUSHALL"
    for _, key in ipairs(from("KEYS", "*")) do
      local reply = to("RESTORE", key, tostring(math.max(from("PEXPIRETIME", key), 0)), from("DUMP", key), "ABSTTL")
      assert.equal("OK", reply.ok or reply.err or reply, key)
    end
    assert.same(dataset.contents(from), dataset.contents(to))
  end

  for _, program in ipairs { "redis-server", table.unpack(redis.other_programs()) } do
    it("exchange values of all types with " .. program, function()
      local theirs = dataset.server(redis.server({ "--sanitize-dump-payload", "yes" }, program):client())
      dataset.fill(theirs)
      copy_all(theirs, client)
      client "FLUSHALL"
      dataset.fill(client)
      copy_all(client, theirs)
      local replayed = node:replay()
      assert.same(dataset.contents(client), dataset.contents(replayed:client()))
      replayed:close()
    end)

    it("exchange function libraries with " .. program, function()
      local theirs = dataset.server(redis.server({}, program):client())
      theirs("FUNCTION", "LOAD", "#!lua name=mine\nredis.register_function('one', function() return 1 end)"
        .. ("\n-- a comment that Redis compresses"):rep(9))
      assert.equal("OK", client("FUNCTION", "RESTORE", theirs("FUNCTION", "DUMP")))
      assert.same({ ok = "OK" }, theirs("FUNCTION", "RESTORE", client("FUNCTION", "DUMP"), "FLUSH"))
      assert.same({ 1, 1 }, { client("FCALL", "one", "0"), theirs("FCALL", "one", "0") })
    end)
  end

  it("keep the expiry times of hash fields", function()
    local times = { "HPEXPIRETIME", "copy", "FIELDS", "3", "a", "b", "c" }
    for _, dump in ipairs { -- of `HSET h a 1 b 2`, `HPEXPIREAT h 4000000000000 FIELDS 1 a` in Redis 7.4 and Valkey 9
      "\x18\0@\x94R\xA3\3\0\0\2\0\1b\xC0\2\1\1a\xC0\1\x0C\0;xD\x9F8\xA0\x83-",
      "\x16\2\1a\xC0\1\0@\x94R\xA3\3\0\0\1b\xC0\2" .. ("\xFF"):rep(8) .. "P\0\xD7\xC8\xEF\xADKc+\xCE",
    } do
      assert.equal("OK", client("RESTORE", "copy", "0", dump, "REPLACE"))
      assert.same({ 4000000000000, -1, -2 }, client(table.unpack(times)))
    end
    client("HSET", "copy", "c", "3")
    client("HPEXPIRE", "copy", "100", "FIELDS", "1", "c")
    local dump, before = client("DUMP", "copy"), client(table.unpack(times))
    assert.equal("OK", client("RESTORE", "copy", "5000", dump, "REPLACE"))
    assert.same({ before, 5000 }, { client(table.unpack(times)), client("PTTL", "copy") })

    node:advance(101)
    assert.equal("OK", client("RESTORE", "later", "0", dump))
    assert.equal(2, client("HLEN", "later"))
    client("HPERSIST", "copy", "FIELDS", "1", "a")
    local theirs = dataset.server(redis.server():client())
    assert.same({ ok = "OK" }, theirs("RESTORE", "copy", 0, client("DUMP", "copy")))
    assert.same({ "hash", { a = "1", b = "2" } }, dataset.value(theirs, "copy"))

    client("HPEXPIRE", "later", "100", "FIELDS", "2", "a", "b")
    dump = client("DUMP", "later")
    node:advance(101)
    assert.equal("OK", client("RESTORE", "copy", "5000", dump, "REPLACE"))
    assert.equal(0, client("EXISTS", "copy"))
  end)

  it("read both forms of the listpack elements that Redis 8.8 encodes differently", function()
    local list = { ("x"):rep(16378), "b" }
    for _, trailer in ipairs { "\x7F\xFF", "\0\xFF\xFF" } do
      local body = "\x12\1\2" .. listpack(2, ("<Bs4"):pack(0xF0, list[1]) .. trailer .. "\x81b\2")
      assert.equal("OK", client("RESTORE", "list", "0", payload(body), "REPLACE"))
      assert.same(list, client("LRANGE", "list", "0", "-1"))
    end
  end)

  it("refuse a payload that is no value, and keep the old one", function()
    client("SET", "key", "old")
    for _, body in ipairs {
      "", "\0", "\0\5abc", "\0\1ab", "\1\0", "\2\2\1a\1a", "\4\2\1a\1x\1a\1y", "\5\1\1a" .. ("<d"):pack(0 / 0),
      "\1\x81" .. ("\xFF"):rep(8), "\1\x80\x7F\xFF\xFF\xFF\1a", "\0\xC3\2\9\xE0\0", "\0\xC3\2\2\0a", "\0\xC4",
      "\x10" .. listpack(1, "\x83odd\4"), "\x0B\x08\3\0\0\0\0\0\0\0", "\x0A\1x",
    } do
      assert.equal(BAD_FORMAT, client:err("RESTORE", "key", "0", payload(body), "REPLACE"), ("%q"):format(body))
    end
    assert.equal(BAD_CHECKSUM, client:err("RESTORE", "key", "0", payload("\0\1a", 15), "REPLACE"))
    assert.matches("expands to more than 512 MiB",
      client:err("RESTORE", "key", "0", payload "\0\xC3\2\x80\x7F\0\0\0\0a", "REPLACE"))
    local ids, pending = {}, {}
    for i = 1, 1000 do
      ids[i] = (">i8i8"):pack(i, 0)
      pending[i] = ids[i] .. ("\0"):rep(9)
    end
    local stream = "\x0F\0\0\0\0\1" .. bytes.write_strings { ("g"):rep(1 << 20) } .. "\0\0\x43\xE8"
      .. table.concat(pending) .. "\1\1c" .. ("\0"):rep(8) .. "\x43\xE8" .. table.concat(ids)
    assert.matches("expands to more than 512 MiB", client:err("RESTORE", "key", "0", payload(stream), "REPLACE"))
    assert.equal(BAD_FORMAT .. ": the type of the value (vectorset) is not supported",
      client:err("RESTORE", "key", "0", payload "\7\x81\xBD\xE7\x2D\xA2\xBB\x1E\xB4\0\2\2\5\1e\0", "REPLACE"))
    assert.equal("old", client("GET", "key"))
  end)

  it("yield an error or a usable value, whichever byte under a valid checksum has changed", function()
    local theirs, random, refused = dataset.server(redis.server():client()), prng.new(1), 0
    for _, line in ipairs {
      "XADD s 1-1 a 1 b 2", "XADD s 2-1 a 3 b 4", "XADD s 3-1 c 5", "XGROUP CREATE s readers 0",
      "XREADGROUP GROUP readers ann COUNT 2 STREAMS s >", "XREADGROUP GROUP readers bob STREAMS s >", "XDEL s 2-1",
      "RPUSH l 1 -300 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", "HSET h a 1 b 2", "ZADD z 1.5 a inf b", "SADD i 1 2",
    } do
      local words = {}
      for word in line:gmatch "%S+" do
        words[#words + 1] = word
      end
      theirs(table.unpack(words))
    end
    client("RESTORE", "s", "0", theirs("DUMP", "s"))
    local samples = { { released_payload, elements.pack(node.db, "s", keys.STREAM, "LUNO\1\5", 1 << 20), 7 } }
    for _, key in ipairs { "s", "s", "l", "h", "z", "i" } do
      samples[#samples + 1] = { payload, theirs("DUMP", key):sub(1, -11), 2 }
    end
    for _, sample in ipairs(samples) do
      local seal, body, first = table.unpack(sample)
      assert.equal("OK", client("RESTORE", "other", "0", seal(body), "REPLACE"))
      for _ = 1, os.getenv "LUNODE_FULL" and 20000 or 300 do
        local at = random:int(first, #body)
        local changed = body:sub(1, at - 1) .. string.char(random:int(0, 255)) .. body:sub(at + 1)
        local reply = client("RESTORE", "other", "0", seal(changed), "REPLACE")
        refused = refused + (reply.err and 1 or 0)
        assert.is_true(reply == "OK" or reply.err == BAD_FORMAT or reply.err:find "expands" ~= nil, reply.err)
        for _, words in ipairs(reply == "OK" and {
          { "DUMP", "other" }, { "XINFO", "STREAM", "other", "FULL", "COUNT", "0" }, { "XADD", "other", "*", "f", "v" },
          { "XREADGROUP", "GROUP", "readers", "ann", "STREAMS", "other", "0" }, { "XPENDING", "other", "readers" },
          { "XAUTOCLAIM", "other", "readers", "bob", "0", "0" }, { "XGROUP", "DESTROY", "other", "readers" },
        } or {}) do
          local result = client(table.unpack(words))
          local err = type(result) == "table" and result.err or ""
          assert.is_nil(err:find("internal error", 1, true), err)
        end
      end
    end
    assert.is_true(refused > 700)
  end)

  it("have the outcomes of release 0.1.0 in the log, until keys format 4 is in force", function()
    old_format.hold(node.db, 3)
    assert.equal(released_payload "LUNO\1\0text",
      client("EVAL", "redis.call('SET', KEYS[1], 'text') return redis.call('DUMP', KEYS[1])", "1", "key"))
    assert.equal(BAD_CHECKSUM, client:err("EVAL", "return redis.pcall('RESTORE', KEYS[1], 0, ARGV[1])", "1", "new",
      payload "\0\1a"))
    assert.equal(BAD_CHECKSUM, client:err("RESTORE", "new", "0", payload "\0\1a"))
    assert.equal(BAD_CHECKSUM, client:err("FUNCTION", "RESTORE", payload("", 12)))
    old_format.hold(node.db, 4)
    assert.equal("OK", client("RESTORE", "new", "0", payload "\0\1a"))
    assert.equal("OK", client("FUNCTION", "RESTORE", payload("", 12)))
  end)

  it("accept the payloads of release 0.1.0", function()
    assert.equal("OK", client("RESTORE", "string", "0", released_payload "LUNO\1\0text"))
    assert.equal("OK", client("RESTORE", "hash", "0", released_payload "LUNO\1\4\0\0\0\1a\0\0\0\0011"))
    assert.same({ "text", "1" }, { client("GET", "string"), client("HGET", "hash", "a") })
  end)
end)
