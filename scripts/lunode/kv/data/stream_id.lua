-- The ids of a stream's entries: 16 bytes, milliseconds:u64be sequence:u64be, which are ordered as the ids are; and as
-- clients write them, "milliseconds-sequence", each up to 2^64 - 1.
local resp = require "lunode.resp"
local stream = require "lunode.stream"

local byte, find, match, pack, sub, unpack = string.byte, string.find, string.match, string.pack, string.sub,
  string.unpack
local parse_integer = resp.integer

local M = {}

M.BYTES = 16
M.ZERO, M.LAST = ("\0"):rep(16), ("\xFF"):rep(16)

M.INVALID = resp.error("ERR Invalid stream ID specified as stream command argument")

local LONGEST_TEXT = 127

-- What integers of 64 bits with a sign do not reach, and spellings that Redis leaves to strtoull.
local function parse_odd(text)
  local sign, digits = match(text, "^[ \t-\r]*([+-]?)0*(%d*)$")
  if not digits or digits == "" and not find(text, "0", 1, true) or #digits > 20
    or #digits == 20 and digits > "18446744073709551615" then
    return nil
  end
  local n = 0
  for i = 1, #digits do
    n = n * 10 + byte(digits, i) - 48
  end
  return sign == "-" and -n or n
end

-- The bits of an unsigned number; nil where it is none.
local function parse_unsigned(text)
  local n = parse_integer(text)
  if n then
    return n >= 0 and n or nil
  end
  return parse_odd(text)
end

---The i-th of several ids in a row.
---@param list string
---@param i integer
---@return string id
function M.at(list, i)
  return sub(list, i * 16 - 15, i * 16)
end

---@param milliseconds integer
---@param sequence integer
---@return string id
function M.of(milliseconds, sequence)
  return pack(">i8i8", milliseconds, sequence)
end

---@param id string
---@return integer milliseconds, integer sequence  the bits of unsigned numbers
function M.parts(id)
  local milliseconds, sequence = unpack(">i8i8", id)
  return milliseconds, sequence
end

M.text = stream.text

---An id as a client gives it; only its milliseconds, perhaps. Nil where it is none.
---@param text string
---@param missing? integer  the sequence of one without (default 0)
---@return string? id
---@return boolean? open  it ends in "-*": its sequence is to be found
function M.read(text, missing)
  local plain = stream.read(text) -- most are two plain numbers
  if plain or #text > LONGEST_TEXT then
    return plain
  end
  local head, tail = match(text, "^([^%z-]*)%-?([^%z]*)")
  local milliseconds = parse_unsigned(head)
  if not milliseconds then
    return nil
  elseif byte(text, #head + 1) ~= 45 then
    return pack(">i8i8", milliseconds, missing or 0), false
  elseif tail == "*" then
    return pack(">i8i8", milliseconds, 0), true
  end
  local sequence = parse_unsigned(tail)
  return sequence and pack(">i8i8", milliseconds, sequence), false
end

---An id with both of its numbers, or with its milliseconds alone. Raises where it is none.
---@param text string
---@param missing? integer
---@return string id
function M.parse(text, missing)
  local id, open = M.read(text, missing)
  return id and not open and id or error(M.INVALID, 0)
end

---Several ids, in a row. Raises where one is none.
---@param words string[]
---@param first integer  of them
---@return string ids
function M.parse_all(words, first)
  local list = stream.read(words, first) -- nearly always
  if not list then
    local parsed = {}
    for i = first, #words do
      parsed[#parsed + 1] = M.parse(words[i])
    end
    list = table.concat(parsed)
  end
  return list
end

---The next one; nil behind the last.
---@param id string
---@return string?
function M.after(id)
  return (stream.next(id, 0))
end

---The one before; nil before the first.
---@param id string
---@return string?
function M.before(id)
  local milliseconds, sequence = unpack(">i8i8", id)
  if sequence == 0 then
    if milliseconds == 0 then
      return nil
    end
    milliseconds = milliseconds - 1
  end
  return pack(">i8i8", milliseconds, sequence - 1)
end

local BAD_START = resp.error("ERR invalid start ID for the interval")
local BAD_END = resp.error("ERR invalid end ID for the interval")

---The end of a range: an id, "-", "+", or "(" and an id that does not belong to it. Raises where it is none.
---@param text string
---@param is_end boolean
---@return string id  which belongs to it
function M.bound(text, is_end)
  if text == "-" then
    return M.ZERO
  elseif text == "+" then
    return M.LAST
  end
  local missing = is_end and -1 or 0
  if byte(text) ~= 40 or #text == 1 then
    return M.parse(text, missing)
  end
  local id = M.parse(sub(text, 2), missing)
  if is_end then
    return M.before(id) or error(BAD_END, 0)
  end
  return M.after(id) or error(BAD_START, 0)
end

return M
