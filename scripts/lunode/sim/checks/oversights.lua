-- Warnings about steps of a spec that had no effect, which its assertions cannot see: a call of `world:at` that never
-- ran, and a `run_until` whose timeout nobody looked at. Each names its line in the spec. lunode.sim.effects has
-- those about faults.
--
-- Chance may leave a step without effect, so the runner warns only if `world.oversights` has it in every seed.

local own_files = require "lunode.own_files"
local text_file = require "lunode.text_file"
local tokens = require "lunode.options.tokens"

local M = {}

-- The tokens after which a call is a part of an expression, apart from operators.
local BEFORE_VALUE = require("lunode.sim.fields").set "and elseif if in not or return until while"

local FAULTS = require("lunode.sim.fields").set
  "crash drift_clock explore fault hold jump_clock kill partition pause reload restart swarm"

-- The end of the warning about a call that may be a watchdog, which is meant never to run. It fails no strict test.
M.WATCHDOG = "; cancel it if it is a watchdog"
-- The end of a warning about a likely mistake, which a correct spec can get too. It fails only a pedantic test.
M.PEDANTIC = " (pedantic)"

local function is_library(info)
  return info.what == "C" or own_files.path(info.source) ~= nil
end

local function place_of(info)
  return ("%s:%d"):format(info.short_src, info.currentline)
end

local function source_of(info)
  return info.source:find "^@" and text_file.read(info.source:sub(2)) or ""
end

local function line_start(source, line)
  local at = 1
  for _ = 2, line do
    at = source:match("\n()", at) or #source + 1
  end
  return at
end

-- ---------------------------------------------------------------- world:at

local is_fault_at = {} -- by the place of a function

-- Whether the function is a method of the world, or its own text names one that injects a fault.
local function injects_fault(fn)
  local info = type(fn) == "function" and debug.getinfo(fn, "S")
  if not info or is_library(info) then
    return info and (own_files.path(info.source, "sim/") or own_files.path(info.source, "service/sim/")) ~= nil
  end
  local place = ("%s:%d"):format(info.source, info.linedefined)
  if is_fault_at[place] == nil then
    local source = source_of(info)
    local text = source:sub(line_start(source, info.linedefined), line_start(source, info.lastlinedefined + 1) - 1)
    is_fault_at[place] = false
    for name in text:gmatch ":([%w_]+)" do
      is_fault_at[place] = is_fault_at[place] or FAULTS[name] ~= nil
    end
  end
  return is_fault_at[place]
end

---Calls a function of the spec from an event.
---@param world lunode.sim.world
---@param fn function
---@param ... any
function M.call(world, fn, ...)
  world.is_in_spec = true
  local _ <close> = setmetatable({}, { __close = function() world.is_in_spec = false end })
  fn(...)
end

---Tracks an event if the spec has scheduled it. A line of the test's body counts if all of its calls run. A callback
---may schedule itself again and again, so there one call is enough. REQUIRES: called by `world:at`.
---@param world lunode.sim.world
---@param event table
function M.track(world, event)
  local fn, caller = event.fn, debug.getinfo(3, "Sl")
  if debug.getinfo(2, "t").istailcall and type(fn) == "function" then -- the caller is gone
    caller = debug.getinfo(fn, "S")
    caller.currentline = caller.linedefined
  end
  if world.current or not caller or is_library(caller) then
    return
  end
  local warning = ("the test ended before the time of the world:at at %s"):format(place_of(caller))
    .. (injects_fault(fn) and "" or M.WATCHDOG)
  local site = world.at_sites[warning] or { pending = 0 }
  local step = world.running and 0 or 1
  world.at_sites[warning], site.pending = site, site.pending + step
  function event.settle()
    site.pending, step = site.pending - step, 0
    world.oversights[warning] = site.pending > 0
  end
  function event.fn(a, b)
    event.settle()
    M.call(world, fn, a, b)
  end
  world.oversights[warning] = step > 0 or world.oversights[warning] ~= false
end

-- ---------------------------------------------------------------- run_until

local function is_statement(before)
  local at, last = before:find "%S", ";"
  while at do
    local ends = tokens.last_byte(before, at)
    last = before:find("^%-%-", at) and last or before:sub(at, ends)
    at = before:find("%S", ends + 1)
  end
  return not BEFORE_VALUE[last] and last:find "[%w_)}%]\"';]$" ~= nil
end

-- Whether the spec drops the result, and its next assertion or `if` does not look at the predicate's variables either.
local function is_unnoticed(caller, predicate)
  local source = source_of(caller)
  local at = line_start(source, caller.currentline)
  local from, name = source:match("^[^\n]-()[%w_.]+:run_until%(%s*([%w_]*)", at)
  if not from or not is_statement(source:sub(1, from - 1)) then
    return false
  end
  local rest = source:match("run_until%b()(.*)", from) or ""
  local names = { name ~= "function" and name or nil }
  for i = 1, debug.getinfo(predicate, "u").nups do
    names[#names + 1] = debug.getupvalue(predicate, i)
  end
  local check = rest:match "%f[%w_]assert[^\n]*" or ""
  check = check .. (rest:match "^%s*(if [^\n]*)" or "")
  for _, variable in ipairs(names) do
    if variable ~= "world" and variable ~= "" and check:find("%f[%w_]" .. variable .. "%f[^%w_]") then
      return false
    end
  end
  return true
end

local verdicts = {} -- of is_unnoticed, by place

---REQUIRES: called by `world:run_until`.
---@param world lunode.sim.world
---@param predicate function
---@param limit number?  a spec that gives none does not expect a timeout in any seed
---@param has_held boolean
function M.check_wait(world, predicate, limit, has_held)
  local caller = debug.getinfo(3, "Sl")
  if not caller or is_library(caller) then
    return
  end
  local place = place_of(caller)
  if verdicts[place] == nil then
    verdicts[place] = is_unnoticed(caller, predicate)
  end
  local warning = ("the run_until at %s timed out, and the test ignored it"):format(place)
  if verdicts[place] and limit then
    world.oversights[warning] = world.oversights[warning] ~= false and not has_held
  elseif verdicts[place] and not has_held then
    world.warnings[warning] = warning
  end
end

return M
