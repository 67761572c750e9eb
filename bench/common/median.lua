---@param list number[]  not empty; it is sorted in place
---@return number
return function(list)
  table.sort(list)
  return (list[(#list + 1) // 2] + list[#list // 2 + 1]) / 2
end
