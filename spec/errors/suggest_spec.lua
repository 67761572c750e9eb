local suggest = require "lunode.errors.suggest"

describe("the distance of two words", function()
  it("counts insertions, deletions, replacements and swaps of neighbours", function()
    assert.equal(0, suggest.distance("", ""))
    assert.equal(3, suggest.distance("", "abc"))
    assert.equal(3, suggest.distance("abc", ""))
    assert.equal(1, suggest.distance("listen", "lisen"))
    assert.equal(1, suggest.distance("listen", "lsiten"))
    assert.equal(1, suggest.distance("kv", "vk"))
    assert.equal(3, suggest.distance("kitten", "sitting"))
    -- No letter is touched twice: that is what makes it the restricted distance.
    assert.equal(3, suggest.distance("ca", "abc"))
  end)

  it("is that of the textbook's matrix, and decides the nearest word", function()
    local function matrix(a, b)
      local d = {}
      for i = 0, #a do
        d[i] = { [0] = i }
        for j = 1, #b do
          d[i][j] = i == 0 and j
            or math.min(d[i - 1][j] + 1, d[i][j - 1] + 1, d[i - 1][j - 1] + (a:byte(i) == b:byte(j) and 0 or 1))
          if i > 1 and j > 1 and a:sub(i - 1, i) == b:sub(j - 1, j):reverse() then
            d[i][j] = math.min(d[i][j], d[i - 2][j - 2] + 1)
          end
        end
      end
      return d[#a][#b]
    end
    local chance = require("spec.support.prng").new(1)
    local function word(length)
      return (("."):rep(length):gsub(".", function() return chance:pick { "a", "b", "c" } end))
    end
    for i = 1, 1500 do
      local a, candidates = word(i % 100 == 0 and 64 or chance:int(0, 13)), {}
      local best, least = nil, math.huge
      for at = 1, 4 do
        local b = word(math.max(0, #a + chance:int(-4, 4)))
        local distance = matrix(a, b)
        assert.equal(distance, suggest.distance(a, b))
        if #a >= 2 and b:sub(1, #a) == a then
          distance = math.min(distance, 1)
        end
        if distance <= math.max(2, #b // 3) and distance < #b and distance < least then
          best, least = b, distance
        end
        candidates[at] = b
      end
      assert.equal(best, suggest.nearest(a, candidates))
    end
  end)
end)

describe("the nearest word", function()
  local options = { "listen", "data", "sync", "maxclients" }

  it("is found for a slip", function()
    assert.equal("listen", suggest.nearest("lisetn", options))
    assert.equal("maxclients", suggest.nearest("max_clients", options))
    assert.equal("sync", suggest.nearest("SYNC", options))
  end)

  it("is found for a beginning", function()
    assert.equal("maxclients", suggest.nearest("max", options))
  end)

  it("is none for something else", function()
    assert.is_nil(suggest.nearest("xyzzy", options))
    assert.is_nil(suggest.nearest("", options))
    assert.is_nil(suggest.nearest(("listen"):rep(1000), options))
  end)

  it("is the first of equals", function()
    assert.equal("aab", suggest.nearest("aaa", { "aab", "aac" }))
  end)
end)
