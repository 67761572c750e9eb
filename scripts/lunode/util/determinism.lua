-- Lets the simulator see the calls whose results vary. Outside of it, these functions do nothing: sim/lua/library.lua
-- has the implementation.

local M = {}

---Marks a call that reads the clock or draws random numbers. It fails the test in a machine's `apply`.
---@type fun(name: string, remedy: string)
M.varies = function() end

---As `varies`, for a result that does not follow from the seed either. The test gets a warning.
---@type fun(name: string, remedy: string)
M.never_repeats = function() end

return M
