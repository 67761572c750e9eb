-- Decides which findings fail a `sim_it` or a `real_it`. A finding has a severity, and a test has a threshold and the
-- patterns of its option `allow`.

local blame = require "lunode.errors.blame"
local options_of_run = require "lunode.test.options"

local M = {}

local RANKS = { advisory = 1, strict = 2, defect = 3 }

---How the runs that have a warning differ from the test's seeds.
---@class lunode.test.circumstances
---@field accepts_undecided? boolean  their faults leave more outcomes unknown
---@field is_directed? boolean  they need to reach only their steps
---@field lacks_seeds? boolean  there are fewer than the test declares
---@field lacks_simulator? boolean  a `sim_it` runs on real processes

local function is_excused(warning, runs)
  return runs.accepts_undecided and warning.is_undecided
    or runs.is_directed and not warning.is_step
    or runs.lacks_seeds and warning.needs_seeds
    or runs.lacks_simulator and warning.needs_simulator
end

-- The longest phrase of a finding, which as a Lua pattern matches itself. Its counts vary with the number of seeds.
local function pattern_of(text)
  local longest, without_seeds = "", text:gsub("^in [%a ]*seed[ %d]*, ", "")
  for phrase in without_seeds:gmatch "%a[%a_ ]*%a" do
    longest = #phrase > #longest and phrase or longest
  end
  return longest
end

---@param options lunode.test.sim_options
---@return lunode.sim.warning_severity  the mildest that fails the test
local function threshold_of(options)
  if options.pedantic or options_of_run.pedantic then
    return "advisory"
  elseif options.strict == false and not options_of_run.strict then
    return "defect"
  end
  return "strict"
end

---@param options lunode.test.sim_options
---@param finding { severity: lunode.sim.warning_severity, text: string }
---@return boolean
function M.fails(options, finding)
  for _, pattern in ipairs(options.allow or {}) do
    if finding.text:find(pattern) then
      return false
    end
  end
  return RANKS[finding.severity] >= RANKS[threshold_of(options)]
end

---Returns the sentence that tells how to allow findings.
---@param texts string[]
---@return string
function M.remedy(texts)
  local patterns, is_listed = {}, {}
  for _, text in ipairs(texts) do
    local pattern = pattern_of(text)
    if not is_listed[pattern] then
      is_listed[pattern] = true
      table.insert(patterns, ("%q"):format(pattern))
    end
  end
  return ("if that is intended, give the test the option allow = { %s }"):format(table.concat(patterns, ", "))
end

---Fails the running test if one of the warnings does.
---@param test { options: lunode.test.sim_options, fn: function }
---@param warnings lunode.sim.warning[]
---@param runs lunode.test.circumstances
function M.check(test, warnings, runs)
  local texts = {}
  for _, warning in ipairs(warnings) do
    if not is_excused(warning, runs) and M.fails(test.options, warning) then
      table.insert(texts, warning.text)
    end
  end
  if texts[1] then
    local message = ("%s: %s\n%s"):format(blame.definition(test.fn), table.concat(texts, "\n"), M.remedy(texts))
    require("busted").fail(message, 0)
  end
end

return M
