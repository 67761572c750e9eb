-- Lists the tables of a replicated state, which may be shared, cyclic and of any depth, and checks that the state is
-- plain data. It changes nothing.

local table_walk = require "lunode.table_walk"

local M = {}

local pairs, type = pairs, type
local SCALAR = { string = true, number = true, boolean = true }

---Receives the amount of work since its last call, in fields. It may yield, so that a long job runs in slices.
---@alias lunode.spend fun(fields: integer)

---@class lunode.table_graph
---@field tables table[]  each one once, in breadth-first order
---@field numbers table<table, integer>  their positions
---@field levels integer[]  the position of the last table at each depth
---@field is_leaf boolean[]  by position: the table has few fields, and no subtable

---For a job that runs in one step.
---@type lunode.spend
function M.at_once() end

local function subscript(key)
  return ("[%q]"):format(SCALAR[type(key)] and key or tostring(key))
end

-- Parents are searched only after a failure, because recording them would cost memory in every snapshot.
local function path_of(tables, number, spend)
  local child, path = tables[number], ""
  for earlier = number - 1, 1, -1 do
    for key, value in pairs(tables[earlier]) do -- any path will do
      spend(1)
      if rawequal(value, child) then
        child = tables[earlier]
        path = subscript(key) .. path
        break
      end
    end
  end
  return "state" .. path
end

---Calls a function of lunode.table_walk. Raises an error with the path of a value that is not plain data.
---@param walk function
---@param state table
---@param spend lunode.spend
---@return any result
function M.run(walk, state, spend)
  local result, tables, number, key, value = walk(state, spend, pairs)
  if result then
    return result
  end
  local fault = " has a metatable"
  if value ~= nil then
    fault = ("%s is a %s"):format(subscript(key), type(value))
  elseif key ~= nil then
    fault = (" has a %s as a key"):format(type(key))
  end
  local path = path_of(tables, number, spend)
  error(path .. fault .. ", which a snapshot cannot hold; use only plain tables, strings, numbers and booleans", 0)
end

---Raises an error as `run` does.
---@param state table
---@param spend lunode.spend
---@return lunode.table_graph
function M.of(state, spend)
  return M.run(table_walk.list, state, spend)
end

return M
