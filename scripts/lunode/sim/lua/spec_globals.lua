-- The spec's own globals while a world runs. A node may call a function of the spec, which does not have the node's
-- globals. So that the seed still repeats, these then follow the node that runs:
--
--   require                   gives it the node's modules of lunode
--   math.random               draws the node's numbers, unless it has seeded Lua's own generator
--
-- The clock and the order of `pairs` stay Lua's own, because the test's body may call the same function and compare
-- the results. Their use is noted for the report of a failure.

local code = require "lunode.sim.code"
local libraries = require "lunode.sim.lua.library"
local own_files = require "lunode.util.own_files"

local M = {}

local pairs, random, randomseed = pairs, math.random, math.randomseed
local clock, date, time = os.clock, os.date, os.time

local running ---@type lunode.sim.world?
local first_calls = setmetatable({}, { __mode = "k" }) -- by world: see `why_unrepeatable`
local is_seeded = setmetatable({}, { __mode = "k" }) -- by world: the spec gave `math.randomseed` a seed while it ran

-- Notes a call of the function that calls this one, if it comes from a function of the spec that runs in a node.
local function note(name)
  if not (running and running.cpu.node) or first_calls[running] then
    return
  end
  local caller = debug.getinfo(3, "Sl")
  if caller and not (own_files.path(caller.source) or caller.source:find("/luassert/", 1, true)) then
    first_calls[running] = ("%s:%d calls %s"):format(caller.short_src, caller.currentline, name)
  end
end

---@param world lunode.sim.world
---@return string?  the first call of the spec's within a node that may keep the seed from repeating
function M.why_unrepeatable(world)
  return first_calls[world]
end

local function refuse_in_apply(name)
  if running and running.cpu.node then
    libraries.determinism(running.cpu.node).varies(name, "entry.time")
  end
end

local function lent_random(...)
  local node = running and not is_seeded[running] and running.cpu.node
  return (node and node.lent_random or random)(...)
end

-- The test's body may give the same seed, and expect the same numbers.
local function lent_randomseed(...)
  if running then
    is_seeded[running] = select("#", ...) > 0
  end
  return randomseed(...)
end

local function lent_time(fields)
  if fields == nil then
    note "os.time"
    refuse_in_apply "os.time"
  end
  return time(fields)
end

local function lent_date(format, at)
  if at == nil then
    note "os.date"
    refuse_in_apply "os.date"
  end
  return date(format, at)
end

local function lent_clock()
  note "os.clock"
  return clock()
end

local function lent_pairs(...)
  note "pairs"
  return pairs(...)
end

-- Each has a table, a field, its original value and its replacement.
local LENT = {
  { _G, "pairs", pairs, lent_pairs },
  { math, "random", random, lent_random }, { math, "randomseed", randomseed, lent_randomseed },
  { os, "clock", clock, lent_clock }, { os, "date", date, lent_date }, { os, "time", time, lent_time },
}

---Replaces the globals, except those for which the spec has stubs.
---@param world lunode.sim.world
---@return fun() restore
function M.lend(world)
  local outer, real_require, replaced = running, require, {}
  running = world
  rawset(_G, "require", function(name)
    local node = world.cpu.node
    if node and type(name) == "string" and name:find "^lunode%." and not code.is_for_tests(name) then
      return node:require(name)
    end
    return real_require(name)
  end)
  for _, lent in ipairs(LENT) do
    local library, field, original, replacement = table.unpack(lent)
    if library[field] == original then
      library[field], replaced[#replaced + 1] = replacement, lent
    end
  end
  return function()
    running = outer
    rawset(_G, "require", real_require)
    for _, lent in ipairs(replaced) do
      local library, field, original, replacement = table.unpack(lent)
      if library[field] == replacement then
        library[field] = original
      end
    end
  end
end

return M
