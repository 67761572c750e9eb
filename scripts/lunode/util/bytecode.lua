-- Reads the compiled form of a Lua function from the output of string.dump, in the format of Lua 5.4.

local M = {}

local HEADER = 32 -- bytes, with the main function's number of upvalues
local ABSOLUTE = -128 -- in place of a line's delta: the line is in the second list
local INTEGER, FLOAT, SHORT_STRING, LONG_STRING = 3, 19, 4, 20 -- tags of constants

---The opcodes that callers look for.
M.LOADK, M.GETUPVAL, M.GETTABUP, M.GETFIELD, M.SETTABUP, M.SETFIELD = 3, 9, 11, 14, 15, 18
M.CALL, M.TAILCALL, M.CLOSURE = 68, 69, 79

---Instructions are numbered from 1. Their operands count constants, upvalues and children from 0.
---@class lunode.bytecode.prototype
---@field first_line integer
---@field last_line integer
---@field is_vararg boolean
---@field body string  its parameters, instructions and constants, which do not depend on the lines
---@field code string  four bytes for each instruction
---@field strings table<integer, string>  the constants that are strings
---@field upvalues string  three bytes for each: whether it is a register of the parent, its index there, and its kind
---@field upvalue_names string[]
---@field children lunode.bytecode.prototype[]
---@field lines integer[]  by instruction
---@field locals table<integer, string>  the names of the variables, by the number of instructions before their scope

local function take(reader, count)
  reader.at = reader.at + count
  return reader.bytes:sub(reader.at - count, reader.at - 1)
end

local function read_number(reader)
  local value = 0
  repeat
    local byte = reader.bytes:byte(reader.at)
    reader.at = reader.at + 1
    value = value << 7 | byte & 0x7f
  until byte >= 0x80
  return value
end

local function read_string(reader)
  return take(reader, math.max(read_number(reader) - 1, 0))
end

local function read_constants(reader)
  local strings = {}
  for index = 0, read_number(reader) - 1 do
    local tag = take(reader, 1):byte()
    if tag == INTEGER or tag == FLOAT then
      take(reader, 8)
    elseif tag == SHORT_STRING or tag == LONG_STRING then
      strings[index] = read_string(reader)
    end
  end
  return strings
end

local function read_lines(reader, line)
  local deltas, absolute, lines = take(reader, read_number(reader)), {}, {}
  for _ = 1, read_number(reader) do
    local instruction = read_number(reader) + 1
    absolute[instruction] = read_number(reader)
  end
  for instruction = 1, #deltas do
    local delta = ("b"):unpack(deltas, instruction)
    line = delta == ABSOLUTE and absolute[instruction] or line + delta
    lines[instruction] = line
  end
  return lines
end

local function read_prototype(reader)
  local prototype = { children = {}, locals = {}, upvalue_names = {} }
  read_string(reader) -- the source
  prototype.first_line = read_number(reader)
  prototype.last_line = read_number(reader)
  local body_at = reader.at
  prototype.is_vararg = take(reader, 3):byte(2) ~= 0
  prototype.code = take(reader, 4 * read_number(reader))
  prototype.strings = read_constants(reader)
  prototype.body = reader.bytes:sub(body_at, reader.at - 1)
  prototype.upvalues = take(reader, 3 * read_number(reader))
  for i = 1, read_number(reader) do
    prototype.children[i] = read_prototype(reader)
  end
  prototype.lines = read_lines(reader, prototype.first_line)
  for _ = 1, read_number(reader) do
    local name = read_string(reader)
    prototype.locals[read_number(reader)] = name
    read_number(reader) -- the end of its scope
  end
  for i = 1, read_number(reader) do
    prototype.upvalue_names[i] = read_string(reader)
  end
  return prototype
end

---Raises an error for a C function.
---@param fn function
---@return lunode.bytecode.prototype
function M.read(fn)
  local reader = { bytes = string.dump(fn), at = HEADER + 1 }
  assert(reader.bytes:sub(1, 6) == "\27Lua\x54\0", "the bytecode is not that of Lua 5.4")
  local prototype = read_prototype(reader)
  assert(reader.at == #reader.bytes + 1, "the bytecode has an unknown layout")
  return prototype
end

---@param prototype lunode.bytecode.prototype
---@param number integer
---@return integer opcode, integer a, integer b, integer c, integer bx
function M.instruction(prototype, number)
  local word = ("I4"):unpack(prototype.code, 4 * number - 3)
  return word & 0x7f, word >> 7 & 0xff, word >> 16 & 0xff, word >> 24, word >> 15
end

---A string that is equal for equal code, whatever its lines, comments and names of variables are.
---@param prototype lunode.bytecode.prototype
---@param omitted? lunode.bytecode.prototype  a function inside of it, of which only the place counts
---@return string
function M.canonical(prototype, omitted)
  local parts = { prototype.body }
  for i, child in ipairs(prototype.children) do
    parts[i + 1] = child == omitted and "-" or ("s2s4"):pack(child.upvalues, M.canonical(child, omitted))
  end
  return table.concat(parts)
end

return M
