-- Warns of histories that say too little: unchecked, undecided, empty, or violated without failing the test.

local warnings = require "lunode.sim.warnings"

local M = {}

-- In the order of a report, each with its field of lunode.sim.history.decide.counts.
local COUNTED = {
  { "undecided", warnings.declare {
    scope = "one seed", severity = "strict", text = "%d of %d histories were undecided",
    is_expectable = true, is_undecided = true,
  } },
  { "empty", warnings.declare {
    scope = "one seed", severity = "strict",
    text = "%d of %d histories were empty: no operation returned a result that could have been wrong",
  } },
  { "violated", warnings.declare {
    scope = "one seed", severity = "defect", text = "%d of %d histories had a violation that did not fail the test",
    is_expectable = true,
  } },
}

---@param counts table<string, integer>  of the histories of one or more runs
---@return lunode.sim.warning[]
function M.warnings_of(counts)
  local list = {}
  for _, counted in ipairs(COUNTED) do
    local field, declaration = counted[1], counted[2]
    if counts[field] > 0 then
      table.insert(list, warnings.make(declaration, nil, counts[field], counts.histories))
    end
  end
  return list
end

---@class lunode.sim.checks.histories
---@field unchecked table<lunode.sim.history, lunode.sim.warning_declaration>  each one's warning if the test ends now
---@field processes table<string, true>  the names of those that have made a call

---@param world lunode.sim.world
---@return lunode.sim.checks.histories
function M.attach(world)
  local self = { unchecked = {}, processes = {} }
  world:on("operation", function(op)
    self.processes[tostring(op.process)] = true
  end)
  world:on("unchecked", function(history, declaration)
    self.unchecked[history] = declaration
  end)
  world:on("finish", function()
    for _, declaration in pairs(self.unchecked) do -- in any order
      world.warnings:add(declaration)
    end
  end)
  return self
end

return M
