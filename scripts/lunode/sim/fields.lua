-- Checks the names of options: an unknown one is nearly always a typing mistake, and would be ignored without a word.
-- Of values, it checks only the shape of lists.

local suggest = require "lunode.errors.suggest"

local M = {}

---@param names string  with spaces between them
---@return table<string, true>
function M.set(names)
  local set = {}
  for name in names:gmatch "%S+" do
    set[name] = true
  end
  return set
end

---Raises where a table has a key that is not among the known ones.
---@param what string          who was called, for the error
---@param given table
---@param known table<any, true>
---@param level integer        of the function to blame
function M.check(what, given, known, level)
  if type(given) ~= "table" then
    error(("%s: expected a table of options, got a %s"):format(what, type(given)), level + 1)
  end
  local name, hint = suggest.unknown_key(given, known)
  if name and hint then
    error(("%s: unknown option '%s'; expected one of %s%s"):format(what, name,
      table.concat(suggest.names(known), ", "), hint:match "^; did you mean.*" or ""), level + 1)
  end
end

---Returns an option as a list. A single name or node counts as a list of one; `ipairs` would take it for an empty one.
---@param what string  the option, for the error
---@param given any
---@param level integer  of the function to blame
---@return any[]?
function M.list(what, given, level)
  if type(given) == "string" or type(given) == "table" and given.address then
    return { given }
  elseif given and (type(given) ~= "table" or type((next(given))) == "string" and not given.n) then
    error(what .. ' must be a list, such as { "a", "b" }', level + 1)
  end
  return given
end

return M
