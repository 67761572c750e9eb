-- Notices that a table of an operation has changed after the operation ended, which changes the history.

local M = {}

---Records the contents of a value and of the tables in it. Objects are left out.
---@param contents table<table, table>  a shallow copy of each table, as it was first seen
---@param value any
function M.take(contents, value)
  local meta = getmetatable(value)
  if type(value) == "table" and not contents[value] and (meta == nil or type(meta) == "table" and not meta.__index) then
    local copy = {}
    contents[value] = copy
    for key, field in next, value do
      copy[key] = field
      M.take(contents, field)
    end
  end
end

local function has_other_field(a, b)
  for key, field in next, a do
    if field == field and not rawequal(field, rawget(b, key)) then -- NaN differs from itself
      return true
    end
  end
end

---@param contents table<table, table>
---@return boolean
function M.has_changed(contents)
  for value, copy in next, contents do
    if has_other_field(value, copy) or has_other_field(copy, value) then
      return true
    end
  end
  return false
end

return M
