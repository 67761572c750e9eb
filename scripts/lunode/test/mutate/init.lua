-- `lunode test --mutate`: runs the specs once to learn which tests reach which lines, then runs each mutant against the
-- tests that reach its line, and lists the mutants that pass.

local bytecode = require "lunode.test.runner.bytecode"
local collections = require "lunode.util.collections"
local loop = require "lunode.loop"
local mutants = require "lunode.test.mutate.mutants"
local runner = require "lunode.test.runner"
local sorted = require "lunode.sorted"
local task = require "lunode.task"
local terminal = require "lunode.test.runner.terminal"
local text_file = require "lunode.util.text_file"

local M = {}

-- A process may take SLOWDOWN times what its tests took with line counting, and SPARE CPU seconds more.
local SLOWDOWN, SPARE = 3, 2
-- Bytes for each process. A file gets the next limit if its tests fail without a mutant.
local MEMORY_LIMITS = { 1 << 30, 4 << 30, "unlimited" }
local QUICK = 0.1 -- seconds: about the cost of starting a process
local LOG_EVERY = 10 -- seconds between lines of progress without a terminal

---@class lunode.test.mutation_options
---@field targets { path: string, lines: table<integer, true>? }[]
---@field max_mutants? integer
---@field max_time? number  seconds

local function ignore() end

local function progress(self, text)
  self.screen:status(text)
  if not self.screen.is_terminal and loop.now() > self.logged + LOG_EVERY then
    self.logged = loop.now()
    self.screen:print(text)
  end
end

-- Calls fn(item, slot) for the items in order, `jobs` at a time, until the deadline.
local function in_parallel(self, items, deadline, fn)
  local taken, workers = 0, {}
  for slot = 1, self.jobs do
    workers[slot] = task.spawn(function()
      while items[taken + 1] and loop.now() < deadline and not self.runner.interrupted do
        taken = taken + 1
        fn(items[taken], slot)
      end
    end)
  end
  task.wait_all(workers)
end

-- ---------------------------------------------------------------- the mutants

-- Adds the mutants of a file. Each gets the line whose execution shows that a test reaches it.
local function add_target(self, target)
  local source, err = text_file.read_raw(target.path)
  local chunk, syntax = text_file.compile(source or "", target.path, "t")
  if not source or not chunk then
    error(err or syntax, 0)
  end
  local index = collections.index_of(self.sources, source) or #self.sources + 1
  local has_code = collections.set_of(bytecode.lines(chunk))
  local top_level, counts = debug.getinfo(chunk, "L").activelines, {}
  self.sources[index] = source
  for _, mutant in ipairs(mutants.list(source, target.lines)) do
    local line = mutant.line
    if mutant.is_global or top_level[line] or not has_code[line] then
      line = 0 -- any test that uses the file: a module is loaded once, and `while true do` never shows as a line
    end
    counts[mutant.line] = (counts[mutant.line] or 0) + 1
    self.mutants[#self.mutants + 1] = {
      change = mutant, path = target.path, source = index, position = #self.mutants + 1, round = counts[mutant.line],
      line = line,
    }
  end
end

