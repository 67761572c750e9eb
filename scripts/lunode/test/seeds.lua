-- sim_it: a test whose body runs under many seeds, and what a failure of it tells. Knows the simulator only from
-- outside: worlds, their schedules of faults, their transcripts.
--
--   sim_it("keeps what it acknowledged", { seeds = 100 }, function(world)
--     world:node("server", "server.lua", { "127.1.0.1:7000" })
--     world:explore { duration = 30 }
--     world:run(40)
--     …
--   end)

local attempts = require "lunode.test.seeds.attempt"
local body = require "lunode.test.body"
local channel = require "lunode.test.channel"
local collections = require "lunode.collections"
local decide = require "lunode.sim.history.decide"
local excuses = require "lunode.test.seeds.excuses"
local explain = require "lunode.test.explain"
local failures = require "lunode.test.seeds.failure"
local futures = require "lunode.sim.explore.futures"
local harness = require "lunode.test.harness"
local leaks = require "lunode.sim.checks.leaks"
local limits = require "lunode.sim.explore.limits"
local loop = require "lunode.loop"
local options_of_run = require "lunode.test.options"
local plain = require "lunode.sim.explore.plain"
local sim_options = require "lunode.test.seeds.options"
local stream_kinds = require "lunode.sim.kinds.stream"
local streams = require "lunode.test.seeds.streams"
local tallies = require "lunode.test.seeds.tally"
local warnings = require "lunode.sim.warnings"

local M = {}

local PLAIN_FROM, SECOND_PLAIN_FROM = 3, 10 -- seeds of a test with one plain run, and with two
local STREAM_INTERVAL = 11 -- seeds of a search for each with stream runs; a prime, so that all jobs get some
local PROMPT_RECORDS = 20000 -- of a run with --repl, whatever the test's own option says

local UNDECIDED = warnings.declare {
  scope = "one seed", severity = "advisory",
  text = "check accepted an undecided history; raise its limits, and replay it with --seed %d --keep %s",
  manual = "In a future.",
}
local NO_FUTURES = warnings.declare {
  scope = "one seed", severity = "advisory", names_run = true,
  text = "futures were turned off, because seed %d passes only with its own schedule: %s",
}
local IGNORED = warnings.declare {
  scope = "one seed", severity = "advisory", names_run = true,
  text = "the failure of a plain run was ignored, because the test may rely on its seeds: %s; see %s",
}
local LEAK = warnings.declare {
  scope = "one seed", severity = "advisory", names_run = true, text = "after the test, %s",
  manual = "A finding of the [leak run](stream-runs.md#the-leak-run).",
}
local NO_LEAK_RUN = warnings.declare {
  scope = "one seed", severity = "strict", names_run = true,
  text = "leaks were not checked, because the leak run has failed for another reason: %s; see %s",
  manual = "Only with `leaks = true`.",
}

local function without_faults(self, seed)
  return function() return attempts.run(self, seed, futures.WITHOUT_FAULTS) end
end

-- An event for a run that adds nothing to what the seeds have covered.
local function uncounted(name, cpu)
  return { kind = "future", name = name, cpu = os.clock() - cpu, warnings = {}, counts = {} }
end

-- Runs a seed or one of its futures, and returns its world if it passes.
local function run_once(self, name, seed, future)
  local counts, cpu = decide.counts, os.clock()
  local result = attempts.run(self, seed, future or options_of_run.keep, nil, self.choose_futures and futures.record)
  if future and result.failed and not excuses.counts(result, "future", without_faults(self, seed)) then
    local event = uncounted(name, cpu)
    event.warnings[1] = warnings.make(NO_FUTURES, "futures", seed, result.text:match "^[^\n]*")
    self.choose_futures = nil
    return channel.emit(event)
  end
  local world = result.world
  if counts.undecided > 0 and futures.base_of(result.keep) then
    world.warnings:add(UNDECIDED, "undecided", seed, table.concat(result.keep or {}, ","))
  end
  failures.conclude(self, name, result, attempts.summary(result, future and "future" or "seed", name, os.clock() - cpu))
  failures.show(result, name)
  streams.add_features(self.features, world)
  return world
end

local function plain_run_counts(self, result)
  if options_of_run.share then
    return excuses.counts(result, "plain_in_search", without_faults(self, result.seed))
  end
  return excuses.counts(result, "plain", function() return attempts.run(self, result.seed) end)
end

