-- Converts the arguments of `ngx` functions to strings, as OpenResty does.

local M = {}

---LuaJIT has one type of number, so 2.0 is "2".
---@param value any  nil is the empty string
---@return string
function M.text_of(value)
  if math.type(value) == "float" then
    return ("%.14g"):format(value)
  end
  return value == nil and "" or tostring(value)
end

return M
