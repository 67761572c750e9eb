-- Calls the function of `world:always`, and warns if a call suggests that it cannot fail: it has left out its verdict,
-- or has looked at a process that has ended.

local collections = require "lunode.util.collections"
local warnings = require "lunode.sim.warnings"

local M = {}

local NO_VERDICT = warnings.declare {
  scope = "one seed", severity = "strict",
  text = "always %q returned true, and later nothing, which also passes; end it with `return false`, or with `return "
    .. "true` if it holds there",
  manual = "Not if it ever asserts, or while `cluster:get` returns nil.",
}
local ONLY_TABLES = warnings.declare {
  scope = "no seed", severity = "strict",
  text = "always %q returned only tables, which count as true even if they are empty; return the verdict first, as in "
    .. "`return #list == 0, list`",
  manual = "Only if one of them was new and empty.",
}
local STALE = warnings.declare {
  scope = "one seed", severity = "strict",
  text = "always %q read the state of an ended process of %s; call cluster:get inside the invariant",
}

---@class lunode.sim.checks.invariant
---@field running lunode.sim.invariant?
---@field lent table<lunode.sim.node, table>  the `self` of each member that the test's body has got in this life
---@field ended_states table<table, lunode.sim.node>  the `state` of those whose life has ended

---An invariant of a world.
---@class lunode.sim.invariant
---@field name string
---@field has_asserted boolean  in any call so far
---@field got table<string, boolean>  the members that the current call has asked for, and whether each was running
---@field private world lunode.sim.world
---@field private check lunode.sim.checks.invariant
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
    world = world, check = world.checks.invariant, name = name, fn = fn, has_asserted = false, got = {},
    was_true = false, warning_key = "verdict " .. name,
  }, metatable)
end

-- ---------------------------------------------------------------- ended processes

-- An invariant that also asks for the member compares its lives on purpose.
local function note_stale_read(world, id)
  local invariant = world.checks.invariant.running
  if invariant and invariant.got[id] == nil then
    world.warnings:add(STALE, "stale " .. invariant.name, invariant.name, id)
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

---@param world lunode.sim.world
---@return lunode.sim.checks.invariant
function M.attach(world)
  local self = { lent = {}, ended_states = {} } ---@type lunode.sim.checks.invariant
  world:on("get", function(id, member) -- the test's body may keep it for an invariant
    if self.running then
      self.running.got[id] = member ~= nil
    elseif member then
      self.lent[world:get(id)] = member
    end
  end)
  world:on("end", function(node)
    local member = self.lent[node]
    self.lent[node] = nil
    if member and member.state then
      self.ended_states[member.state] = node
      watch_state(world, node.name, member)
    end
  end)
  world:on("assertion", function()
    if self.running then
      self.running.has_asserted = true
    end
  end)
  return self
end

-- The reads of a plain table cannot be seen. But once its member runs again, the invariant should have the new one.
local function check_upvalues(world, ended_states, fn)
  for i = 1, next(ended_states) and debug.getinfo(fn, "u").nups or 0 do
    local _, value = debug.getupvalue(fn, i)
    local node = ended_states[value]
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
  if type(result) ~= "table" then
    self.last_table = false
    self.world.warnings:note(ONLY_TABLES, false, self.name)
    return
  elseif self.last_table and not rawequal(result, self.last_table) and next(result) == nil then
    self.world.warnings:note(ONLY_TABLES, true, self.name)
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
    self.world.warnings:add(NO_VERDICT, self.warning_key, self.name)
  elseif ... == true then
    self.was_true = true
  end
  if self.has_asserted then -- earlier calls may have looped over an empty list
    self.world.warnings:remove(NO_VERDICT, self.warning_key)
  end
  check_upvalues(self.world, self.check.ended_states, self.fn)
  self.check.running = nil
  if ok and not is_silent then
    return ...
  end
  return ok, ...
end

---A function that returns nothing holds, which differs from returning nil.
---@return any holds
---@return any why  its reason or its error
function methods:call()
  self.check.running = self
  self.got = next(self.got) and {} or self.got
  return self:judge(pcall(self.fn))
end

return M
