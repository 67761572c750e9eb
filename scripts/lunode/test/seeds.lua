-- sim_it: a test whose body runs under many seeds, and what a failure of it tells. Knows the simulator only from
-- outside: worlds, their schedules of faults, their transcripts.
--
--   sim_it("keeps what it acknowledged", { seeds = 100 }, function(world)
--     world:node("server", "server.lua", { "127.1.0.1:7000" })
--     world:explore { duration = 30 }
--     world:run(40)
--     …
--   end)

local blame = require "lunode.blame"
local body = require "lunode.test.body"
local channel = require "lunode.test.channel"
local checks = require "lunode.sim.checks"
local cleanup = require "lunode.test.cleanup"
local clients = require "lunode.sim.checks.clients"
local code = require "lunode.sim.code"
local collections = require "lunode.collections"
local decide = require "lunode.sim.history.decide"
local diff = require "lunode.test.diff"
local directed = require "lunode.test.seeds.directed"
local endpoints = require "lunode.sim.endpoints"
local events = require "lunode.sim.events"
local excuses = require "lunode.test.seeds.excuses"
local explain = require "lunode.test.explain"
local fault_check = require "lunode.sim.checks.faults"
local fields = require "lunode.sim.fields"
local futures = require "lunode.sim.explore.futures"
local harness = require "lunode.test.harness"
local leaks = require "lunode.sim.checks.leaks"
local limits = require "lunode.sim.explore.limits"
local loop = require "lunode.loop"
local omissions = require "lunode.sim.checks.omissions"
local options_of_run = require "lunode.test.options"
local patches = require "lunode.sim.patches"
local plain = require "lunode.sim.explore.plain"
local properties = require "lunode.sim.properties"
local simplify = require "lunode.test.seeds.simplify"
local spec_globals = require "lunode.sim.lua.spec_globals"
local stream_kinds = require "lunode.sim.kinds.stream"
local stream_run = require "lunode.sim.net.stream_run"
local streams = require "lunode.test.seeds.streams"
local tallies = require "lunode.test.seeds.tally"
local text_file = require "lunode.text_file"
local tmp = require "lunode.test.tmp"
local tracebacks = require "lunode.traceback"
local warnings = require "lunode.sim.warnings"

local M = {}

local DEFAULT_SEEDS = 10
local PLAIN_FROM, SECOND_PLAIN_FROM = 3, 10 -- seeds of a test with one plain run, and with two
local STREAM_INTERVAL = 11 -- seeds of a search for each with stream runs; a prime, so that all jobs get some
local PROMPT_RECORDS = 20000 -- of a run with --repl, whatever the test's own option says
local MAX_RECORDS = 1000000 -- of a run with --trace, and of the run that shows an early violation

local CAUGHT = warnings.declare {
  scope = "one seed", severity = "strict", text = "the assertion at %s failed, and its error was caught",
  manual = "In a node or a coroutine.",
}
local ONLY_FOR_SPECS = warnings.declare {
  scope = "one seed", severity = "strict",
  text = "a script found the module '%s' in %s, where `lunode run` does not search; if the real node has it in "
    .. "LUA_PATH, set that here too",
  manual = "See [modules in specs](project.md#in-specs).",
}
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

---The options of `sim_it` and `real_it`.
---@class lunode.test.sim_options
---@field seeds? integer|integer[]  number of seeds (default 10), or a list of them; --seeds and --seed override it
---@field full? integer  number of seeds with LUNODE_FULL=1 (default: ten times as many)
---@field world? lunode.sim.options  options for sim.new; `seed` is the first seed (default 1)
---@field streams? boolean  true: every finding of a stream run fails the test; false: there are no such runs (default:
---  a finding is a warning, unless `explore` permits such a peer or `on_writable` raises)
---@field leaks? boolean  true: a finding of the leak run fails the test; false: there is no such run (default: a
---  finding is a warning)
---@field strict? boolean  warnings fail the test
---@field pedantic? boolean  as `strict`, and also the warnings fail it that a correct spec can get
---@field allow? string[]  Lua patterns for the warnings that do not fail a strict test

