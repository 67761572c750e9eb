-- Decides about the operations of one key, and finds the shortest part of them that has no order. Explains nothing.

local search = require "lunode.sim.history.search"

local M = {}

-- For the test runner's report: the histories that this process has checked, and how many of them were undecided,
-- violated, or empty: without a result that could have been wrong.
M.counts = { histories = 0, undecided = 0, violated = 0, empty = 0 }
---@type table<table, lunode.sim.warning_declaration>?
M.unchecked_histories = nil -- that of the running test's world, for histories without a world
M.undecided_passes = false -- set by the runner during a future, so that the test's later checks still run

-- What is known not to have happened is not looked at.
local function entries_of(ops)
  local entries = {}
  for _, op in ipairs(ops) do
    if op.status ~= "failed" then
      local known = op.status == "ok"
      entries[#entries + 1] = {
        op = op,
        name = op.name,
        process = op.process,
        args = op.args,
        result = op.result,
        known = known,
        call = op.call,
        ret = known and op.ret or math.huge,
      }
    end
  end
  return entries
end

local function prepared(make, entries)
  local instance = make(entries)
  for _, entry in ipairs(instance.prepare and entries or {}) do
    instance.prepare(entry)
  end
  return instance
end

-- What was known when `last` completed: what was pending then has no result yet. Copies, as instances of a model keep
-- things in them. Returns that of `last`, too.
local function prefix(entries, last)
  local part, last_copy = {}, nil
  for _, entry in ipairs(entries) do
    if entry.call < last.ret then
      local known = entry.ret <= last.ret
      local copy = { op = entry.op, name = entry.name, process = entry.process, args = entry.args }
      copy.known, copy.result, copy.call, copy.ret = known, entry.result, entry.call, known and entry.ret or math.huge
      part[#part + 1] = copy
      last_copy = entry == last and copy or last_copy
    end
  end
  return part, last_copy
end

-- The order that a search has found, and its states as text.
local function outcome(instance, found)
  local states = {}
  for i, state in ipairs(found.states) do
    states[i] = instance.show(state)
  end
  return { order = found.order, states = states }
end

-- A wrong result can stop the search at an earlier completion, as when a list's model refuses the appends that the
-- last read lacks. The states there precede operations that have completed, so this searches without that result.
local function last_valid(failure, entries, previous, make, budget)
  local found = failure.found
  if not (found.blocked and previous) or found.blocked == failure.blocked then
    return outcome(failure.instance, found)
  end
  local part = prefix(entries, previous)
  local instance = prepared(make, part)
  found = search.run(search.problem(part), instance, budget)
  return found.verdict == "linearizable" and outcome(instance, found) or { order = {}, states = {} }
end

-- The first completion with which what had happened by then is violated. A prefix of what is linearizable is, too.
local function locate(entries, returns, found, make, budget)
  local function failure_at(level)
    local part, blocked = prefix(entries, returns[level])
    local instance = prepared(make, part)
    local result = search.run(search.problem(part), instance, budget)
    if result.verdict == "violated" then
      local wrong, reason = nil, nil
      if instance.refute then
        wrong, reason = instance.refute()
      end
      return {
        instance = instance,
        entries = part,
        blocked = blocked,
        found = result,
        reason = wrong == blocked and reason or nil,
      }
    end
  end

  local low, high, failure = 1, #returns, nil
  for level, entry in ipairs(returns) do
    if entry == found.blocked then
      low, failure = level, failure_at(level) -- mostly it is this one
      high = failure and level or high
    end
  end
  while low < high do
    local middle = (low + high) // 2
    local this = failure_at(middle)
    if this then
      high, failure = middle, this
    else
      low = middle + 1
    end
  end
  failure = failure or failure_at(high)
  if failure then
    failure.valid = last_valid(failure, entries, returns[high - 1], make, budget)
  end
  return failure
end

-- Decides about operations that cannot be split.
local function decide(entries, make, budget)
  local instance = prepared(make, entries)
  if instance.prove and instance.prove(entries) then
    return { verdict = "linearizable", steps = 0, failure = nil }
  end
  local problem = search.problem(entries)
  local found = search.run(problem, instance, budget)
  local result = { verdict = found.verdict, steps = found.steps, failure = nil }
  if found.verdict == "violated" then
    result.failure = locate(entries, problem.returns, found, make, budget)
  elseif found.verdict == "undecided" and instance.refute then
    local wrong, reason = instance.refute()
    if wrong then
      result.verdict = "violated"
      result.failure = {
        instance = instance, entries = entries, blocked = wrong, found = found, reason = reason,
        valid = { order = {}, states = {} },
      }
    end
  end
  return result
end

---Whether a failure precedes another one, if there is another.
---@param failure lunode.sim.history.failure
---@param other lunode.sim.history.failure?
---@return boolean
function M.is_earlier(failure, other)
  return not other or failure.blocked.ret < other.blocked.ret
end

-- Decides each part separately, and keeps the earliest violation.
local function decide_parts(parts, make, budget)
  local all = { verdict = "linearizable", steps = 0, failure = nil }
  for _, part in ipairs(parts) do
    local result = decide(part, make, budget)
    all.steps = all.steps + result.steps
    if result.verdict == "violated" and M.is_earlier(result.failure, all.failure) then
      all.verdict, all.failure = result.verdict, result.failure
    elseif result.verdict == "undecided" and not all.failure then
      all.verdict = "undecided"
    end
  end
  return all
end

---@param ops lunode.sim.history.operation[]  all of the same key, in the order of invocation
---@param make fun(entries: table[]): table   an instance of the model
---@param split? fun(entries: table[]): boolean, fun(): table[][]
---@param budget {steps: integer, configurations: integer}
---@return {verdict: string, steps: integer, failure: lunode.sim.history.failure?}
function M.key(ops, make, split, budget)
  local entries = entries_of(ops)
  if not split then
    return decide(entries, make, budget)
  end
  local is_exact, parts = split(entries)
  if is_exact then
    return decide_parts(parts(), make, budget)
  end
  local whole = decide(entries, make, budget)
  if whole.verdict == "undecided" then
    local result = decide_parts(parts(), make, budget)
    whole.steps = whole.steps + result.steps
    if result.verdict == "violated" then
      whole.verdict, whole.failure = result.verdict, result.failure
    end
  end
  return whole
end

return M
