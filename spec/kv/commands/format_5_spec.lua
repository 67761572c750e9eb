-- Commands whose outcomes changed with keys format 5, and their outcomes in older log entries.

local cleanup = require "lunode.test.cleanup"
local fake_node = require "spec.kv.fake_node"
local old_format = require "spec.kv.old_format"
local prng = require "spec.support.prng"

local function start(is_old)
  local node = fake_node.new()
  cleanup.add(function() node:close() end)
  if is_old then
    old_format.hold(node.db, 4)
  end
  return node:client(), node
end

describe("a range by member, if scores differ,", function()
  local function name(i)
    return ("m%04d"):format(i)
  end

  for _, size in ipairs { 9, 700 } do
    it(("has exactly its members if they rise with the scores, of %d"):format(size), function()
      local client, rng = start(), prng.new(size)
      for i = 1, size do
        client("ZADD", "z", tostring(i // 2), name(2 * i))
      end
      for _ = 1, 30 do
        local low, high, expected, reversed = rng:int(0, 2 * size + 2), rng:int(0, 2 * size + 2), {}, {}
        for i = low // 2 + 1, math.min(high // 2, size) do
          expected[#expected + 1] = name(2 * i)
          table.insert(reversed, 1, name(2 * i))
        end
        local min, max = "(" .. name(low), "[" .. name(high)
        assert.same(expected, client("ZRANGEBYLEX", "z", min, max))
        assert.same(reversed, client("ZREVRANGEBYLEX", "z", max, min))
        assert.equal(#expected, client("ZLEXCOUNT", "z", min, max))
        assert.equal(#expected, client("ZRANGESTORE", "part", "z", max, min, "BYLEX", "REV"))
        client("COPY", "z", "copy", "REPLACE")
        assert.equal(#expected, client("ZREMRANGEBYLEX", "copy", min, max))
      end
    end)

    it(("never removes a member outside of it, of %d"):format(size), function()
      local client, rng = start(), prng.new(size)
      for i = 1, size do
        client("ZADD", "z", tostring(rng:int(1, size)), name(i))
      end
      for _ = 1, 30 do
        local low = rng:int(1, size)
        client("COPY", "z", "copy", "REPLACE")
        client("ZREMRANGEBYLEX", "copy", "[" .. name(low), "+")
        for _, member in ipairs(client("ZDIFF", "2", "z", "copy")) do
          assert.is_true(member >= name(low), member)
        end
      end
    end)
  end
end)

for _, is_old in ipairs { false, true } do
  describe(is_old and "before keys format 5" or "with keys format 5", function()
    it("ZREMRANGEBYLEX", function()
      local client = start(is_old)
      client("ZADD", "z", "1", "a", "2", "b", "3", "c")
      assert.equal(is_old and 2 or 1, client("ZREMRANGEBYLEX", "z", "[c", "+"))
    end)

    it("XSETID below the last deleted id", function()
      local client = start(is_old)
      client("XADD", "s", "5-1", "a", "b")
      client("XDEL", "s", "5-1")
      assert.same(is_old and "OK" or { err = "ERR The ID specified in XSETID is smaller than current "
        .. "max_deleted_entry_id" }, client("XSETID", "s", "4-1"))
    end)

    it("reads and claims that find nothing", function()
      local client = start(is_old)
      client("XGROUP", "CREATE", "s", "g", "0", "MKSTREAM")
      client("XREADGROUP", "GROUP", "g", "reads", "STREAMS", "s", ">")
      client("XCLAIM", "s", "g", "claims", "0", "1-1")
      client("XAUTOCLAIM", "s", "g", "searches", "0", "0")
      assert.equal(is_old and 0 or 3, #client("XINFO", "CONSUMERS", "s", "g"))
    end)

    it("bit commands with bad arguments and no key, in a script that may write", function()
      local client = start(is_old)
      for _, call in ipairs { "'BITCOUNT', 'k', 0", "'BITCOUNT', 'k', -1, -2, 'x'", "'BITPOS', 'k', 0, 0, 'x'" } do
        assert.equal(is_old and "number" or "table",
          client("EVAL", ("redis.call('SET', 'a', 1) return type(redis.pcall(%s))"):format(call), "0"))
      end
      assert.same({ err = "ERR syntax error" }, client("BITCOUNT", "k", "0"))
    end)
  end)
end

describe("a blocked XREADGROUP", function()
  it("gets the error that the command would get now", function()
    for code, words in pairs { NOGROUP = { "DEL", "s" }, WRONGTYPE = { "SET", "s", "1" } } do
      local node = require("spec.support.lunode").kv()
      local client, reader = node:client(), node:client()
      client:call("XGROUP", "CREATE", "s", "g", "0", "MKSTREAM")
      reader:send "XREADGROUP GROUP g c BLOCK 0 STREAMS s >\r\n"
      require("lunode.test.wait").till(function()
        return client:call("INFO", "clients"):find "total_blocking_keys_on_nokey:1"
      end)
      client:call(table.unpack(words))
      assert.matches("^" .. code, reader:reply().err)
    end
  end)
end)
