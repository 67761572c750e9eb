-- Finds what a failed `apply` may have left in `self.state`, such as a cache that has half of the entry. A restart
-- would clear all of `self.state`. The next `start` loses only the fields that `apply` reaches, because the others may
-- hold what cannot be opened twice.

-- luacheck: read globals debug.getmetatable debug.getupvalue

local reach = require "lunode.node.custom.reach"

local M = {}

local MAX_VALUES = 100000 -- that are searched

local function metafield(value, name)
  local metatable = debug.getmetatable(value)
  return metatable and rawget(metatable, name)
end

-- A store, a connection or an event.
local function is_object(value)
  local name = metafield(value, "__name")
  return type(value) == "userdata" or name ~= "lunode.node.self" and tostring(name):find "^lunode%." ~= nil
end

local function can_lead_on(value)
  return (type(value) == "table" or type(value) == "function") and not is_object(value)
end

local function add(search, value)
  if can_lead_on(value) and not search.is_whole[value] then
    search.is_whole[value], search.is_used[value] = true, true
    table.insert(search.queue, value)
  end
end

local function follow(search, value, path)
  for at = 2, #path do
    if type(value) ~= "table" or is_object(value) then
      break
    elseif rawequal(value, search.state) then
      search.fields[path[at]] = true
    end
    search.is_used[value] = true
    value = rawget(value, path[at])
  end
  add(search, value)
end

local function search_from(search, value)
  if type(value) == "function" then
    for _, path in ipairs(reach.paths(value)) do
      follow(search, select(2, debug.getupvalue(value, path[1])), path)
    end
    return
  end
  for _, field in next, value do -- the order matters only beyond the limit
    search.left = search.left - 1
    if search.left < 0 then
      return
    end
    add(search, field)
  end
  add(search, debug.getmetatable(value))
end

---Removes those fields. lunode's own objects stay.
---@param apply function
---@param state table  `self.state`
---@return table removed  by name
function M.remove(apply, state)
  local search = { state = state, fields = {}, is_used = {}, is_whole = {}, queue = {}, left = MAX_VALUES }
  add(search, apply)
  for _, value in ipairs(search.queue) do
    search_from(search, value)
  end
  local removed = {}
  for name, value in next, state do -- only removes
    if (search.is_whole[state] or search.fields[name] or search.is_used[value]) and not is_object(value) then
      removed[name], state[name] = value, nil
    end
  end
  return removed
end

return M
