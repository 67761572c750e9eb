-- The text of scores, beside that of later versions of Redis.

local lunode = require "spec.support.lunode"
local prng = require "spec.support.prng"
local redis = require "spec.support.redis"

local function generate()
  local chance, scores = prng.new(1), { "19.99", "5e-324", "1.7976931348623157e308", "inf", "-inf", "0" }
  for exponent = -30, 30 do
    for _, digits in ipairs { 1, -15, 1999, chance:int(1, 1 << 20), chance:int(1, 1 << 40) } do
      scores[#scores + 1] = ("%de%d"):format(digits, exponent)
    end
  end
  return scores
end

local function fill(client, key, scores)
  for i, score in ipairs(scores) do
    assert.equal(1, client:call("ZADD", key, score, "m" .. i))
  end
end

it("a score has its shortest text in every reply", function()
  local client = lunode.kv():client()
  for key, scores in pairs { small = { "19.99" }, large = generate() } do
    fill(client, key, scores)
    assert.same({ "19.99", "19.99", "19.99", "19.99", "19.99" }, {
      client:call("ZSCORE", key, "m1"), client:call("ZINCRBY", key, 0, "m1"),
      client:call("ZRANGEBYSCORE", key, "19.99", "19.99", "WITHSCORES")[2],
      client:call("ZSCAN", key, 0, "MATCH", "m1", "COUNT", 1000)[2][2],
      (client:call("EVAL", "return redis.call('ZSCORE', KEYS[1], 'm1')", 1, key)),
    })
  end
  assert.equal("0.1", client:call("EVAL", "return {double = 0.1}", 0))
end)

-- Redis's algorithm, Grisu2, misses the shortest digits of about one number in a thousand.
for _, program in ipairs(redis.other_programs()) do
  it("scores have the text that " .. program .. " gives them, or a shorter one", function()
    local replies, scores = {}, generate()
    for i, client in ipairs { lunode.kv():client(), (redis.server(nil, program):client()) } do
      fill(client, "z", scores)
      replies[i] = client:call("ZRANGE", "z", 0, -1, "WITHSCORES")
    end
    local shorter = 0
    for i, theirs in ipairs(replies[2]) do
      local ours = replies[1][i]
      if ours ~= theirs then
        assert.is_true(tonumber(ours) + 0.0 == tonumber(theirs) + 0.0 and #ours < #theirs, ours .. " for " .. theirs)
        shorter = shorter + 1
      end
    end
    assert.is_true(shorter <= #scores // 50, shorter)
  end)
end
