-- Copies the tables of an operation when it ends, because its caller may reuse them. Objects are not copied.

local collections = require "lunode.collections"

local M = {}

local FIELDS = { "key", "args", "result" }

-- An empty table with a metatable may be a constant, such as msgpack.null.
local function is_data(value)
  local meta = getmetatable(value)
  return type(value) == "table" and (meta == nil or type(meta) == "table" and not meta.__index and next(value) ~= nil)
end

local function copy_of(value, originals, copies)
  if copies[value] or not is_data(value) then
    return copies[value] or value
  end
  local copy = {}
  copies[value], originals[copy] = copy, value
  for key, field in next, value do
    copy[key] = copy_of(field, originals, copies)
  end
  return setmetatable(copy, getmetatable(value))
end

local function original_of(copy, originals, found)
  local original = originals[copy]
  if found[copy] or not original then
    return found[copy] or copy
  end
  found[copy] = original -- ends a cycle
  local contents, is_same = {}, true
  for key, field in next, copy do
    contents[key] = original_of(field, originals, found)
    is_same = is_same and rawequal(contents[key], rawget(original, key))
  end
  for key in next, original do
    is_same = is_same and contents[key] ~= nil
  end
  found[copy] = is_same and original or setmetatable(contents, getmetatable(copy))
  return found[copy]
end

---@param op table  an operation
---@param originals table<table, table>  gains the original of each copy
function M.take(op, originals)
  local copies = {}
  for _, name in ipairs(FIELDS) do
    op[name] = copy_of(op[name], originals, copies)
  end
end

---Returns the operations with each original that still equals its copy: a custom model may compare tables with `==`.
---@param operations table[]
---@param originals table<table, table>
---@return table[]
function M.with_originals(operations, originals)
  local list, found = {}, {}
  for i, op in ipairs(operations) do
    list[i] = collections.merge({}, op)
    for _, name in ipairs(FIELDS) do
      list[i][name] = original_of(op[name], originals, found)
    end
  end
  return list
end

return M
