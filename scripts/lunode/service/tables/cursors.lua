-- The cursors of pages: base64url of
--
--   position padding "cur" mark:4      the position is the last row, without the prefix that all rows of the page have
--
-- The mark identifies the table and the index. The padding is 00 00, or in reverse FF FF after the position minus one.
-- Clients keep cursors across upgrades, so that layout must not change.

local crypto = require "lunode.crypto"
local hash = require "lunode.hash"

local M = {}

local MAX_CURSOR = 2048 -- bytes
local FORWARD, REVERSE = "\0\0cur", "\xFF\xFFcur"

local function mark_of(order)
  return (">I4"):pack(hash.of(0, order) & 0xFFFFFFFF)
end

-- Adds 1 or -1 to a big-endian number.
local function add(bytes, change)
  local wraps, at = change > 0 and 0xFF or 0, #bytes
  while at > 0 and bytes:byte(at) == wraps do
    at = at - 1
  end
  return (at > 0 and bytes:sub(1, at - 1) .. string.char(bytes:byte(at) + change) or "")
    .. string.char(0xFF - wraps):rep(#bytes - at)
end

---@param order string  the tag of an index, or the prefix of a table
---@param position string
---@param reverse any
---@return string
function M.encode(order, position, reverse)
  return crypto.base64url((reverse and add(position, -1) .. REVERSE or position .. FORWARD) .. mark_of(order))
end

---@param order string
---@param cursor any
---@return string? position
---@return string? err
function M.decode(order, cursor)
  local bytes = type(cursor) == "string" and #cursor <= MAX_CURSOR and crypto.from_base64url(cursor)
  if not bytes then
    return nil, "`after` is not a cursor"
  end
  local position, padding = bytes:sub(1, -10), bytes:sub(-9, -5)
  if padding ~= FORWARD and padding ~= REVERSE then
    return nil, "`after` is not a cursor"
  elseif bytes:sub(-4) ~= mark_of(order) then
    return nil, "`after` is a cursor of another index or table; start again without it"
  end
  return padding == REVERSE and add(position, 1) or position
end

return M
