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

---@param data any
---@param parts string[]
local function collect(data, parts)
  local kind = type(data)
  if kind == "string" or kind == "number" then
    parts[#parts + 1] = M.text_of(data)
  elseif kind ~= "table" then
    error(("bad argument #1 to 'send' (bad data type %s found)"):format(kind), 0)
  else
    for i = 1, #data do
      collect(data[i], parts)
    end
  end
end

---@param data any  the argument of `send`: a string, a number, a boolean, nil, or nested lists of strings and numbers
---@return string
function M.flatten(data)
  if data == nil or type(data) == "boolean" then
    return tostring(data)
  end
  local parts = {}
  collect(data, parts)
  return table.concat(parts)
end

return M
