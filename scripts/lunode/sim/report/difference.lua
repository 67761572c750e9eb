-- Finds where two values differ. Encoded values differ at fields if both are MessagePack or JSON, and otherwise as a
-- whole.

local equality = require "lunode.util.equality"
local escapes = require "lunode.util.escapes"
local table_graph = require "lunode.util.table_graph"

local M = {}

local SHOWN = 40 -- bytes

---@class lunode.sim.difference
---@field path string  such as ".users[3]"; "" for the whole value
---@field from integer?  the first byte that is shown of long strings
---@field [1] string  one value, for a message
---@field [2] string  the other

---@param value any
---@param limit? integer  bytes of a string
---@return string
function M.show(value, limit)
  if math.type(value) == "float" and tonumber(tostring(value)) ~= value then
    return ("%.17g"):format(value)
  elseif value == nil then
    return "absent"
  elseif type(value) ~= "string" then
    return type(value) == "table" and "a table" or tostring(value)
  end
  limit = limit or SHOWN
  return escapes.quote(value:sub(1, limit), escapes.hex) .. (#value > limit and "…" or "")
end

local function of_scalars(path, a, b)
  local at = 1
  while type(a) == "string" and type(b) == "string" and a:byte(at) == b:byte(at) do
    at = at + 1
  end
  if at <= SHOWN then
    return { path = path, M.show(a), M.show(b) }
  end
  local from = at - SHOWN // 2
  return { path = path, from = from, M.show(a:sub(from)), M.show(b:sub(from)) }
end

---@return lunode.sim.difference[]
function M.of_values(a, b)
  local list = {}
  local function visit(field)
    if equality.differ(field.a, field.b) then
      local path = field.path:gsub("[%c\128-\255]", escapes.hex)
      list[#list + 1] = of_scalars(path, field.a, field.b)
    end
  end
  local root = { path = "", a = a, b = b }
  if type(a) == "table" and type(b) == "table" then
    equality.walk(root, visit, table_graph.at_once)
  else
    visit(root)
  end
  return list
end

---Whether the same bytes are in another order, as in a set that is written in the order of `pairs`.
---@param a string
---@param b string
---@return boolean
function M.is_permutation(a, b)
  local counts = {}
  for i = 1, #a == #b and #a or 0 do
    counts[a:byte(i)] = (counts[a:byte(i)] or 0) + 1
    counts[b:byte(i)] = (counts[b:byte(i)] or 0) - 1
  end
  for _, count in next, counts do
    if count ~= 0 then
      return false
    end
  end
  return #a == #b
end

---Bytes without fields count as equal if only their order differs. If that order matters, a later entry shows it.
---@param a string
---@param b string
---@param decode? fun(bytes: string): any
---@return lunode.sim.difference[]
function M.of_bytes(a, b, decode)
  if a == b then
    return {}
  end
  decode = decode or equality.decode
  local x, y = decode(a), decode(b)
  if type(x) == "table" and type(y) == "table" then
    return M.of_values(x, y)
  elseif M.is_permutation(a, b) then
    return {}
  end
  return { of_scalars("", a, b) }
end

---@param found lunode.sim.difference
---@param subject string  such as "the snapshot"
---@param one string  a phrase such as "on n1"
---@param other string
---@return string
function M.describe(found, subject, one, other)
  if found.path ~= "" then
    subject = subject .. " at " .. found.path
  end
  if found.from then
    subject = ("%s, from byte %d,"):format(subject, found.from)
  end
  return ("%s is %s %s, but was %s %s"):format(subject, found[1], one, found[2], other)
end

return M
