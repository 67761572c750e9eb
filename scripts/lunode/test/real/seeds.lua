-- real_it, and sim_it under --real: runs a body in a world of real processes. Such a run cannot be repeated, so a
-- failure is reported as it is.

local attempts = require "lunode.test.seeds.attempt"
local channel = require "lunode.test.channel"
local cleanup = require "lunode.test.cleanup"
local clients = require "lunode.sim.checks.clients"
local controls = require "lunode.test.seeds.controls"
local failures = require "lunode.test.seeds.failure"
local findings = require "lunode.test.seeds.findings"
local harness = require "lunode.test.harness"
local options_of_run = require "lunode.test.options"
local sim_options = require "lunode.test.seeds.options"
local sorted = require "lunode.sorted"
local tallies = require "lunode.test.seeds.tally"
local warnings = require "lunode.sim.warnings"

local M = {}

local SKIPPED = warnings.declare {
  scope = "one seed", severity = "advisory", needs_simulator = true, text = "%s was skipped on real processes: %s",
  manual = "A property needs the simulator.",
}

local function new_world(options, self)
  local world = require("lunode.test.real.world").new(options, self.seed_count, not self.is_real)
  cleanup.add(function() world:close() end) -- for a body that calls `pending`
  return world
end

-- The spec may rely on what a skipped property would have recorded. A failure without the property shows that only if
-- the simulator passes with it.
local function without_skipped(self, failure)
  local simulated = { options = self.options, fn = self.fn, is_used = true }
  local without = attempts.run(simulated, failure.seed, nil, nil, function(world)
    for _, skipped in pairs(failure.world.skipped) do -- in any order
      world.plans:omit(skipped.place)
    end
  end)
  if without.failed and attempts.run(simulated, failure.seed).failed then
    return { failed = false }
  end
  return without
end

local function run_seed(self, name, seed)
  local cpu = os.clock()
  if self.is_used then -- `attempt` would clean up only after it has made the world, and so delete that too
    self.is_used = false
    cleanup.end_test()
    cleanup.begin_test()
    harness.run_hooks "before_each"
  end
  local result = attempts.run(self, seed)
  local world = result.world
  world:close()
  if not self.is_real and world.refusal and result.causes.refusal then
    harness.skip(world.refusal)
  end
  for subject, skipped in pairs(world.skipped or {}) do
    if not (result.failed or clients.has_checked(world)) then
      harness.skip(skipped.refusal)
    end
    world.warnings:add(SKIPPED, subject, subject, skipped.refusal)
    if skipped.goal then
      world.checks.goals:forget(skipped.goal)
    end
  end
  local event = attempts.summary(result, "seed", name, os.clock() - cpu)
  local report, brief
  if result.failed then
    report, brief = require("lunode.test.real.report").failure(result, name)
  end
  local subject = sorted.keys(world.skipped or {})[1]
  local function run_control() return without_skipped(self, result) end
  if result.failed and subject and not controls.confirms(result, run_control) then
    harness.skip(("%s; the spec relies on %s, and has failed without it: %s"):format(world.skipped[subject].refusal,
      subject, assert(result.text):match "^[^\n]*"))
  end
  channel.emit(event)
  self.tally:add("", event)
  failures.show(result, name)
  if result.failed then
    failures.fail(report, brief)
  end
end

-- A sim_it may rely on its number of seeds, of which --real runs only one by default. It may also have clients that
-- share data with the spec, to which only the simulator can give faults.
local function circumstances_of(self)
  if self.is_real then
    return {}
  end
  local declared = sim_options.declared_count(self.options)
  return { lacks_simulator = true, lacks_seeds = not options_of_run.seeds or self.seed_count < declared }
end

local function run_all(self, name)
  assert(options_of_run.sandbox, "real_it needs `lunode test`, which gives it a network of its own")
  local options = self.options
  local seed_at, count = sim_options.seeds {
    world = options.world, seeds = self.is_real and options.seeds or 1, full = self.is_real and options.full or 1,
  }
  self.seed_count = count
  for index = 0, count - 1 do
    run_seed(self, name, seed_at(index))
  end
  if not options_of_run.seed then
    findings.check(self, self.tally:warnings("", name), circumstances_of(self))
  end
end

---@param what "sim_it"|"real_it"
---@param name string
---@param options lunode.test.sim_options|fun(world: table)|nil
---@param fn? fun(world: table)
function M.it(what, name, options, fn)
  if fn == nil then
    options, fn = {}, options --[[@as function]]
  end
  sim_options.check(name, options or {}, fn, what)
  local self = {
    options = options or {}, fn = fn, is_used = false, tally = tallies.new(), new_world = new_world,
    is_real = what == "real_it",
  }
  local function test()
    run_all(self, harness.current_name())
  end
  harness.real[test] = self.is_real or options_of_run.real or nil
  require("busted").it(name, test)
end

return M
