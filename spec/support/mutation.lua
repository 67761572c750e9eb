-- Mutation tests: inject a bug into a module's source, and assert that a simulation reports the expected violation.
--
--   local bug = { module = "lunode.x", from = "sync()", to = "", violation = "^not linearizable", seed = 3 }
--   mutation.it("detects a lost write", bug, function()
--     mutation.assert_detected(bug, function(seed)
--       scenario(sim.new { seed = seed }) -- raises when an invariant is violated
--     end)
--   end)
--
-- A change to the code shifts what each seed does. A directed scenario, which detects the bug under any seed, is
-- therefore cheaper and more stable than a random workload.
--
-- These tests check other tests, so `M.it` and `M.describe` inject bugs only in `./dev test --full`.
-- An ordinary run checks that each patch still applies, and that the scenarios pass without their bugs.

local body = require "lunode.test.body"
local channel = require "lunode.test.channel"
local cleanup = require "lunode.test.cleanup"
local collections = require "lunode.util.collections"
local sim = require "lunode.sim"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local M = {}

local DEFAULT_SEEDS = 40

-- LUNODE_SEARCH and LUNODE_REPIN ask spec/workloads/common.lua to search for bugs.
local INJECTS = tier.is_full or os.getenv "LUNODE_SEARCH" == "1" or os.getenv "LUNODE_REPIN" == "1"

---@class spec.mutation
---@field module string
---@field from string  occurs exactly once in the module's source
---@field to string
---@field violation? string  Lua pattern for the first line of the error, without its "file:line: " prefixes
---@field without_invariants? boolean  ignore the module's own assertions, to see that the scenario finds the bug too
---@field seed? integer  a seed that is known to detect the bug; it is tried first (default 1)
---@field seeds? integer  how many seeds to try, from `seed` on (default 40)

---Returns the module's source with the bug. Raises if the patch does not apply or the result does not compile.
---@param bug spec.mutation
---@return string
function M.source(bug)
  local source = tmp.read(assert(package.searchpath(bug.module, package.path)))
  local first, last = source:find(bug.from, 1, true)
  if not first then
    error(("the patch does not apply: %s does not contain %q"):format(bug.module, bug.from), 0)
  elseif source:find(bug.from, first + 1, true) then
    error(("the patch is ambiguous: %s contains %q more than once"):format(bug.module, bug.from), 0)
  end
  source = source:sub(1, first - 1) .. bug.to .. source:sub(last + 1)
  if bug.without_invariants then -- on the first line, so that line numbers stay
    source = 'local assert = function(ok, ...) if ok or not tostring((...)):find "^invariant: " then '
      .. "return assert(ok, ...) end end " .. source
  end
  local chunk, err = load(source, "=" .. bug.module, "t")
  if not chunk then
    error("the patched module does not compile: " .. err, 0)
  end
  return source
end

---Makes simulated nodes load the module with the bug, until the test ends or the returned function is called.
---@param bug spec.mutation
---@return fun() remove
function M.inject(bug)
  local dir, original = tmp.dir(), package.path
  local path = ("%s/%s.lua"):format(dir, (bug.module:gsub("%.", "/")))
  assert(os.execute("mkdir -p " .. tmp.quote(path:match "^(.*)/")))
  tmp.write(path, M.source(bug))
  package.path = dir .. "/?.lua;" .. original
  local function remove()
    package.path = original
  end
  cleanup.add(remove)
  return remove
end

---The first line of an error, without where and when it was raised. A traceback must not match by accident.
---@param err any
---@return string
function M.summary(err)
  return (tostring(err):match("^[^\n]*"):gsub("%S+:%d+: ", ""):gsub("^node %S+, virtual time %S+ s: ", ""))
end

---Gives the next run the time of one test, as sim_it does. The runner kills a process that gives no sign of life.
function M.extend()
  body.extend()
  channel.emit { kind = "note" }
end