local function run_plain(self, name, seed, keep)
  local cpu = os.clock()
  local result = attempts.run(self, seed, keep)
  body.extend() -- a run that was late must not end the test
  local event = uncounted(name, cpu)
  event.is_plain, event.seed = true, seed
  if not result.failed then
    event.warnings = result.world.warnings:list "one seed"
  elseif not plain_run_counts(self, result) then
    event.warnings[1] = warnings.make(IGNORED, "plain_runs", result.text:match "^[^\n]*",
      explain.replay_command(result, name))
    self.has_plain_runs, result.failed = false, false
  end
  event.failed = result.failed
  failures.conclude(self, name, result, event)
end

local function has_time()
  local deadline = options_of_run.share and options_of_run.share.deadline
  return not deadline or loop.time() <= deadline
end

---@param with_leak_run boolean?  make the runs that accompany the leak run, and not the others
local function run_streams(self, name, seed, with_leak_run)
  local trial = { features = self.features, is_required = self.options.streams == true }
  function trial.attempt(keep)
    channel.emit { kind = "note", text = ("a stream run of seed %d"):format(seed) }
    return attempts.run(self, seed, keep)
  end
  for position, kind in ipairs(self.options.streams ~= false and stream_kinds or {}) do
    if self.features[kind.needs] and kind.with_leak_run == with_leak_run and has_time() then
      local cpu = os.clock()
      local finding, fails_test = streams.run(trial, position)
      body.extend() -- a run that was late must not end the test
      local event = uncounted(name, cpu)
      event.is_stream, event.seed, event.failed = true, seed, fails_test
      if finding and not fails_test then
        event.warnings[1] = streams.warning(finding, name)
      end
      failures.conclude(self, name, fails_test and finding or {}, event)
    end
  end
end

-- By default, only a test with a protocol of its own gets the run.
local function wants_leak_run(self)
  if self.options.leaks ~= nil then
    return self.options.leaks
  end
  return self.features.sockets and self.options.streams ~= false
end

local function run_leaks(self, name, seed)
  if not (wants_leak_run(self) and has_time()) then
    return
  end
  run_streams(self, name, seed, true)
  channel.emit { kind = "note", text = ("the leak run of seed %d"):format(seed) }
  local cpu, is_required = os.clock(), self.options.leaks
  local result = attempts.run(self, seed, { leaks.ID, not is_required and limits.BRIEF or nil })
  body.extend() -- a run that was late must not end the test
  local event, leak, command = uncounted(name, cpu), result.causes.leak, explain.replay_command(result, name)
  event.is_leak, event.seed, event.failed = true, seed, is_required and leak ~= nil
  if leak and not is_required then
    local text = ("%s\nto see it: %s\nleaks = true makes this a failure, and leaks = false turns this run off"):format(
      leak.text, command)
    event.warnings[1] = warnings.make(LEAK, "leaks", (text:gsub("\n", "\n    ")))
  elseif result.failed and is_required and not leak then
    event.warnings[1] = warnings.make(NO_LEAK_RUN, "leaks", result.text:match "^[^\n]*", command)
  end
  failures.conclude(self, name, event.failed and result or {}, event)
  excuses.check_warnings(self, event.warnings, {})
end

local function search_seed(self, name, seed)
  local world = run_once(self, name, seed)
  for _, keep in ipairs(world.plans.exploration and plain.of_search(self.index) or {}) do
    if self.has_plain_runs and has_time() then
      run_plain(self, name, seed, keep)
    end
  end
  if self.is_search and self.index % STREAM_INTERVAL == 0 then
    run_streams(self, name, seed)
  end
  if self.is_search and self.index == 0 then
    run_leaks(self, name, seed)
  end
  for _, future in ipairs(self.choose_futures and self.choose_futures(world) or {}) do
    if self.choose_futures and has_time() then
      run_once(self, name, seed, future)
    end
  end
end

-- Only --for has futures, because a spec may count the runs of --seeds. Traces and coverage describe the seeds alone.
local function has_futures()
  local run = options_of_run
  return run.share and not (run.seed or run.keep or run.trace or run.coverage)
end

-- A replay has no other runs, and they would overwrite the golden text of their seed.
local function allows_other_runs(self)
  local is_replay = options_of_run.seed or options_of_run.keep or (self.options.world or {}).keep
  return not is_replay and (os.getenv "LUNODE_REWRITE" or "") == ""
end

-- A test that lists its seeds runs exactly these. --seeds adds no kind of run that the test lacks by default.
local function count_plain_runs(self, seeds)
  if not allows_other_runs(self) or type(self.options.seeds) == "table" then
    return 0
  elseif options_of_run.seeds then
    seeds = math.min(seeds, self.options.seeds or sim_options.DEFAULT_SEEDS)
  end
  if seeds >= SECOND_PLAIN_FROM then
    return 2
  end
  return seeds >= PLAIN_FROM and 1 or 0
