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
---@return table snapshot
function M.take(op, originals)
  local snapshot, copies = {}, {}
  for _, name in ipairs(FIELDS) do
    snapshot[name] = copy_of(op[name], originals, copies)
  end
  return snapshot
end

---Returns the operations as they were when they ended. Unchanged tables keep their identity, which a model may compare.
---@param operations table[]
---@param snapshots table<table, table>  by operation
---@param originals table<table, table>
---@return table[]
function M.restore(operations, snapshots, originals)
  local list, found = {}, {}
  for i, op in ipairs(operations) do
    list[i] = op
    for _, name in ipairs(FIELDS) do
      local copy = snapshots[op] and snapshots[op][name]
      local value = originals[copy] and rawequal(originals[copy], op[name]) and original_of(copy, originals, found)
      if value and not rawequal(value, op[name]) then
        list[i] = collections.merge({}, list[i])
        list[i][name] = value
      end
    end
  end
  return list
end

return M
