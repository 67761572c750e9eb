-- The steps that bring the data of earlier versions to their present form. The code that opens or restores some data
-- calls `run` once, and otherwise knows only the present form. A step changes only what it is given, so an offline
-- tool, which gives it a view of the directory, writes nothing.
--
-- The steps are in PACKAGE/steps.lua, and may require what that package may. They do so only when they run.

local M = {}

---@class lunode.migrations.step
---@field name string  what the earlier data are like
---@field before string  the first version that does not write them
---@field at "service"|"releases"|"next release"|"unknown directory"|"copy"  what is being opened
---@field samples string[]  in spec/formats/
---@field run fun(...: any): any  returns a true value if the data were of that form

---@param steps lunode.migrations.step[]
---@param at string  as in a step
---@param ... any  for its function
function M.run(steps, at, ...)
  for _, step in ipairs(steps) do
    if step.at == at then
      step.run(...)
    end
  end
end

return M
