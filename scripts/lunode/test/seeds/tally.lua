-- Adds up what the seeds of each sim_it test have covered, over all processes of a run.

local sorted = require "lunode.sorted"

local M = {}

local MAX_LISTED = 40 -- tests; of more, only those with warnings are listed
local KINDS = { seed = { field = "seeds", name = "seed" }, future = { field = "futures", name = "a future of seed" } }
local PLAIN = { field = "plain_runs", name = "a plain run of seed" }
local STREAM = { field = "stream_runs", name = "a stream run of seed" }

---@class lunode.test.coverage_of_seeds
---@field title string  file and test
---@field seeds integer
---@field failed boolean?
---@field futures integer
---@field plain_runs integer
---@field stream_runs integer
---@field warnings table<string, string>  by subject
---@field cpu number  seconds
---@field reached table<string, boolean>  the conditions of world:sometimes
---@field exercised table<string, boolean>  as in a world
---@field oversights table<string, boolean>  those of every seed so far
---@field counts table<string, integer>  of histories, faults and operations

---@class lunode.test.tally
---@field tests table<string, lunode.test.coverage_of_seeds>  by title
---@field count integer  of tests
---@field seeds integer
---@field cpu number
local methods = {}
local metatable = { __index = methods }

---@return lunode.test.tally
function M.new()
  return setmetatable({ tests = {}, count = 0, seeds = 0, cpu = 0 }, metatable)
end

---@param file string
---@param event table  a "seed" or "future" event of lunode.test.channel
function methods:add(file, event)
  local title = ("%s: %s"):format(file, event.name)
  local test = self.tests[title]
  if not test then
    test = {
      title = title, seeds = 0, futures = 0, plain_runs = 0, cpu = 0, reached = {}, exercised = {}, counts = {},
      stream_runs = 0, warnings = {}, oversights = event.oversights or {},
    }
    self.tests[title], self.count = test, self.count + 1
  end
  local kind = event.is_plain and PLAIN or event.is_stream and STREAM or KINDS[event.kind]
  self.seeds, self.cpu = self.seeds + (event.kind == "seed" and 1 or 0), self.cpu + event.cpu
  test[kind.field], test.cpu = test[kind.field] + 1, test.cpu + event.cpu
  test.failed, test.warnings[kind.field] = test.failed or event.failed, test.warnings[kind.field] or event.warning
  for subject, text in pairs(event.warnings or {}) do
    test.warnings[subject] = test.warnings[subject] or ("in %s %d, %s"):format(kind.name, event.seed, text)
  end
  for warning, is_true in pairs(test.oversights) do
    test.oversights[warning] = is_true and (event.oversights or test.oversights)[warning] or false
  end
  for name, count in pairs(event.counts) do
    test.counts[name] = (test.counts[name] or 0) + count
  end
  for _, field in ipairs { "reached", "exercised" } do
    for name, is_true in pairs(event[field]) do
      test[field][name] = test[field][name] or is_true
    end
  end
end

local HISTORIES = {
  { "undecided", "were undecided" },
  { "empty", "were empty: no operation returned a result that could have been wrong" },
  { "violated", "had a violation that did not fail the test" },
}

local function runs_of(test)
  local text = ("%d seeds"):format(test.seeds)
  for _, kind in ipairs { "plain", "stream" } do
    local count = test[kind .. "_runs"]
    if count > 0 then
      text = ("%s, %d %s run%s"):format(text, count, kind, count > 1 and "s" or "")
    end
  end
  return text
end

local function work_of(counts)
  if counts.faults == 0 then
    return counts.succeeded > 0 and ("; no faults, %d operations succeeded"):format(counts.succeeded) or ""
  end
  return ("; %d injected, %d effective faults"):format(counts.faults, counts.effective) .. (counts.succeeded == 0 and ""
    or (", %d operations succeeded, %d of them during the faults"):format(counts.succeeded, counts.during_faults))
end

local function warnings_of(test, is_partial)
  local list = {}
  for i, subject in ipairs(sorted.keys(test.warnings)) do
    list[i] = test.warnings[subject]
  end
  for _, name in ipairs(is_partial and {} or sorted.keys(test.reached)) do
    list[#list + 1] = not test.reached[name] and "no seed reached: " .. name or nil
  end
  for _, kind in ipairs(HISTORIES) do
    local count = test.counts[kind[1]]
    list[#list + 1] = count > 0 and ("%d of %d histories %s"):format(count, test.counts.histories, kind[2]) or nil
  end
  local has_ended_early = is_partial or test.failed
  for _, warning in ipairs(has_ended_early and {} or sorted.keys(test.oversights)) do
    list[#list + 1] = test.oversights[warning] and "in every seed, " .. warning or nil
  end
  for _, warning in ipairs(has_ended_early and {} or sorted.keys(test.exercised)) do
    list[#list + 1] = not test.exercised[warning] and "in every seed, " .. warning or nil
  end
  return list
end

---@param file string
---@param name string  of a test
---@param is_partial? boolean  leave out those that further seeds may clear
---@return string[]
function methods:warnings(file, name, is_partial)
  local test = self.tests[("%s: %s"):format(file, name)]
  return test and warnings_of(test, is_partial) or {}
end

---@param is_search boolean  also list the total
---@return string[]
function methods:lines(is_search)
  local lines, lists_all = {}, is_search or self.count <= MAX_LISTED
  for _, title in ipairs(sorted.keys(self.tests)) do
    local test = self.tests[title]
    local warnings = warnings_of(test)
    if lists_all or warnings[1] then
      lines[#lines + 1] = ("%s: %s, %.1f CPU s%s"):format(title, runs_of(test), test.cpu, work_of(test.counts))
        .. (test.futures > 0 and ("; %d futures"):format(test.futures) or "")
    end
    for _, warning in ipairs(warnings) do
      lines[#lines + 1] = "  " .. warning
    end
  end
  lines[#lines + 1] = not lists_all and ("%d simulated tests ran %d seeds"):format(self.count, self.seeds) or nil
  lines[#lines + 1] = is_search and ("searched %d seeds in %.1f CPU s"):format(self.seeds, self.cpu) or nil
  return lines
end

return M