---Runs the scenario with the bug, seed after seed, until it raises the expected violation. No other error counts. The
---same seed must then pass without the bug.
---@param bug spec.mutation
---@param scenario fun(seed: integer)
---@return integer seed  the seed that detected the bug
function M.assert_detected(bug, scenario)
  assert(type(bug.violation) == "string", "the bug does not name its expected violation")
  local remove, first, others = M.inject(bug), bug.seed or 1, {}
  local last = first + (bug.seeds or DEFAULT_SEEDS) - 1
  for seed = first, last do
    M.extend()
    local ok, err = pcall(scenario, seed)
    if not ok and M.summary(err):find(bug.violation) then
      remove()
      M.extend()
      ok, err = pcall(scenario, seed)
      if not ok then
        error(("seed %d also fails without the bug: %s"):format(seed, tostring(err)), 0)
      end
      return seed
    elseif not ok then
      others[#others + 1] = ("\nseed %d raised another error: %s"):format(seed, M.summary(err))
    end
  end
  remove()
  error(("seeds %d to %d did not report %q%s"):format(first, last, bug.violation, table.concat(others)), 0)
end

---Returns a simulated test of another spec as a scenario, with the `before_each` hooks that precede it.
---@param path string
---@param name string  a part of the full name of exactly one test
---@return fun(seed: integer)
function M.scenario_of(path, name)
  local found, title, hooks = {}, "", {}
  local env = setmetatable({ assert = require "luassert" }, { __index = _G })
  function env.describe(text, fn)
    local outer_title, outer_hooks = title, hooks
    title, hooks = title .. text .. " ", { table.unpack(hooks) }
    fn()
    title, hooks = outer_title, outer_hooks
  end
  function env.before_each(fn)
    hooks[#hooks + 1] = fn
  end
  function env.it(text, options, fn)
    local own_hooks = hooks
    found[#found + 1] = (title .. text):find(name, 1, true) and function(seed)
      for _, hook in ipairs(own_hooks) do
        hook()
      end
      (fn or options)(sim.new(collections.merge({ seed = seed }, fn and options.world or {})))
    end
  end
  env.sim_it = env.it
  assert(loadfile(path, "t", env))()
  return assert(#found == 1 and found[1], ("%s has %d tests named %q"):format(path, #found, name))
end

---Declares a test that injects the bug. An ordinary run has a check that the patch applies in its place.
---@param name string
---@param bug spec.mutation
---@param test fun()
---@param it? fun(name: string, test: fun())  declares it (default: busted's)
function M.it(name, bug, test, it)
  local busted = require "busted"
  if INJECTS then
    (it or busted.it)(name, test)
  else
    busted.it(name .. " (the patch applies)", function()
      M.source(bug)
    end)
  end
end

---Declares the tests of each bug. An ordinary run has each scenario once, without a bug. Besides the fields of
---spec.mutation, a bug has:
---  name        the test's name
---  scenario    a function of a new simulated world
---  is_covered  true if an ordinary test already runs the scenario
---  full        optionally, a random workload that must detect the bug too: scenario, violation, seed, seeds
---@param title string
---@param bugs table[]
---@param options? lunode.sim.options  for each world
function M.describe(title, bugs, options)
  local busted = require "busted"
  local function run(bug, seed)
    bug.scenario(sim.new(collections.merge({ seed = seed }, options or {})))
  end
  local function detect(bug)
    M.assert_detected(bug, function(seed)
      run(bug, seed)
    end)
  end
  busted.describe(title, function()
    local declared = {}
    for _, bug in ipairs(bugs) do
      M.it(bug.name, bug, function()
        detect(bug)
      end)
      if INJECTS and bug.full then
        busted.it(bug.name .. " (random workload)", function()
          detect(setmetatable(bug.full, { __index = bug }))
        end)
      elseif not (INJECTS or bug.is_covered or declared[bug.scenario]) then
        declared[bug.scenario] = true
        busted.it(bug.name .. " (passes without the bug)", function()
          run(bug, bug.seed or 1)
        end)
      end
    end
  end)
end

return M
