-- Decides which warnings fail a `sim_it` or a `real_it`, by the options `strict`, `pedantic` and `allow`.

local blame = require "lunode.blame"
local decide = require "lunode.sim.history.decide"
local effects = require "lunode.sim.effects"
local errors = require "lunode.sim.lua.errors"
local options_of_run = require "lunode.test.options"
local oversights = require "lunode.sim.checks.oversights"

local M = {}

M.SKIPPED = " was skipped on real processes: "
-- Parts of the warnings that do not say that a test has checked too little. These fail no strict test.
local ADVISORY = { oversights.WATCHDOG, errors.APPLY_RAISED, effects.IMMUNE, M.SKIPPED }

-- The longest phrase of a warning, which as a Lua pattern matches itself. Its counts vary with the number of seeds.
local function pattern_of(warning)
  local longest = ""
  for phrase in warning:gmatch "%a[%a_ ]*%a" do
    longest = #phrase > #longest and phrase or longest
  end
  return longest
end

---Fails the running test if it is strict, and has a warning that it does not allow.
---@param test { options: lunode.test.sim_options, fn: function }
---@param warnings string[]
---@param only? string  a pattern; the warnings that do not match it are allowed
function M.check(test, warnings, only)
  local left, is_pedantic = {}, test.options.pedantic or options_of_run.pedantic
  local is_strict = is_pedantic or test.options.strict or options_of_run.strict
  for _, warning in ipairs(is_strict and warnings or {}) do
    local is_allowed = decide.undecided_passes and warning:find "histories were undecided$"
      or only and not warning:find(only)
    if not is_pedantic and warning:find(oversights.PEDANTIC, 1, true) then
      is_allowed = true
    end
    for _, part in ipairs(ADVISORY) do
      is_allowed = is_allowed or warning:find(part, 1, true) ~= nil
    end
    for _, pattern in ipairs(test.options.allow or {}) do
      is_allowed = is_allowed or warning:find(pattern) ~= nil
    end
    left[#left + 1] = not is_allowed and warning or nil
  end
  if left[1] then
    local remedy = ("if that is intended, give the test the option allow = { %q }"):format(pattern_of(left[1]))
    local text = ("a strict test has warnings: %s\n%s"):format(table.concat(left, "\n"), remedy)
    require("busted").fail(blame.definition(test.fn) .. ": " .. text, 0)
  end
end

return M