-- Returns the items in the order of a numeric field, and otherwise in their own.
local function ordered_by(field, items)
  local list = table.move(items, 1, #items, 1, {})
  table.sort(list, function(a, b) return a[field] < b[field] or a[field] == b[field] and a.position < b.position end)
  return list
end

-- ---------------------------------------------------------------- which tests reach a line

-- Runs a file without a mutant. A line that runs in a setup, or in a process that a setup has started, counts for all
-- tests of the file.
local function survey(self, file, slot, deadline)
  local shared, by_test, is_shared = {}, {}, {}
  local function on_line(event, run)
    local name = run.doing and not run.doing.what:find "_setup$" and run.doing.name
    local is_own = event.pid == run.process.pid
    if not is_own and is_shared[event.pid] == nil then
      is_shared[event.pid] = not name
    end
    local lines = shared
    if name and not is_shared[event.pid] then
      lines = by_test[name] or {}
      by_test[name] = lines
    end
    lines[event.source .. ":" .. event.line], lines[event.source .. ":0"] = true, true
    lines.has_processes = lines.has_processes or not is_own
  end
  local run = self.run_file(file, slot, { plan = { sources = self.sources }, on_line = on_line, deadline = deadline })
  local outside, passed = run.result.seconds, {}
  for _, test in ipairs(run.result.tests) do
    outside = outside - test.seconds
  end
  for _, test in ipairs(run.result.tests) do
    local lines = collections.merge(by_test[test.name] or {}, shared)
    local cost = test.cpu or 0
    if lines.has_processes or shared.has_processes then
      cost = test.seconds
    end
    if test.status == "passed" and not run.result.troubles[1] then
      passed[#passed + 1] = {
        file = file, name = test.name, lines = lines, cost = cost, outside = outside, of_file = passed,
        position = #self.tests + 1,
      }
      table.insert(self.tests, passed[#passed])
    end
  end
  self.failed = self.failed + run.result.failed
  if run.done or not run:is_stopped() then
    self.surveyed = self.surveyed + 1
  end
end

-- The tests that reach a mutant, cheapest first. Tests of one file and of similar cost share a process. Their whole
-- files come last, because another test may use what the line has computed, as from a cache.
local function batches_of(self, mutant)
  local batches, by_key = {}, {}
  for _, test in ipairs(self.tests) do
    if test.lines[mutant.source .. ":" .. mutant.line] then
      local key = math.ceil(math.log(math.max(test.cost / QUICK, 1), 4)) .. test.file
      batches[#batches + 1] = not by_key[key] and {} or nil
      by_key[key] = by_key[key] or batches[#batches]
      table.insert(by_key[key], test)
    end
  end
  for i = 1, #batches do
    local all = batches[i][1].of_file
    if #batches[i] < #all and not collections.index_of(batches, all) then
      table.insert(batches, all)
    end
  end
  return batches
end

-- ---------------------------------------------------------------- one mutant

-- Returns whether the tests fail with this text in place of the mutant's source, or nil if they were interrupted.
local function fails(self, tests, mutant, text, slot, memory)
  local filter, cost = {}, tests[1].outside
  for i, test in ipairs(tests) do
    filter[i], cost = "^" .. test.name:gsub("%p", "%%%0") .. "$", cost + test.cost
  end
  local run = self.run_file(tests[1].file, slot, {
    plan = { sources = { self.sources[mutant.source] }, mutant = text }, filter = filter, deadline = self.deadline,
    cpu_limit = math.ceil(SPARE + SLOWDOWN * cost), stops_early = true,
    memory_limit = MEMORY_LIMITS[memory],
  })
  if run.first_failure or not run:is_stopped() then
    return run.first_failure ~= nil, run.first_failure
  end
end

-- Returns whether the tests fail because of the mutant, or nil if that is unknown. They may also fail because one
-- depends on a test that was left out, or needs more memory.
local function notices(self, tests, mutant, slot, memory)
  local source, all = self.sources[mutant.source], tests[1].of_file
  local has_failed, name = fails(self, tests, mutant, mutants.apply(source, mutant.change), slot, memory)
  if not has_failed then
    return has_failed
  end
  local key = table.concat({ tests[1].file, name, #tests, memory }, "\0")
  if self.fails_anyway[key] == nil then
    self.fails_anyway[key] = fails(self, tests, mutant, source, slot, memory)
  end
  if self.fails_anyway[key] == nil then
    return nil
  elseif not self.fails_anyway[key] then
    return true
  elseif #tests < #all then
    return notices(self, all, mutant, slot, memory)
  end
  return MEMORY_LIMITS[memory + 1] and notices(self, all, mutant, slot, memory + 1)
end

local function judge(self, mutant, slot)
  for _, batch in ipairs(mutant.batches) do
    local has_failed = notices(self, batch, mutant, slot, 1)
    if has_failed ~= false then
      return has_failed and "killed" or "untried"
    end
  end
  return "survived"
end

-- ---------------------------------------------------------------- all mutants

local function search(self, files, options)
  local halfway = loop.now() + (options.max_time or math.huge) / 2
  in_parallel(self, files, halfway, function(file, slot)
    progress(self, ("[%d/%d files] finding the tests that reach each line"):format(self.surveyed, #files))
    survey(self, file, slot, halfway)
  end)
  self.tests = ordered_by("cost", self.tests)
  local queue, done, survived = {}, 0, 0
  for _, mutant in ipairs(ordered_by("round", self.mutants)) do -- so that a run with a limit samples all lines
    mutant.batches = batches_of(self, mutant)
    mutant.verdict = mutant.batches[1] and "untried" or "unreached"
    if mutant.batches[1] and #queue < (options.max_mutants or math.huge) then
      table.insert(queue, mutant)
    end
  end
  in_parallel(self, queue, self.deadline, function(mutant, slot)
    progress(self, ("[%d/%d mutants] %d survived; %s:%d"):format(done, #queue, survived, mutant.path,
      mutant.change.line))
    mutant.verdict = judge(self, mutant, slot)
    done, survived = done + 1, survived + (mutant.verdict == "survived" and 1 or 0)
  end)
end

local function print_verdicts(self, files)
  local counts, unreached, shown = { killed = 0, survived = 0, unreached = 0, untried = 0 }, {}, nil
  for _, mutant in ipairs(self.mutants) do
    local verdict, line = mutant.verdict, mutant.change.line
    counts[verdict] = counts[verdict] + 1
    if verdict == "unreached" then
      unreached[mutant.path] = collections.merge(unreached[mutant.path] or {}, { [line] = true })
    elseif verdict == "survived" then
      local before, after = self.sources[mutant.source]:sub(1, mutant.change.from), mutant.change.from + 1
      local code = before:match "[^\n]*$" .. self.sources[mutant.source]:match("[^\r\n]*", after)
      local heading = ("%s:%d: %s"):format(mutant.path, line, code:match "^%s*(.*)")
      self.screen:print(terminal.printable((heading ~= shown and heading .. "\n" or "")
        .. "    survived: " .. mutant.change.what))
      shown = heading
    end
  end
  local are_all_killed = self.failed + counts.survived + counts.unreached == 0 and counts.killed > 0
  if self.surveyed < #files then
    self.screen:print(("only %d of %d spec files ran to their end; the remaining tests may reach more lines, and "
      .. "kill more mutants"):format(self.surveyed, #files))
    counts.untried, counts.unreached, unreached = counts.untried + counts.unreached, 0, {}
  end
  for _, path in ipairs(sorted.keys(unreached)) do
    self.screen:print(("%s: no %stest reaches line %s"):format(path, self.failed > 0 and "passing " or "",
      table.concat(sorted.keys(unreached[path]), ", ")))
  end
  if self.failed > 0 then
    self.screen:print(("%d tests fail without a mutant, and were left out"):format(self.failed))
  end
  self.screen:print(("%d mutants: %d killed, %d survived, %d not reached, %d not tried"):format(#self.mutants,
    counts.killed, counts.survived, counts.unreached, counts.untried))
  return are_all_killed
end

---Raises if a target cannot be read or compiled. Outside of tasks.
---@param files string[]  the specs
---@param run_options lunode.test.run_options
---@param options lunode.test.mutation_options
---@return boolean are_all_killed
---@return boolean interrupted
function M.run(files, run_options, options)
  local self = {
    sources = {}, mutants = {}, tests = {}, fails_anyway = {}, surveyed = 0, failed = 0, jobs = run_options.jobs,
    deadline = loop.now() + (options.max_time or math.huge), logged = loop.now(),
  }
  for _, target in ipairs(options.targets) do
    add_target(self, target)
  end
  files = self.mutants[1] and files or {}
  local report = require("lunode.test.runner.report").new()
  local failure = report.failure
  self.screen, report.progress, report.output, report.skipped = report.screen, ignore, ignore, ignore
  function report.failure(...)
    return not self.mutants[1].verdict and failure(...) -- only those without a mutant
  end
  local _, interrupted = runner.run(files, run_options, report, function(state, run_file)
    self.runner, self.run_file = state, run_file
    search(self, files, options)
  end)
  local are_all_killed = print_verdicts(self, files)
  self.screen:close()
  return are_all_killed, interrupted
end

return M
