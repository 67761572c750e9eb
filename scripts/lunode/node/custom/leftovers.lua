-- Finds out whether a failed `apply` may have left half of its entry where a new `start` would find it: in `self.state`
-- or in `_G`. Only the end of the process clears those, together with the connections and timers that belong to them.

-- luacheck: read globals _G debug.getmetatable debug.getupvalue

local reach = require "lunode.node.custom.reach"

local M = {}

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

local function is_data(value)
  return value ~= nil and type(value) ~= "function" and not is_object(value)
end

local function outlives_reload(search, holder, key, value)
  local is_global = rawequal(holder, _G) and value ~= package.loaded[key]
  return (is_global or rawequal(holder, search.state)) and is_data(value)
end

local function follow(search, value, path, at)
  local key = path[at]
  if key == nil or type(value) ~= "table" or is_object(value) then
    return add(search, value)
  end
  local field, parent = rawget(value, key), metafield(value, "__index")
  search.is_used[value] = true
  search.has_found = search.has_found or outlives_reload(search, value, key, field)
  if field == nil and type(parent) == "table" then
    return follow(search, parent, path, at)
  end
  return follow(search, field, path, at + 1)
end

local function search_from(search, value)
  if type(value) == "function" then
    for _, path in ipairs(reach.paths(value)) do
      follow(search, select(2, debug.getupvalue(value, path[1])), path, 2)
    end
    return
  end
  for _, field in next, value do -- in any order
    add(search, field)
  end
  add(search, debug.getmetatable(value))
end

---@param apply function
---@param state table  `self.state`
---@return boolean
function M.are_possible(apply, state)
  local search = { state = state, is_used = {}, is_whole = {}, queue = {}, has_found = false }
  add(search, apply)
  for _, value in ipairs(search.queue) do
    search_from(search, value)
  end
  for _, holder in ipairs { state, _G } do
    for key, value in next, holder do -- in any order
      if (search.is_whole[holder] or search.is_used[value]) and outlives_reload(search, holder, key, value) then
        return true
      end
    end
  end
  return search.has_found
end

return M
