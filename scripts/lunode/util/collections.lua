-- Operations on lists, maps and keys that Lua's library lacks. Internal; for sorted keys see lunode.sorted.
local byte, char, sub = string.byte, string.char, string.sub

local M = {}

---Copies the entries of `source` into `target`, replacing those with the same keys.
---@generic T: table
---@param target T
---@param source table?
---@return T target
function M.merge(target, source)
  for key, value in pairs(source or {}) do -- into another table: the order does not matter
    target[key] = value
  end
  return target
end

---Compares two values, and tables by their contents. The tables must have no cycles.
---@param one any
---@param other any
---@return boolean
function M.equal(one, other)
  if type(one) ~= "table" or type(other) ~= "table" then
    return one == other
  end
  for _, map in ipairs { one, other } do
    for key in next, map do -- the result does not depend on the order
      if not M.equal(one[key], other[key]) then
        return false
      end
    end
  end
  return true
end

---@param list any[]?
---@return table<any, true>
function M.set_of(list)
  local set = {}
  for _, value in ipairs(list or {}) do
    set[value] = true
  end
  return set
end

---@param list any[]  a key, its value, the next key, and so on
---@return table
function M.map_of(list)
  local map = {}
  for i = 1, #list, 2 do
    map[list[i]] = list[i + 1]
  end
  return map
end

---@param list any[]
---@param value any
---@return integer? position  the first one that has the value
function M.index_of(list, value)
  for i, other in ipairs(list) do
    if other == value then
      return i
    end
  end
  return nil
end

---The position of the first element of a sorted list that is not less than the key.
---@generic T
---@param list T[]
---@param key T
---@return integer
function M.lower_bound(list, key)
  local low, high = 1, #list + 1
  while low < high do
    local middle = (low + high) // 2
    if list[middle] < key then
      low = middle + 1
    else
      high = middle
    end
  end
  return low
end

---The first key after all keys that begin with the prefix.
---@param prefix string  with a byte other than 0xFF
---@return string
function M.prefix_end(prefix)
  local n = #prefix
  while byte(prefix, n) == 0xFF do
    n = n - 1
  end
  return sub(prefix, 1, n - 1) .. char(byte(prefix, n) + 1)
end

---The values of a function's upvalues, without its globals and without nil.
---@param fn function
---@return any[]
function M.upvalues(fn)
  local values = {}
  for i = 1, debug.getinfo(fn, "u").nups do
    local name, value = debug.getupvalue(fn, i) -- luacheck: read globals debug.getupvalue
    if name ~= "_ENV" then
      values[#values + 1] = value
    end
  end
  return values
end

return M
