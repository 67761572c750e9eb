-- When a key is to expire, from what a command says: relative or absolute, seconds or milliseconds.
local errors = require "lunode.kv.errors"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"

local integer = numbers.parse

local M = {}

local SOON <const> = 1 << 50 -- below it, nothing overflows

---@type table<string, {scale: integer, relative: boolean}>
M.UNITS = {
  EX = { scale = 1000, relative = true },
  PX = { scale = 1, relative = true },
  EXAT = { scale = 1000, relative = false },
  PXAT = { scale = 1, relative = false },
}

---These options in a command's grammar, and in its usage.
M.GRAMMAR = "EX string|PX string|EXAT string|PXAT string"
M.SYNTAX = "EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds"

local invalid = {} -- command name → its error
for _, name in ipairs { "set", "setex", "psetex", "msetex", "getex", "expire", "pexpire", "expireat", "pexpireat" } do
  invalid[name] = resp.error(("ERR invalid expire time in '%s' command"):format(name))
end

---Returns milliseconds since the epoch. Raises if they do not fit into 64 bits.
---@param command string  for the error's text
---@param unit "EX"|"PX"|"EXAT"|"PXAT"
---@param text any  a string or a view
---@param now integer
---@param is_signed? boolean  the argument may be zero or negative, as EXPIRE's may and SET's may not
---@return integer
function M.parse(command, unit, text, now, is_signed)
  local n, kind = integer(text) or error(errors.NOT_INTEGER, 0), M.UNITS[unit]
  local scale, start = kind.scale, kind.relative and now or 0
  if n > 0 and n < SOON then
    return n * scale + start
  elseif n <= 0 and not is_signed
    or n > math.maxinteger // scale or n < -(math.maxinteger // scale) - (scale == 1 and 1 or 0) then
    error(invalid[command], 0)
  end
  return numbers.add(n * scale, start) or error(invalid[command], 0)
end

return M
