-- Warnings about steps of a spec that had no effect, which its assertions cannot see: a call of `world:at` that never
-- ran, and a `run_until` whose timeout nobody looked at. Each names its line in the spec.

local own_files = require "lunode.util.own_files"
local text_file = require "lunode.util.text_file"
local tokens = require "lunode.util.tokens"
local warnings = require "lunode.sim.warnings"

local M = {}

-- The tokens after which a call is a part of an expression, apart from operators.
local BEFORE_VALUE = require("lunode.sim.fields").set "and elseif if in not or return until while"

local FAULTS = require("lunode.sim.fields").set
  "crash drift_clock explore fault hold jump_clock kill partition pause reload restart swarm"

local LATE_FAULT = warnings.declare {
  scope = "every seed", severity = "strict", text = "the test ended before the time of the world:at at %s",
  manual = "Not after `world:cancel`.",
}
local LATE_CALL = warnings.declare {
  scope = "every seed", severity = "advisory",
  text = "the test ended before the time of the world:at at %s; cancel it if it is a watchdog",
  manual = "Its function is no method of the world, and calls none that injects a fault.",
}
local TIMED_OUT = warnings.declare {
  scope = "one seed", severity = "defect", text = "the run_until at %s timed out, and the test ignored it",
  manual = "The spec drops the result, and its next assertion names no variable of the predicate.",
}
local REACHED_LIMIT = warnings.declare {
  scope = "every seed", severity = "defect", text = "the run_until at %s timed out, and the test ignored it",
  manual = "If it has a limit.",
}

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

-- Tracks an event if the spec has scheduled it. A line of the test's body counts if all of its calls run. A callback
-- may schedule itself again and again, so there one call is enough.
local function track(world, sites, event, caller)
  local fn = event.fn
  if caller == false and type(fn) == "function" then -- a tail call
    caller = debug.getinfo(fn, "S")
    caller.currentline = caller.linedefined
  end
  if world.cpu.node or not caller or is_library(caller) then
    return
  end
  local by_place, place = sites[injects_fault(fn) and LATE_FAULT or LATE_CALL], place_of(caller)
  local site = by_place[place] or { pending = 0, is_late = true }
  local step = world.running and 0 or 1
  by_place[place], site.pending = site, site.pending + step
  site.is_late = site.is_late or step > 0
  function event.settle()
    site.pending, step = site.pending - step, 0
    site.is_late = site.pending > 0
  end
  function event.fn(a, b)
    event.settle()
    world:call_spec(fn, a, b)
  end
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

-- A spec that gives no limit does not expect a timeout in any seed.
local function check_wait(world, predicate, limit, has_held, caller)
  if not caller or is_library(caller) then
    return
  end
  local place = place_of(caller)
  if verdicts[place] == nil then
    verdicts[place] = is_unnoticed(caller, predicate)
  end
  if verdicts[place] and limit then
    world.warnings:note(REACHED_LIMIT, not has_held, place)
  elseif verdicts[place] and not has_held then
    world.warnings:add(TIMED_OUT, nil, place)
  end
end

---@param world lunode.sim.world
function M.attach(world)
  local sites = { [LATE_FAULT] = {}, [LATE_CALL] = {} } -- by warning and place
  world:on("at", function(...) track(world, sites, ...) end)
  world:on("wait", function(...) check_wait(world, ...) end)
  world:on("finish", function()
    for declaration, by_place in pairs(sites) do -- in any order
      for place, site in pairs(by_place) do
        world.warnings:note(declaration, site.is_late, place)
      end
    end
  end)
end

return M
