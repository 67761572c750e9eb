-- Commands on the bits of strings: SETBIT GETBIT BITCOUNT BITPOS BITOP. BITFIELD has its own file.
local bits = require "lunode.bits"
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local strings = require "lunode.kv.data.strings"

local integer = numbers.integer

local LONGEST = 512 * 1024 * 1024 -- proto-max-bulk-len

local BAD_OFFSET = resp.error("ERR bit offset is not an integer or out of range")
local BAD_BIT = resp.error("ERR bit is not an integer or out of range")
local NOT_A_BIT = resp.error("ERR The bit argument must be 1 or 0.")
local NOT_TAKES_ONE = resp.error("ERR BITOP NOT must be called with a single source key.")

local KEY = { 1, 1, 1 }
local WRITE = { "write", "denyoom" }

local M = {}

---The position of a bit, as a command gives it. Raises Redis's error.
---@param text any  a string; without `width`, also a view
---@param width? integer  of a field: "#3" is then the fourth one
---@return integer offset
function M.offset(text, width)
  local counts_fields = width and text:sub(1, 1) == "#"
  local offset = numbers.parse(counts_fields and text:sub(2) or text)
  if offset and counts_fields then
    offset = offset * width
  end
  if not offset or offset < 0 or offset >> 3 >= LONGEST then
    error(BAD_OFFSET, 0)
  end
  return offset
end

command.command("SETBIT", {
  arity = 4, flags = WRITE, keys = KEY, access = "RW access update", group = "bitmap", since = "2.2.0",
  views = true, cost = costs.measured, syntax = "key offset value", complexity = complexity.META_ROWS,
  summary = "Writes one bit of a string, and returns its previous value",
  run = function(ctx, key, at, bit)
    local db = ctx.db
    if db.writing and not (ctx.notifies and ctx:wants "$") then
      local before = strings.bit(db, key, at, bit)
      if before then
        return before
      end
    end
    local offset = M.offset(at)
    key, bit = resp.words(key, bit)
    if bit ~= "0" and bit ~= "1" then
      return BAD_BIT
    end
    local old, row = strings.find(db, key)
    local stored = strings.read(db, old, offset >> 3, 1):byte()
    local byte, mask = stored or 0, 0x80 >> (offset & 7)
    local changed = bit == "1" and byte | mask or byte & ~mask
    if changed ~= stored then
      strings.write(db, row, old, { offset >> 3, string.char(changed) })
      ctx:notify("$", "setbit", key)
    end
    return byte & mask ~= 0 and 1 or 0
  end,
})

command.command("GETBIT", {
  arity = 3, flags = { "readonly", "fast" }, keys = KEY, access = "RO access", group = "bitmap", since = "2.2.0",
  views = true, cost = costs.measured, syntax = "key offset", complexity = complexity.META_ROWS,
  summary = "Reads one bit of a string",
  run = function(ctx, key, at)
    local bit = strings.bit(ctx.db, key, at)
    if bit then
      return bit
    end
    local offset = M.offset(at)
    local byte = strings.read(ctx.db, strings.find(ctx.db, key, true), offset >> 3, 1):byte() or 0
    return byte >> (7 - (offset & 7)) & 1
  end,
})

-- Whether a range counts in bits.
local counts_bits = grammar.choice { BIT = true, BYTE = false }

-- The first and the last bit of the range from `first` to `last`, which count from the end where they are negative.
local function range(length, first, last, in_bits)
  local size = in_bits and length * 8 or length
  first = math.max(first < 0 and size + first or first, 0)
  last = math.min(math.max(last < 0 and size + last or last, 0), size - 1)
  if in_bits then
    return first, last
  end
  return first <= last and first * 8 or length * 8, last * 8 + 7
end