-- Returns a function from an index, which starts at 0, to a seed, and how many seeds there are.
local function seeds_of(self)
  local run, seeds = options_of_run, self.options.seeds or DEFAULT_SEEDS
  local first = run.seed or run.first_seed or (self.options.world or {}).seed or 1
  if type(seeds) == "table" and not (run.seed or run.seeds) then
    return function(index) return seeds[index + 1] end, #seeds
  elseif type(seeds) == "number" and os.getenv "LUNODE_FULL" == "1" then
    seeds = self.options.full or 10 * seeds
  end
  if run.seed then
    seeds = 1
  elseif run.seeds then
    seeds = run.seeds
  elseif run.share then
    seeds = math.maxinteger
  end
  return function(index) return first + index end, seeds
end

-- ---------------------------------------------------------------- one run of the body

---@class lunode.test.attempt
---@field seed integer
---@field keep integer[]?  the faults that were applied; nil: all
---@field world table
---@field late boolean   it took more real time than a test may take
---@field failed boolean?
---@field severity lunode.test.severity?
---@field err any        what the body raised; nil: it passed
---@field text string?   that in words, with its place
---@field causes table<lunode.sim.failure_kind, lunode.sim.verdict>  what the world has found, if `text` is about it
---@field identity string?  the part of `text` that is the same under other faults, apart from names and values

local function is_pending(err)
  local meta = debug.getmetatable(err)
  return type(meta) == "table" and meta.__type == "pending"
end

-- luassert's errors have no place in their words; all others get their traceback.
local function in_words(err)
  local meta = debug.getmetatable(err)
  local is_failure = type(meta) == "table" and meta.__type == "failure"
  local text = diff.explain(properties.show(err))
  if not text:find "^[^\n]-:%d+: " then
    text = body.place() .. ": " .. text
  end
  if is_failure or text:find("stack traceback:", 1, true) then
    return text
  end
  return tracebacks.advise(text) .. "\nstack traceback:\n" .. body.traceback()
end

local function simulated_world(options, self)
  local world = require("lunode.sim").new(options)
  patches.keep_tasks(world)
  if self.options.streams ~= false or self.options.leaks then
    world.net.endpoints = endpoints.observe(world, self.fn, self.options.streams == true)
    stream_run.attach(world, world.net.endpoints)
  end
  return world
end

local function prepare()
  cleanup.end_test()
  cleanup.begin_test()
  harness.run_hooks "before_each"
end

-- A spec may catch a failed assertion on purpose, so this only warns. In the test's own coroutine, that is the rule.
local function watch_assertions(world)
  local thread = coroutine.running()
  function harness.on_assertion()
    if world.cpu.node or coroutine.running() ~= thread then
      local place = body.place()
      world.warnings:add(CAUGHT, place, place)
    end
  end
end

local own_calls = {} -- of luassert, by metatable

local function observe_calls(object, fn)
  local meta = getmetatable(object)
  local call = own_calls[meta] or meta.__call
  own_calls[meta] = call
  meta.__call = not fn and call or function(self, ...)
    fn(...)
    return call(self, ...)
  end
end

-- Specs also use `assert(…)` for their preparations, so it says less than an assertion such as `assert.equal`.
---@param world table?  nil to stop
---@param is_body boolean?  false for the hooks after the test's body
local function report_assertions(world, is_body)
  local luassert = require "luassert"
  observe_calls(luassert.state(), world and function(...)
    world:emit("assertion", is_body and "body" or "hook", ...)
  end)
  observe_calls(luassert, world and function()
    if clients.is_of_spec(debug.getinfo(3, "S").source) then
      world:emit("assertion", "call")
    end
  end)
  code.on_assert = world and function(...) world:emit("assertion", "node", ...) end
end

local function watch_modules(world)
  function text_file.on_spec_module(name, path)
    world.warnings:add(ONLY_FOR_SPECS, ", module", name, path) -- the subject sorts first, as it may explain others
  end
