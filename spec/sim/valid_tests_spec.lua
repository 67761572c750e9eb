-- The counterpart of empty_tests_spec.lua: tests that check what they say, and so must pass although they are strict.

local STRICT = { seeds = 2, strict = true }

describe("the spec's own globals", function()
  local helpers = {} -- a node does not clone the functions of a table

  function helpers.draw(seed)
    math.randomseed(seed)
    return math.random(1 << 40)
  end

  function helpers.stamp()
    return { os.time(), os.date "%Y", math.random(1) }
  end

  sim_it("give a function that seeds them the same numbers in a node and in the body", STRICT, function(world)
    local drawn
    world:node("a", function() drawn = helpers.draw(7) end)
    world:run(1)
    assert.equal(helpers.draw(7), drawn)
  end)

  describe("after math.randomseed", function()
    local expected
    before_each(function()
      expected = helpers.draw(42)
      math.randomseed(42)
    end)

    sim_it("keep that seed", STRICT, function()
      assert.equal(expected, math.random(1 << 40))
    end)
  end)

  sim_it("may be given to a node", STRICT, function(world)
    local stamp
    world:node("a", function() stamp = helpers.stamp() end, {}, { globals = { os = os, math = math } })
    world:run(1)
    assert.same({ 1700000000, "2023", 1 }, stamp)
  end)
end)