-- Reads growing blocks, so that a search that ends early reads little.
local function find_bit(db, value, bit, first, last)
  local offset, past, size = first >> 3, last // 8 + 1, 512
  while offset < past do
    local block, start = strings.read(db, value, offset, math.min(size, past - offset)), offset * 8
    local at = bits.find(block, bit, first > start and first - start or 0, math.min(last - start, #block * 8 - 1))
    if at then
      return start + at
    end
    offset, size = offset + #block, math.min(4 * size, strings.MAX_BLOCK)
  end
end

-- As Redis 7.4 does. Before keys format 5, a logged script looks at the key first.
local function checks_arguments_first(db)
  return db.bit_arguments_first or not db.writing
end

-- Raises WRONGTYPE.
local function is_string(db, key)
  local value = strings.find(db, key, true)
  return strings.length(value) and value ~= nil
end

command.command("BITCOUNT", {
  arity = -2, flags = { "readonly" }, keys = KEY, access = "RO access", group = "bitmap", since = "2.6.0",
  cost = costs.measured, syntax = "key [start end [BYTE|BIT]]", complexity = complexity.STRING_RANGE,
  summary = "Counts the 1 bits of a string, or of a range of it",
  run = function(ctx, key, from, to, unit, ...)
    local is_strict = checks_arguments_first(ctx.db)
    if not is_strict and not is_string(ctx.db, key) then
      return 0
    elseif from and not to or ... then
      return errors.SYNTAX
    end
    local first, last = from and integer(from) or 0, to and integer(to) or -1
    local is_empty = first < 0 and last < 0 and first > last
    local in_bits = (is_strict or not is_empty) and unit and counts_bits(unit)
    local value = strings.find(ctx.db, key, true)
    local length = strings.length(value)
    return value and not is_empty and strings.count_bits(ctx.db, value, range(length, first, last, in_bits)) or 0
  end,
})

command.command("BITPOS", {
  arity = -3, flags = { "readonly" }, keys = KEY, access = "RO access", group = "bitmap", since = "2.8.7",
  cost = costs.measured, syntax = "key bit [start [end [BYTE|BIT]]]", complexity = complexity.STRING_RANGE,
  summary = "Returns the position of the first 0 or 1 in a string, or in a range of it",
  run = function(ctx, key, which, from, to, unit, ...)
    local bit = integer(which)
    if bit ~= 0 and bit ~= 1 then
      return NOT_A_BIT
    end
    if not checks_arguments_first(ctx.db) and not is_string(ctx.db, key) then
      return -bit
    elseif ... then
      return errors.SYNTAX
    end
    local first = from and integer(from) or 0
    local in_bits = unit and counts_bits(unit) -- before the end: this order shows in what is refused
    local last = to and integer(to) or -1
    local value = strings.find(ctx.db, key, true)
    local length = strings.length(value)
    local first_bit, last_bit = range(length, first, last, in_bits)
    if value == nil then
      return -bit
    elseif first_bit > last_bit then
      return -1
    end
    -- without an end, zeros follow the string
    return find_bit(ctx.db, value, bit, first_bit, last_bit) or bit == 0 and not to and length * 8 or -1
  end,
})

local OPERATIONS = { AND = "and", OR = "or", XOR = "xor", NOT = "not" }

command.command("BITOP", {
  arity = -4, variadic = true, flags = WRITE, keys = { 2, -1, 1 }, access = { "OW update", "RO access" },
  group = "bitmap", since = "2.6.0",
  listed = false, cost = costs.copied, syntax = "operation destkey key...", complexity = complexity.STRINGS,
  summary = "Stores the AND, OR, XOR or NOT of strings",
  run = function(ctx, args)
    local db, operation = ctx.db, OPERATIONS[args[1]:upper()]
    if not operation then
      return errors.SYNTAX
    elseif operation == "not" and #args ~= 3 then
      return NOT_TAKES_ONE
    end
    local result = strings.combine(db, operation == "not" and "or" or operation, args, 3)
    if operation == "not" then
      result = bits.invert(result)
    end
    if result ~= "" then
      db:set(args[2], result)
      ctx:notify("$", "set", args[2])
    elseif db:delete(args[2]) then
      ctx:notify("g", "del", args[2])
    end
    return #result
  end,
})

return M