end

-- What a run has covered, as an event for lunode.test.seeds.tally.
local function summary(result, kind, name, cpu)
  local world, done, counts = result.world, result.world.counts, decide.counts
  local effective, during_faults = fault_check.count(world)
  return {
    kind = kind, name = name, cpu = cpu, seed = result.seed, failed = result.failed, is_complete = true,
    warnings = world.warnings:list(result.failed and "no seed" or nil), -- a failure makes the others doubtful
    counts = {
      histories = counts.histories, undecided = counts.undecided, empty = counts.empty,
      violated = result.failed and 0 or counts.violated, faults = done.faults, effective = effective,
      succeeded = done.succeeded, during_faults = during_faults,
    },
  }
end

local function is_extra_run(world)
  return world.net.stream_run ~= nil or world.checks.leaks ~= nil
end

local function check_seed(self, result)
  result.world:emit("finish", blame.definition(self.fn))
  if is_extra_run(result.world) or not excuses.is_strict(self) then -- the seeds show whether it checks enough
    return
  end
  local tally = tallies.new()
  tally:add("", summary(result, "seed", "", 0))
  excuses.check_warnings(self, tally:warnings("", "", true), { accepts_undecided = decide.undecided_passes })
end

---@return lunode.test.attempt
local function attempt(self, seed, keep, records, attach)
  body.extend()
  local options = collections.merge({}, self.options.world)
  keep = keep or options.keep
  options.seed, options.keep = seed, keep
  collections.merge(decide.counts, { histories = 0, undecided = 0, violated = 0, empty = 0 })
  options.trace = records or options_of_run.trace and MAX_RECORDS or options.trace
  local world = self.new_world and self.new_world(options, self) or simulated_world(options, self)
  local result = { seed = seed, keep = keep, world = world, late = false, causes = {} }
  checks.attach(world, self)
  watch_assertions(result.world)
  watch_modules(result.world)
  if attach then
    attach(result.world)
  end
  world:on("tick", function()
    result.late = true -- unless it returns
    body.check()
    result.late = false
  end)
  local function try(fn, ...)
    return xpcall(fn, function(err)
      if not result.text then
        result.err, result.text = err, in_words(err)
      end
    end, ...)
  end
  -- The resets of a future leave more outcomes unknown than the test's own seeds do, which is no bug of its nodes.
  decide.undecided_passes = futures.base_of(keep) ~= nil or is_extra_run(world)
  decide.unchecked_histories = result.world.checks.histories.unchecked
  -- busted has run before_each for the first attempt. after_each belongs to the attempt, because it may assert.
  local ok = not self.is_used or try(prepare)
  self.is_used = true
  report_assertions(result.world, true)
  ok = ok and try(self.fn, result.world)
  report_assertions(result.world, false)
  local has_not_run = omissions.has_only_planned(world) -- that check has the better message
  ok = ok and (has_not_run or try(events.run, world.listeners.last))
  ok = try(harness.run_hooks, "after_each") and ok
  report_assertions(nil)
  ok = ok and try(check_seed, self, result)
  decide.undecided_passes, decide.unchecked_histories, harness.on_assertion = false, nil, nil
  text_file.on_spec_module = nil
  if ok then
    return result
  elseif is_pending(result.err) then
    error(result.err, 0)
  end
  result.causes, result.identity = world.verdicts:quoted_in(result.text)
  result.failed, result.severity = true, excuses.severity_of(result)
  return result
end

-- ---------------------------------------------------------------- a failure

-- Where a node has used up its budget of real time, it was somewhere else each time.
local function is_same(failure, again)
  return again.failed
    and (
      again.world:trace_hash() == failure.world:trace_hash()
      or failure.causes.budget and again.causes.budget
    )
end

-- The records of an early violation may have been overwritten.
local function with_all_records(self, failure)
  local log = failure.world.log
  local looks_back = explain.violated_at(failure) or explain.has_reason(failure) or failure.causes.progress
  if not looks_back or log.count <= log.limit then
    return failure
  end
  local again = attempt(self, failure.seed, failure.keep, math.min(log.count, MAX_RECORDS))
  return is_same(failure, again) and again or failure
