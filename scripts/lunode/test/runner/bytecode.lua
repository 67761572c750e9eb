-- Finds the lines of a chunk that have code. The debug library lists them only for functions that have been created.

local bytecode = require "lunode.util.bytecode"
local sorted = require "lunode.sorted"

local M = {}

-- Left out: the implicit return, which is often unreachable; the return after a tail call, which always is; and the
-- first instruction of a vararg function, which no hook sees.
local function add_lines(prototype, lines)
  for number = prototype.is_vararg and 2 or 1, #prototype.lines - 1 do
    if number == 1 or bytecode.instruction(prototype, number - 1) ~= bytecode.TAILCALL then
      lines[prototype.lines[number]] = true
    end
  end
  for _, child in ipairs(prototype.children) do
    add_lines(child, lines)
  end
  return lines
end

---@param chunk function
---@return integer[] lines  in ascending order
function M.lines(chunk)
  return sorted.keys(add_lines(bytecode.read(chunk), {}))
end

return M
