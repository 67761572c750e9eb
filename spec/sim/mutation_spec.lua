-- The helper of the mutation tests passes only if the injected bug causes the expected violation.

local mutation = require "spec.support.mutation"
local sim = require "lunode.sim"

describe("a mutation test", function()
  local tried

  -- The invariant: lunode.sorted returns sorted keys on a simulated node. Only even seeds check it.
  local function scenario(seed)
    tried[#tried + 1] = seed
    local world = sim.new { seed = seed }
    world:node("node", function()
      local keys = require("lunode.sorted").keys { a = 1, b = 2 }
      assert(seed % 2 == 1 or keys[1] == "a", "the keys are not sorted")
    end)
    world:run(1)
  end

  local function detect(fields, run)
    tried = {}
    local bug = {
      module = "lunode.sorted", from = "\nreturn M\n", to = "\nreturn { keys = function() return { 'b', 'a' } end }\n",
      violation = "^the keys are not sorted", seeds = 4,
    }
    return mutation.assert_detected(setmetatable(fields, { __index = bug }), run or scenario)
  end

  local function fails(message, ...)
    local ok, err = pcall(detect, ...)
    assert.is_false(ok)
    assert.matches(message, err, 1, true)
  end

  it("starts at the pinned seed, searches on, and repeats the detecting seed without the bug", function()
    assert.equal(4, detect { seed = 3 })
    assert.same({ 3, 4, 4 }, tried)
  end)

  it("fails if the patch does not apply, is ambiguous, or does not compile", function()
    fails("the patch does not apply", { from = "no such text" })
    fails("the patch is ambiguous", { from = "e" })
    fails("does not compile", { to = "\nreturn return\n", violation = "" })
    assert.same({}, tried)
  end)

  it("fails if the bug causes another error, or none", function()
    fails("seed 1 raised another error: attempt to call a nil value", { to = "\nreturn {}\n" })
    fails('seeds 1 to 4 did not report "^the keys are not sorted"', { to = "\nreturn M\n" })
    fails("does not name its expected violation", { violation = false })
  end)

  it("fails if the violation also occurs without the bug", function()
    fails("seed 1 also fails without the bug", {}, function()
      error "the keys are not sorted"
    end)
  end)
end)
