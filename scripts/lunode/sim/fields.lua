-- Checks the names of options: an unknown one is nearly always a typing mistake, and would be ignored without a word.
-- Does not check values.

local suggest = require "lunode.options.suggest"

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
  local unknown = {}
  for name in pairs(given) do
    if not known[name] then
      unknown[#unknown + 1] = tostring(name)
    end
  end
  if #unknown == 0 then
    return
  end
  table.sort(unknown)
  local names = suggest.names(known)
  local near = suggest.nearest(unknown[1], names)
  error(("%s: unknown option '%s'; expected one of %s%s"):format(what, unknown[1], table.concat(names, ", "),
    near and ("; did you mean %s?"):format(near) or ""), level + 1)
end

return M
