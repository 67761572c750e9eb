-- The scheduler in C against that of 0.12.0, which was in Lua, on the generated programs of spec/task/programs.lua.
-- Tasks must observe the same values, errors and reports in the same order. Only the frames of tracebacks differ.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local releases = require "spec.support.releases"
local tier = require "spec.support.tier"

local RELEASE = "967d04d15"
local SEEDS = tier.is_full and 5000 or 200

local function observe(bin, mode)
  local code, output, errors = process.run { bin, "run", "spec/task/programs.lua", mode, "1", tostring(SEEDS) }
  assert.same({ 0, "" }, { code, errors })
  local lines = {}
  for line in output:gmatch "[^\n]+" do
    lines[#lines + 1] = line
  end
  assert.matches("^" .. SEEDS .. " ", lines[#lines])
  return lines
end

describe("generated programs of tasks behave as in 0.12.0", function()
  for _, mode in ipairs { "real", "simulated" } do
    it(("in a %s process"):format(mode), function()
      local released = releases.build(RELEASE)
      if not released then
        return pending "this checkout has no such history"
      end
      local expected, actual = observe(released, mode), observe(lunode.bin, mode)
      for i = 1, math.max(#expected, #actual) do
        assert.equal(expected[i], actual[i])
      end
    end)
  end
end)
