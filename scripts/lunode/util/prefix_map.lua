-- A map whose keys are prefixes, and which finds those that a row starts with: one lookup for each distinct length.

local sorted = require "lunode.sorted"

local sub = string.sub

local M = {}

---@class lunode.prefix_map
---@field values table<string, any>
---@field lengths integer[]  ascending; empty if the map is
---@field private counts table<integer, integer>  of prefixes, by length
local methods = {}
local metatable = { __index = methods, __name = "lunode.prefix_map" }

---@return lunode.prefix_map
function M.new()
  return setmetatable({ values = {}, lengths = {}, counts = {} }, metatable)
end

---@param prefix string
---@param value any  nil removes the prefix
function methods:set(prefix, value)
  local before = self.counts[#prefix] or 0
  local added = value and 1 or 0
  local removed = self.values[prefix] and 1 or 0
  local count = before + added - removed
  self.values[prefix], self.counts[#prefix] = value, count > 0 and count or nil
  if before == 0 or count == 0 then
    self.lengths = sorted.keys(self.counts)
  end
end

---Calls `fn(value, row, extra)` for each prefix of the row.
---@param row string
---@param fn fun(value: any, row: string, extra: any)
---@param extra? any
function methods:match(row, fn, extra)
  local lengths, values = self.lengths, self.values
  for i = 1, #lengths do
    local value = lengths[i] <= #row and values[sub(row, 1, lengths[i])]
    if value then
      fn(value, row, extra)
    end
  end
end

---Whether a row starts with any of the prefixes.
---@param row string
---@return boolean
function methods:covers(row)
  local lengths, values = self.lengths, self.values
  for i = 1, #lengths do
    if values[sub(row, 1, lengths[i])] then
      return true
    end
  end
  return false
end

---The values, in the order of their prefixes.
---@return any[]
function methods:list()
  local list = sorted.keys(self.values)
  for i, prefix in ipairs(list) do
    list[i] = self.values[prefix]
  end
  return list
end

return M
