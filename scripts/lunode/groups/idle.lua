-- Whether clients ask a node for anything while slots move: then a move gives way to them.

local M = {}

local FEW = 3 -- commands between two looks that do not count: those of the move, and of who looks after the node

---@class lunode.groups.idle
---@field private groups lunode.groups.place
---@field private before integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.idle" }

---@param groups lunode.groups.place
---@return lunode.groups.idle
function M.new(groups)
  return setmetatable({ groups = groups, before = groups:count_calls() }, metatable)
end

---Whether hardly anybody has asked for anything since the last look.
---@return boolean
function methods:look()
  local now, before = self.groups:count_calls(), self.before
  self.before = now
  return now - before <= FEW
end

return M