end

local function directed_test(self, failure)
  return directed.spec(failure, self.options, function(keep, attach)
    channel.emit { kind = "note", text = ("seed %d failed; looking for a directed test"):format(failure.seed) }
    return simplify.fails_alike(attempt(self, failure.seed, keep, nil, attach), failure)
  end)
end

-- The test's seeds from the current one on, one for each batch of plain runs.
local function next_seeds(self)
  local seeds, seed_at, count = {}, seeds_of(self)
  for i = 1, plain.FIRST_BATCHES do
    seeds[i] = seed_at((self.index + i - 1) % count)
  end
  return seeds
end

-- The runner prints the latest of these if the process is interrupted.
local function announce(failure, name, shrinking)
  local text, brief = explain.failure(failure, name, shrinking)
  channel.emit { kind = "found", name = name, message = text, brief = brief }
  return text, brief
end

local function judge(self, failure, name)
  local again = attempt(self, failure.seed, failure.keep)
  if not is_same(failure, again) then
    local reason = spec_globals.why_unrepeatable(failure.world)
    require("busted").fail(
      ("%s\nseed %d: %s when it was run again: the test is not deterministic, "
        .. "because it depends on something outside its world%s"):format(
        failure.text,
        failure.seed,
        again.failed and "something else happened" or "the test passed",
        reason and ": " .. reason or ""
      ),
      0
    )
  end
  if options_of_run.keep or (self.options.world or {}).keep then -- a replay, or a directed test
    failure = with_all_records(self, failure)
    return failure, explain.failure(failure, name)
  end
  local shrinking = simplify.new(failure, function(seed, keep) return attempt(self, seed, keep) end)
  function shrinking.on_best(best)
    announce(best, name, shrinking)
  end
  shrinking:reduce_faults(options_of_run.seed and {} or next_seeds(self))
  local spec = directed_test(self, shrinking.best) -- without limits, it is more likely to fail after an edit too
  shrinking:add_limits()
  local best = with_all_records(self, shrinking.best)
  return best, explain.failure(best, name, shrinking, spec)
end

-- ---------------------------------------------------------------- all seeds

local function show(result, name)
  local run = options_of_run
  if run.trace then
    print(("transcript of seed %d:"):format(result.seed))
    print((result.world.log:format(nil, true):gsub("\n+$", "")))
  end
  if run.trace_html and (result.failed or not run.share) then
    local html = require "lunode.sim.html"
    local options = { title = ("%s, seed %d"):format(name, result.seed), note = result.text }
    local ok, err = html.write(result.world, run.trace_html, options)
    if not ok then
      error("--trace-html: " .. tostring(err), 0)
    elseif result.failed then
      tmp.write(run.failure_page, html.page(result.world, options))
    elseif tmp.read(run.failure_page) then -- checked last, because another process may have failed meanwhile
      tmp.write(run.trace_html, assert(tmp.read(run.failure_page)))
    end
  end
end

-- The test's error is the whole report, which programs get. The runner prints the short form.
local function fail(report, brief, addition)
  channel.emit { kind = "report", message = report, brief = brief }
  require("busted").fail(addition and ("%s\n%s"):format(report, addition) or report, 0)
end

-- Reports a run, and fails the test if the run has failed.
local function conclude(self, name, result, event)
  channel.emit(event)
  self.tally:add("", event)
  if not result.failed then
    return
  end
  local best, text, brief = result, announce(result, name)
  if not (result.late or result.causes.leak) then -- a leak run has no faults to drop
    best, text, brief = judge(self, result, name)
  end
  local shown, why = pcall(show, best, name)
  fail(text, brief, not shown and why)
end

local function without_faults(self, seed)
  return function() return attempt(self, seed, futures.WITHOUT_FAULTS) end
end

-- An event for a run that adds nothing to what the seeds have covered.
local function uncounted(name, cpu)
  return { kind = "future", name = name, cpu = os.clock() - cpu, warnings = {}, counts = {} }