end

-- These have a process of their own, because a spec may count its runs, or collect results from them.
local function run_plain_runs(self, name)
  local seed_at, count = sim_options.seeds(self.options)
  for i = 1, self.features.explore and count_plain_runs(self, count) or 0 do
    channel.emit { kind = "note", text = ("a plain run of seed %d"):format(seed_at(0)) }
    run_plain(self, name, seed_at(0), plain.batch(0)[i])
  end
  if not self.options.streams then
    run_streams(self, name, seed_at(0))
  end
  if not self.options.leaks then
    run_leaks(self, name, seed_at(0))
  end
end

-- A sweep with --seeds may record each run, or write its results in `teardown`, so any further run needs its consent.
local function is_exact_sweep(self)
  return options_of_run.seeds and not (options_of_run.pedantic or self.options.leaks)
end

local function run_all(self, name)
  local run, seed_at, count = options_of_run, sim_options.seeds(self.options)
  for index = 0, count - 1 do
    channel.emit { kind = "note", text = ("seed %d of %d"):format(seed_at(index), seed_at(count - 1)) }
    self.index = index
    local world = run_once(self, name, seed_at(index))
    if index == 0 then -- the seed of the plain runs
      self.features.explore = world.plans.exploration and true
    end
  end
  if not (run.seed or run.keep) then -- a replay need not reach everything, and a directed test only its steps
    local is_directed = (self.options.world or {}).keep ~= nil
    excuses.check_warnings(self, self.tally:warnings("", name), { is_directed = is_directed })
  end
  if self.options.streams and allows_other_runs(self) then -- in this process, so that the busted command has them too
    run_streams(self, name, seed_at(0))
  end
  if self.options.leaks and allows_other_runs(self) then
    run_leaks(self, name, seed_at(0))
  end
  -- A second process repeats the file's `teardown`, so the leak run alone does not cause one.
  local has_more = self.features.explore or self.features.sockets and not self.options.streams
  if has_more and count_plain_runs(self, count) > 0 then
    channel.emit { kind = is_exact_sweep(self) and "omitted" or "plain", name = name, features = self.features }
  end
  for _, warning in ipairs(channel.is_open() and {} or self.tally:warnings("", name)) do -- under the busted command
    io.stderr:write(("\nwarning: %s: %s\n"):format(name, warning.text))
  end
end

-- Runs this process's part of a search: see lunode.test.runner.search.
local function search(self, name, share)
  local seed_at, count = sim_options.seeds(self.options)
  local ends = loop.time() + share.slice
  for index = share.offset + (share.done[name] or 0) * share.stride, count - 1, share.stride do
    if self.is_used and loop.time() > ends or not has_time() then
      channel.emit { kind = "more" }
      break
    end
    channel.emit { kind = "note", text = ("seed %d"):format(seed_at(index)) }
    self.index = index
    search_seed(self, name, seed_at(index))
  end
  if not self.is_used then
    pcall(harness.run_hooks, "after_each") -- they release what before_each took, but there is nothing to assert on
  end
end

-- The spec that is being loaded. It may define its tests through a helper module.
local function defining_file()
  for level = 2, 200 do
    local info = debug.getinfo(level, "S")
    if info and collections.index_of(options_of_run.files, info.source:sub(2)) then
      return info.source:sub(2)
    end
  end
end

---@param name string
---@param options lunode.test.sim_options|fun(world: table)|nil
---@param fn? fun(world: table)
function M.it(name, options, fn)
  if fn == nil then
    options, fn = {}, options
  end
  options = options or {}
  sim_options.check(name, options, fn, "sim_it")
  local is_search = has_futures() and not (options.world or {}).keep
  local self = {
    options = options, fn = fn, is_used = false, tally = tallies.new(),
    index = 0, -- of the current seed
    features = {}, -- that the seeds have used: see lunode.test.seeds.streams
    is_search = is_search, choose_futures = is_search and futures.chooser(), has_plain_runs = is_search,
  }
  local file = options_of_run.repl and defining_file() or ""
  local function test()
    if options_of_run.repl then
      return require("lunode.test.debug").test(harness.current_name(), function(attach, keep)
        return attempts.run(self, options_of_run.seed, keep, PROMPT_RECORDS, attach)
      end, file)
    elseif options_of_run.plain then
      self.features = options_of_run.plain[harness.current_name()] or {}
      return run_plain_runs(self, harness.current_name())
    end
    local share = options_of_run.share
    local run = share and search or run_all
    run(self, harness.current_name(), share)
  end
  harness.simulated[test] = true
  require("busted").it(name, test)
end

return M
