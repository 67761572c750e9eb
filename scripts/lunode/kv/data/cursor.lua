-- What SCAN, HSCAN, SSCAN and ZSCAN are given: a cursor and options, as Redis reads them.
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"

local M = {}

local BAD_CURSOR = resp.error("ERR invalid cursor")

---As strtoul reads it, the whole text: "" is 0, "-1" is the highest. A number past 64 bits is no cursor, and raises.
---@param text string
---@return integer
function M.parse(text)
  local plain = numbers.parse(text)
  if plain and plain >= 0 then
    return plain
  end
  text = text:match("^[^\0]*") -- as strtoul sees it
  local sign, digits = text:match("^([+-]?)0*(%d*)$")
  if not sign or #text > 0 and not text:find("%d") then
    error(BAD_CURSOR, 0)
  elseif #digits > 20 or #digits == 20 and digits > "18446744073709551615" then
    error(BAD_CURSOR, 0)
  end
  local n = math.tointeger(tonumber(digits == "" and "0" or digits)) or math.maxinteger
  return sign == "-" and n ~= 0 and math.maxinteger or n
end

local function parser(more)
  return grammar.new("[COUNT count] [MATCH string] " .. more, {
    count = grammar.range(1, nil, errors.SYNTAX, errors.NOT_INTEGER),
  })
end

local PARSERS = { [false] = parser "", [true] = parser "[TYPE string]", NOVALUES = parser "[NOVALUES]" }

---What follows the cursor.
---@param args string[]
---@param first integer  where in args
---@param further? boolean|"NOVALUES"  a third option; true: TYPE
---@return integer count
---@return string? pattern  nil: any
---@return string? third  in lower case
function M.options(args, first, further)
  local count, pattern, third = PARSERS[further or false](args, first)
  return count or 10, pattern ~= "*" and pattern or nil, third and third:lower()
end

return M
