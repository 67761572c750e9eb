-- Decides which warnings fail a `sim_it` or a `real_it`, by the options `strict`, `pedantic` and `allow`.

local blame = require "lunode.blame"
local options_of_run = require "lunode.test.options"

local M = {}

-- The longest phrase of a warning, which as a Lua pattern matches itself. Its counts vary with the number of seeds.
local function pattern_of(warning)
  local longest = ""
  for phrase in warning:gmatch "%a[%a_ ]*%a" do
    longest = #phrase > #longest and phrase or longest
  end
  return longest
end

local function is_pedantic(test)
  return test.options.pedantic or options_of_run.pedantic
end

---@param test { options: lunode.test.sim_options }
---@return boolean?
function M.is_strict(test)
  return is_pedantic(test) or test.options.strict or options_of_run.strict
end

local function is_allowed(test, warning)
  for _, pattern in ipairs(test.options.allow or {}) do
    if warning.text:find(pattern) then
      return true
    end
  end
  return warning.severity == "advisory" or warning.severity == "pedantic" and not is_pedantic(test)
end

---Fails the running test if it is strict, and has a warning that it does not allow.
---@param test { options: lunode.test.sim_options, fn: function }
---@param warnings lunode.sim.warning[]
---@param is_excused fun(warning: lunode.sim.warning): boolean?  for this kind of run
function M.check(test, warnings, is_excused)
  local left = {}
  for _, warning in ipairs(M.is_strict(test) and warnings or {}) do
    if not (is_excused(warning) or is_allowed(test, warning)) then
      table.insert(left, warning.text)
    end
  end
  if left[1] then
    local remedy = ("if that is intended, give the test the option allow = { %q }"):format(pattern_of(left[1]))
    local text = ("a strict test has warnings: %s\n%s"):format(table.concat(left, "\n"), remedy)
    require("busted").fail(blame.definition(test.fn) .. ": " .. text, 0)
  end
end

return M