end

-- Runs a seed or one of its futures, and returns its world if it passes.
local function run_once(self, name, seed, future)
  local counts, cpu = decide.counts, os.clock()
  local result = attempt(self, seed, future or options_of_run.keep, nil, self.choose_futures and futures.record)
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
  conclude(self, name, result, summary(result, future and "future" or "seed", name, os.clock() - cpu))
  show(result, name)
  streams.add_features(self.features, world)
  return world
end

local function plain_run_counts(self, result)
  if options_of_run.share then
    return excuses.counts(result, "plain_in_search", without_faults(self, result.seed))
  end
  return excuses.counts(result, "plain", function() return attempt(self, result.seed) end)
end

local function run_plain(self, name, seed, keep)
  local cpu = os.clock()
  local result = attempt(self, seed, keep)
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
  conclude(self, name, result, event)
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
    return attempt(self, seed, keep)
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
      conclude(self, name, fails_test and finding or {}, event)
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
  local result = attempt(self, seed, { leaks.ID, not is_required and limits.BRIEF or nil })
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
  conclude(self, name, event.failed and result or {}, event)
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
    seeds = math.min(seeds, self.options.seeds or DEFAULT_SEEDS)
  end
  if seeds >= SECOND_PLAIN_FROM then
    return 2
  end
  return seeds >= PLAIN_FROM and 1 or 0
end

-- These have a process of their own, because a spec may count its runs, or collect results from them.
local function run_plain_runs(self, name)
  local seed_at, count = seeds_of(self)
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
  local run, seed_at, count = options_of_run, seeds_of(self)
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
  local seed_at, count = seeds_of(self)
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

local function is_integer(value)
  return math.type(value) == "integer"
end

local function is_pattern(value)
  return type(value) == "string" and pcall(string.find, value, value)
end

local function is_list_of(list, is_valid)
  local count = 0
  for _ in pairs(type(list) == "table" and list or {}) do
    count = count + 1
    if not is_valid(list[count]) then
      return false
    end
  end
  return type(list) == "table"
end

local function check(name, options, fn, what)
  if type(name) ~= "string" then
    error(("%s: expected a name, got a %s"):format(what, type(name)), 4)
  elseif type(fn) ~= "function" then
    error(("%s: expected a function that takes the world, got a %s"):format(what, type(fn)), 4)
  elseif type(options) ~= "table" then
    error(("%s: options must be a table, got a %s"):format(what, type(options)), 4)
  end
  fields.check(what, options, fields.set "seeds full world streams leaks strict pedantic allow", 4)
  local is_list = type(options.seeds) == "table" and options.seeds[1] ~= nil
  if is_list and not is_list_of(options.seeds, is_integer) or not is_integer((options.world or {}).seed or 1) then
    error(what .. ": each seed must be an integer", 4)
  elseif type(options.strict or false) ~= "boolean" or not is_list_of(options.allow or {}, is_pattern) then
    error(what .. ": strict must be a boolean, and allow a list of Lua patterns", 4)
  end
  for _, key in ipairs { "pedantic", "streams", "leaks" } do
    if type(options[key] or false) ~= "boolean" then
      error(("%s: %s must be true or false, got %s"):format(what, key, tostring(options[key])), 4)
    end
  end
  for _, key in ipairs { "full", not is_list and "seeds" or nil } do
    local count = options[key]
    if count ~= nil and (math.type(count) ~= "integer" or count < 1) then
      error(("%s: %s must be a whole number, at least 1, got %s"):format(what, key, tostring(count)), 4)
    end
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
  check(name, options, fn, "sim_it")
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
        return attempt(self, options_of_run.seed, keep, PROMPT_RECORDS, attach)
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

-- For lunode.test.real.seeds.
M.attempt, M.summary, M.show, M.seeds_of = attempt, summary, show, seeds_of
M.check, M.fail, M.DEFAULT_SEEDS = check, fail, DEFAULT_SEEDS

return M
