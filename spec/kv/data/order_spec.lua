-- The order of small collections is Redis's, to the byte: hashes as their fields came, sets of integers sorted, members
-- of different scores by these. The differential specs excuse another order, which large collections have.
local lunode = require "spec.support.lunode"
local prng = require "spec.support.prng"
local redis = require "spec.support.redis"

local FULL = os.getenv "LUNODE_FULL" == "1"

describe("small collections", function()
  it("are in the order in which redis-server has them", function()
    local chance = prng.new(11)
    local ours, theirs = lunode.kv():client(), redis.reference():client()
    local function both(...)
      local words = { ... }
      for i, word in ipairs(words) do
        words[i] = tostring(word)
      end
      assert.equal(theirs:raw(words), ours:raw(words), table.concat(words, " "))
    end
    both("HSET", "hash", "b", 1, "a", 2)
    both("HKEYS", "hash")
    both("SADD", "ints", 5, 3, 4)
    both("SMEMBERS", "ints")
    both("ZADD", "zset", 1, "a1", 2, "a2")
    both("ZRANGEBYLEX", "zset", "-", "+")
    both("ZLEXCOUNT", "zset", "-", "+")
    for _ = 1, FULL and 2000 or 700 do
      local number = chance:int(-60, 60)
      local change = chance:int(1, 8)
      if change <= 3 then
        both("HSET", "hash", "f" .. number, chance:int(0, 1000000))
      elseif change == 4 then
        both("HDEL", "hash", "f" .. number)
      elseif change <= 6 then
        both("SADD", "ints", number)
      else
        both("SREM", "ints", number)
      end
      both("HGETALL", "hash")
      both("SMEMBERS", "ints")
    end
  end)
end)
