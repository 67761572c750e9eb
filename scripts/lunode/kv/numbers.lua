-- Integers as Redis reads them from strings (string2ll): stricter than tonumber.
local errors = require "lunode.kv.errors"
local resp = require "lunode.resp"

local parse = resp.integer

local M = {}

---The integer that `text` spells: no sign but "-", no spaces, no leading zeros, within 64 bits.
---@param text any  a string or a view
---@return integer? n  nil where it is anything else
M.parse = resp.integer

---Parses a 64-bit integer without "+", spaces or leading zeros, or raises `errors.NOT_INTEGER`.
---@param text any  a string or a view
---@return integer
function M.integer(text)
  return parse(text) or error(errors.NOT_INTEGER, 0)
end

---As `integer`, of 32 bits.
---@param text any  a string or a view
---@return integer
function M.int32(text)
  local n = M.integer(text)
  return n >= -0x80000000 and n <= 0x7FFFFFFF and n or error(errors.NOT_INT32, 0)
end

---Raises `refusal` where the text is no integer of at least `least`.
---@param text string
---@param least integer
---@param refusal lunode.resp.raw
---@return integer
function M.at_least(text, least, refusal)
  local n = parse(text)
  if not n or n < least then
    error(refusal, 0)
  end
  return n
end

---a + b, or nil where it does not fit into 64 bits.
---@param a integer
---@param b integer
---@return integer?
function M.add(a, b)
  local sum = a + b
  if (a ~ sum) & (b ~ sum) < 0 then -- both have the sign that the sum has not
    return nil
  end
  return sum
end

return M
