-- Finds the lines of a chunk that have code. The debug library lists them only for functions that have been created, so
-- this reads the output of string.dump, in the format of Lua 5.4.

local sorted = require "lunode.sorted"

local M = {}

local HEADER = 32 -- bytes, with the main function's number of upvalues
local ABSOLUTE = -128 -- in place of a line's delta: the line is in the second list
local TAIL_CALL = 69 -- its opcode
local INTEGER, FLOAT, SHORT_STRING, LONG_STRING = 3, 19, 4, 20 -- tags of constants

---@param chunk function
---@return integer[] lines  in ascending order
function M.lines(chunk)
  local bytes, at, lines = string.dump(chunk), HEADER + 1, {}
  assert(bytes:sub(1, 6) == "\27Lua\x54\0", "the bytecode is not that of Lua 5.4")

  local function skip(count)
    at = at + count
    return at - count
  end
  local function number()
    local value = 0
    repeat
      local byte = bytes:byte(skip(1))
      value = value << 7 | byte & 0x7f
    until byte >= 0x80
    return value
  end
  local function skip_string()
    skip(math.max(number() - 1, 0))
  end
  local function skip_constant()
    local tag = bytes:byte(skip(1))
    if tag == INTEGER or tag == FLOAT then
      skip(8)
    elseif tag == SHORT_STRING or tag == LONG_STRING then
      skip_string()
    end
  end

  local function read_lines(line, is_vararg, code)
    local count = number()
    local deltas, absolute = skip(count), {}
    for _ = 1, number() do
      local instruction = number()
      absolute[instruction] = number()
    end
    -- Left out: the implicit return, which is often unreachable; the return after a tail call, which always is; and
    -- the first instruction of a vararg function, which no hook sees.
    for instruction = 0, count - 2 do
      local delta = ("b"):unpack(bytes, deltas + instruction)
      line = delta == ABSOLUTE and absolute[instruction] or line + delta
      local follows_tail_call = instruction > 0 and ("I4"):unpack(bytes, code + 4 * instruction - 4) & 0x7f == TAIL_CALL
      if (instruction > 0 or not is_vararg) and not follows_tail_call then
        lines[line] = true
      end
    end
  end

  local function read_function()
    skip_string() -- source
    local first_line = number()
    number() -- last line
    local is_vararg = bytes:byte(skip(3) + 1) ~= 0
    local code = skip(4 * number())
    for _ = 1, number() do
      skip_constant()
    end
    skip(3 * number()) -- upvalues
    for _ = 1, number() do
      read_function()
    end
    read_lines(first_line, is_vararg, code)
    for _ = 1, number() do -- local variables
      skip_string()
      number()
      number()
    end
    for _ = 1, number() do -- names of upvalues
      skip_string()
    end
  end

  read_function()
  assert(at == #bytes + 1, "the bytecode has an unknown layout")
  return sorted.keys(lines)
end

return M
