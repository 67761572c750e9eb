-- The spec's own globals while a world runs. A node may call a function of the spec, which does not have the node's
-- globals. So that the seed still repeats, these then follow the node that runs:
--
--   require                   gives it the node's modules of lunode
--   math.random               draws the node's numbers, unless it has seeded Lua's own generator
--   os.time, os.date          read the node's clock
--   pairs                     has a fixed order
--
-- What cannot be made to repeat is noted in `world.unrepeatable`, for the report of a failure.

local code = require "lunode.sim.code"

local M = {}

local LIBRARY = debug.getinfo(1, "S").source:match "^(@.*/)sim/spec_globals%.lua$" or "\0"

local pairs, random, randomseed = pairs, math.random, math.randomseed
local clock, date, time = os.clock, os.date, os.time

local running ---@type lunode.sim.world?

-- Returns the caller of the function that calls this one, if it is a function of the spec that runs in a node.
local function helper()
  if not (running and running.current) then
    return nil
  end
  local source = (debug.getinfo(3, "S") or { source = LIBRARY }).source
  if source:find(LIBRARY, 1, true) or source:find("/luassert/", 1, true) then
    return nil
  end
  return debug.getinfo(3, "Sl")
end

local function note(caller, what)
  local world = assert(running)
  world.unrepeatable = world.unrepeatable or ("%s:%d %s"):format(caller.short_src, caller.currentline, what)
end

local function lent_random(...)
  local node = running and not running.is_seeded and running.current
  return (node and node.lent.random or random)(...)
end

-- The test's body may give the same seed, and expect the same numbers.
local function lent_randomseed(...)
  if running then
    running.is_seeded = select("#", ...) > 0
  end
  return randomseed(...)
end

local function lent_time(fields)
  local node = fields == nil and running and running.current
  return (node and node.lent.time or time)(fields)
end

local function lent_date(format, at)
  local node = at == nil and running and running.current
  return (node and node.lent.date or date)(format, at)
end

-- A spec may measure its nodes' CPU time with it, so it stays the real one.
local function lent_clock()
  local caller = helper()
  if caller then
    note(caller, "calls os.clock")
  end
  return clock()
end

-- Lua's order depends on the process only through the hashes of strings and the addresses of objects.
local function lent_pairs(...)
  local caller, t = helper(), ...
  if not caller or type(t) ~= "table" or (debug.getmetatable(t) or {}).__pairs then
    return pairs(...)
  end
  local keys, others, objects = {}, {}, 0
  for key in next, t do
    local kind = type(key)
    table.insert(kind == "string" and keys or others, key)
    objects = objects + ((kind == "string" or kind == "number" or kind == "boolean") and 0 or 1)
  end
  if objects > 1 then
    note(caller, "traverses a table whose keys are objects")
  end
  if not keys[1] or objects > 1 then
    return pairs(t)
  end
  table.sort(keys)
  table.sort(others, function(a, b)
    if type(a) == "number" and type(b) == "number" then
      return a < b
    end
    return type(a) > type(b) or a == false and b == true
  end)
  local order, at = table.move(keys, 1, #keys, #others + 1, others), 0
  return function()
    repeat
      at = at + 1
    until order[at] == nil or rawget(t, order[at]) ~= nil
    return order[at], rawget(t, order[at])
  end, t, nil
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
    local node = world.current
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
