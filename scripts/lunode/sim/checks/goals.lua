-- Warns of the conditions of `world:sometimes` that no seed reaches.

local marks = require "lunode.sim.lua.marks"
local warnings = require "lunode.sim.warnings"

local M = {}

local UNREACHED = warnings.declare {
  scope = "no seed", severity = "strict", is_goal = true, needs_seeds = true, text = "no seed reached: %s",
  manual = "The name is that of a `sometimes`.",
}

---@class lunode.sim.checks.goals
---@field reached table<string, boolean>  by name
---@field private world lunode.sim.world
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.checks.goals" }

---@param name string
---@param is_true any
---@return boolean is_reached  now or earlier
function methods:note(name, is_true)
  local recorded = self.world.plans.marks
  if is_true and recorded and recorded.listener then
    recorded.listener(marks.new(name, ("reaches %q"):format(name)))
  end
  local was_reached = self.reached[name]
  if was_reached == nil or is_true and not was_reached then -- a condition is tried after each event
    self.reached[name] = not not is_true
    self.world.warnings:note(UNREACHED, not is_true, name)
  end
  return self.reached[name]
end

---Leaves out a condition that this world cannot evaluate.
---@param name string
function methods:forget(name)
  self.world.warnings:remove(UNREACHED, UNREACHED.text:format(name))
end

---@param world lunode.sim.world
---@return lunode.sim.checks.goals
function M.attach(world)
  return setmetatable({ world = world, reached = {} }, metatable)
end

return M
