local glob = require "lunode.glob"
local pattern_index = require "lunode.kv.node.pattern_index"
local prng = require "spec.support.prng"
local sorted = require "lunode.sorted"

describe("an index of patterns", function()
  it("finds the same patterns as trying each, while they come and go", function()
    local random, index, patterns = prng.new(1), pattern_index.new(), {}
    local function draw(parts, most)
      local text = ""
      for _ = 1, random:int(0, most) do
        text = text .. parts[random:int(1, #parts)]
      end
      return text
    end
    for _ = 1, 1000 do
      local edge = draw({ "*", "*", "a" }, 1)
      local pattern = edge .. draw({ "a", "b", "c", "ab", "*", "*", "?", "[a*]", "\\*", "\\a" }, 4) .. edge
      patterns[pattern] = not patterns[pattern] or nil
      index:set(pattern, patterns[pattern])
      local name, expected = draw({ "a", "b", "c", "*" }, 5), {}
      for one in pairs(patterns) do
        expected[one] = glob.match(one, name) or nil
      end
      assert.equal(table.concat(sorted.keys(expected), " "), table.concat(index:matching(name), " "), name)
    end
    for pattern in pairs(patterns) do
      index:set(pattern, nil)
    end
    assert.same({}, index.starts.values)
  end)
end)
