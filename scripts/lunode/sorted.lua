-- Sorted table keys, for deterministic iteration: the order of `pairs` differs between nodes and between runs.
local M = {}

---@generic K
---@param map table<K, any>
---@param is_less? fun(a: K, b: K): boolean  (default: <, so keys are all numbers or all strings)
---@return K[]
function M.keys(map, is_less)
  local list = {}
  for key in next, map do
    list[#list + 1] = key
  end
  table.sort(list, is_less)
  return list
end

return M
