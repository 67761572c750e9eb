-- Finds the ends of the words, strings and comments of Lua source. Any other byte counts as a token of its own.

local M = {}

---Returns the position of the last byte of the token or comment at `at`. An unfinished one ends with the source.
---@param source string
---@param at integer
---@return integer
function M.last_byte(source, at)
  local level, quote = source:match("^%[(=*)%[", at) or source:match("^%-%-%[(=*)%[", at), source:match("^['\"]", at)
  if level then
    return select(2, source:find("]" .. level .. "]", at, true)) or #source
  elseif not quote then
    return (source:match("^%-%-[^\r\n]*()", at) or source:match("^[%w_]+()", at) or at + 1) - 1
  end
  repeat
    at = source:find("[\\" .. quote .. "]", source:sub(at, at) == "\\" and at + 2 or at + 1) or #source
  until at == #source or source:sub(at, at) == quote
  return at
end

return M
