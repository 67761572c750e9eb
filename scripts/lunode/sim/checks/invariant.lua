-- Calls the function of `world:always`, and warns if a call suggests that it cannot fail: it has left out its verdict,
-- or has looked at a process that has ended.

local collections = require "lunode.collections"
local oversights = require "lunode.sim.checks.oversights"

local M = {}

local NO_VERDICT = "always %q returned true, and later nothing, which also passes; end it with `return false`, or with "
  .. "`return true` if it holds there" .. oversights.PEDANTIC
local ONLY_TABLES = "always %q returned only tables, which count as true even if they are empty; return the verdict "
  .. "first, as in `return #list == 0, list`" .. oversights.PEDANTIC
local STALE = "always %q read the state of an ended process of %s; call cluster:get inside the invariant"
  .. oversights.PEDANTIC

---An invariant of a world.
---@class lunode.sim.invariant
---@field name string
---@field has_asserted boolean  in any call so far
---@field got table<string, boolean>  the members that the current call has asked for, and whether each was running
---@field private world lunode.sim.world
---@field private fn function
---@field private warning_key string
---@field private was_true boolean  an earlier call has returned true
---@field private last_table table|false?  the previous result; false once any was no table
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.invariant" }

---@param world lunode.sim.world
---@param name string
---@param fn function
---@return lunode.sim.invariant
function M.new(world, name, fn)
  return setmetatable({
    world = world, name = name, fn = fn, has_asserted = false, got = {}, was_true = false,
    warning_key = "verdict " .. name,
  }, metatable)
end

-- ---------------------------------------------------------------- ended processes

-- An invariant that also asks for the member compares its lives on purpose.
local function note_stale_read(world, id)
  local invariant = world.running_invariant
  if invariant and invariant.got[id] == nil then
    world.warnings["stale " .. invariant.name] = STALE:format(invariant.name, id)
  end
end

local function watch_state(world, id, member)
  local state, base = member.state, debug.getmetatable(member) or {}
  local rest = setmetatable({}, base)
  local function index(_, key)
    if key ~= "state" then
      return rest[key]
    end
    note_stale_read(world, id)
    return state
  end
  rawset(member, "state", nil)
  debug.setmetatable(member, collections.merge(collections.merge({}, base), { __index = index }))
end

---`cluster:get` is about to return a member's `self`. If the test's body asks, it may keep that for an invariant.
---@param world lunode.sim.world
---@param id string
---@param member table?
function M.note_get(world, id, member)
  if world.running_invariant then
    world.running_invariant.got[id] = member ~= nil
  elseif member then
    world:get(id).lent_self = member
  end
end

---A listener for `world:on_crash`.
---@param node lunode.sim.node
function M.note_end(node)
  local world, member = node.world, node.lent_self
  node.lent_self = nil
  if member and member.state then
    world.ended_states[member.state] = node
    watch_state(world, node.name, member)
  end
end

-- The reads of a plain table cannot be seen. But once its member runs again, the invariant should have the new one.
local function check_upvalues(world, fn)
  for i = 1, next(world.ended_states) and debug.getinfo(fn, "u").nups or 0 do
    local _, value = debug.getupvalue(fn, i)
    local node = world.ended_states[value]
    if node and node.state == "up" and node.member_boot == node.boot then
      note_stale_read(world, node.name)
    end
  end
end

-- ---------------------------------------------------------------- verdicts

-- No result is a verdict in an invariant that asserts, and there may be none while a member is down.
---@private
function methods:owes_verdict()
  for _, is_running in pairs(self.got) do
    if not is_running then
      return false
    end
  end
  return self.was_true and not self.has_asserted
end

-- A stored table may stand for true. An empty one that the call has just made is rather a list of what is wrong.
---@private
function methods:check_table(result)
  local warning, exercised = ONLY_TABLES:format(self.name), self.world.exercised
  if type(result) ~= "table" then
    self.last_table, exercised[warning] = false, true
    return
  elseif self.last_table and not rawequal(result, self.last_table) and next(result) == nil then
    exercised[warning] = exercised[warning] or false
  end
  self.last_table = result
end

---@private
function methods:judge(ok, ...)
  if self.last_table ~= false then
    self:check_table((...))
  end
  local is_silent = ok and select("#", ...) == 0
  if is_silent and self:owes_verdict() then
    self.world.warnings[self.warning_key] = NO_VERDICT:format(self.name)
  elseif ... == true then
    self.was_true = true
  end
  if self.has_asserted then -- earlier calls may have looped over an empty list
    self.world.warnings[self.warning_key] = nil
  end
  check_upvalues(self.world, self.fn)
  self.world.running_invariant = nil
  if ok and not is_silent then
    return ...
  end
  return ok, ...
end

---A function that returns nothing holds, which differs from returning nil.
---@return any holds
---@return any why  its reason or its error
function methods:call()
  self.world.running_invariant = self
  self.got = next(self.got) and {} or self.got
  return self:judge(pcall(self.fn))
end

return M
