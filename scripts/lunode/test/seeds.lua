-- sim_it: a test whose body runs under many seeds, one after the other or as part of a search.
--
--   sim_it("keeps what it acknowledged", { seeds = 100 }, function(world)
--     world:node("server", "server.lua", { "127.1.0.1:7000" })
--     world:explore { duration = 30 }
--     world:run(40)
--     …
--   end)

local attempts = require "lunode.test.seeds.attempt"
local channel = require "lunode.test.channel"
local collections = require "lunode.util.collections"
local controls = require "lunode.test.seeds.controls"
local decide = require "lunode.sim.history.decide"
local failures = require "lunode.test.seeds.failure"
local findings = require "lunode.test.seeds.findings"
local futures = require "lunode.sim.explore.futures"
local harness = require "lunode.test.harness"
local loop = require "lunode.loop"
local options_of_run = require "lunode.test.options"
local runs = require "lunode.test.seeds.runs"
local sim_options = require "lunode.test.seeds.options"
local tallies = require "lunode.test.seeds.tally"
local warnings = require "lunode.sim.warnings"

local M = {}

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

local function turn_futures_off(self, result, cpu)
  local warning = warnings.make(NO_FUTURES, "futures", result.seed, result.text:match "^[^\n]*")
  self.choose_futures = nil
  channel.emit { kind = "future", name = self.name, cpu = os.clock() - cpu, warnings = { warning }, counts = {} }
end

-- Runs a seed or one of its futures, and returns its world if it passes.
local function run_once(self, seed, future)
  local counts, cpu = decide.counts, os.clock()
  local result = attempts.run(self, seed, future or options_of_run.keep, nil, function(world)
    if self.choose_futures then
      futures.record(world)
    end
    if self.runs and not future then
      self.runs:watch(world)
    end
  end)
  local function without_faults() -- the test may assert that one of its own has happened
    return attempts.run(self, seed, futures.WITHOUT_FAULTS)
  end
  if future and result.failed and not controls.confirms(result, without_faults) then
    return turn_futures_off(self, result, cpu)
  end
  local world = result.world
  if counts.undecided > 0 and futures.base_of(result.keep) then
    world.warnings:add(UNDECIDED, "undecided", seed, table.concat(result.keep or {}, ","))
  end
  local event = attempts.summary(result, future and "future" or "seed", self.name, os.clock() - cpu)
  failures.conclude(self, self.name, result, event)
  failures.show(result, self.name)
  return world
end

local function run_all(self)
  local run, seed_at, count = options_of_run, sim_options.seeds(self.options)
  for index = 0, count - 1 do
    channel.emit { kind = "note", text = ("seed %d of %d"):format(seed_at(index), seed_at(count - 1)) }
    self.index = index
    local world = run_once(self, seed_at(index))
    if self.runs then
      self.runs:note_seed(world)
    end
  end
  if self.runs then
    self.runs:follow_seeds(seed_at(0), count)
  end
  if not (run.seed or run.keep) then -- a replay need not reach everything, and a directed test only its steps
    findings.check(self, self.tally:warnings("", self.name), {
      is_directed = (self.options.world or {}).keep ~= nil,
      lacks_seeds = count < sim_options.declared_count(self.options),
    })
  end
  for _, warning in ipairs(channel.is_open() and {} or self.tally:warnings("", self.name)) do -- under busted
    io.stderr:write(("\nwarning: %s: %s\n"):format(self.name, warning.text))
  end
end

local function search_seed(self, seed)
  local world = run_once(self, seed)
  local chosen = self.choose_futures and self.choose_futures(world) or {}
  if self.runs then
    self.runs:note_seed(world)
    self.runs:follow_search(seed)
  end
  for _, future in ipairs(chosen) do
    if self.choose_futures and runs.has_time() then
      run_once(self, seed, future)
    end
  end
end

-- Runs this process's part of a search: see lunode.test.runner.search.
local function search(self, share)
  local seed_at, count = sim_options.seeds(self.options)
  local ends = loop.time() + share.slice
  for index = share.offset + (share.done[self.name] or 0) * share.stride, count - 1, share.stride do
    if self.is_used and loop.time() > ends or not runs.has_time() then
      channel.emit { kind = "more" }
      break
    end
    channel.emit { kind = "note", text = ("seed %d"):format(seed_at(index)) }
    self.index = index
    search_seed(self, seed_at(index))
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

local function is_replay(options)
  return options_of_run.seed or options_of_run.keep or (options.world or {}).keep
end

-- Only --for has futures. Traces and coverage describe the seeds alone.
local function has_futures(options)
  local run = options_of_run
  return run.share and not (is_replay(options) or run.trace or run.coverage)
end

-- A list of seeds runs exactly those. During a rewrite, other runs would overwrite the golden text of their seed.
local function has_other_runs(options)
  local is_listed = type(options.seeds) == "table" and not options_of_run.seeds
  return not (is_replay(options) or is_listed) and (os.getenv "LUNODE_REWRITE" or "") == ""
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
  local self = {
    options = options, fn = fn, is_used = false, tally = tallies.new(),
    name = nil, -- with those of its blocks
    index = 0, -- of the current seed
    runs = nil, -- that follow the seeds
    choose_futures = has_futures(options) and futures.chooser(),
  }
  local file = options_of_run.repl and defining_file() or ""
  local function test()
    self.name = harness.current_name()
    self.runs = has_other_runs(options) and runs.new(self)
    if options_of_run.repl then
      return require("lunode.test.debug").test(self.name, function(attach, keep)
        return attempts.run(self, options_of_run.seed, keep, PROMPT_RECORDS, attach)
      end, file)
    elseif options_of_run.share then
      search(self, options_of_run.share)
    else
      run_all(self)
    end
    self.runs = nil -- it holds a world
  end
  harness.simulated[test] = true
  require("busted").it(name, test)
end

return M
