-- What commands cost a script, in steps, beyond what each of them does: those that go through all of a value, however
-- short their reply is. Without it, a loop around one of them would stop its node for days.
--
-- It follows from what is in the keys, and so is the same on each member. Before keys format 4 a command is charged for
-- the whole size of its keys; from then on, for the part that it goes through.
--
-- A definition names one of the functions here as its `cost`.
local getkeys = require "lunode.kv.getkeys"
local keys = require "lunode.kv.keys"
local strings = require "lunode.kv.data.strings"

local M = {}

-- Steps of about 3 ns.
local BYTES_A_STEP = 4
local COPIED_A_STEP = 32 -- bytes that are only copied or compared
local AN_ELEMENT = 60

local MOST = 30000000 -- so that a single command may go through anything

local function size_of(db, key, an_element, bytes_a_step)
  local _, value = db:find(key)
  if not value then
    return 0
  elseif keys.type(value) == keys.STRING then
    return (keys.is_chunked_string(value) and keys.string_length(value) or #value) // bytes_a_step
  end
  return keys.count(value) * an_element
end

-- The sizes of a command's keys whose access flags match a pattern, in the order of its arguments.
local function sizes_of(db, entry, args, access, an_element, bytes_a_step)
  local sizes, sum = {}, 0
  for _, key in ipairs(getkeys.find(entry, args) or {}) do
    if key.access:find(access) then
      sizes[#sizes + 1] = size_of(db, args[key.at], an_element, bytes_a_step)
      sum = sum + sizes[#sizes]
    end
  end
  return sum, sizes
end

-- A cost that is `steps` from keys format 4 on, and the size of all keys before it.
local function by_format(steps, an_element)
  return function(db, entry, args)
    return math.min(db.measured_costs and steps(db, entry, args)
      or sizes_of(db, entry, args, "", an_element or AN_ELEMENT, BYTES_A_STEP), MOST)
  end
end

-- As many elements as it is to look at.
function M.scan(_, _, args)
  for i = 1, #args - 1 do
    local count = args[i]:upper() == "COUNT" and math.tointeger(tonumber(args[i + 1]))
    if count and count > 0 then
      return math.min(count, MOST // AN_ELEMENT) * AN_ELEMENT
    end
  end
  return 0
end

-- Nothing before it has run: then `walked` tells.
function M.walk()
  return 0
end

local function sum_of(access, an_element, bytes_a_step)
  return by_format(function(db, entry, args)
    return (sizes_of(db, entry, args, access, an_element, bytes_a_step))
  end, an_element)
end

-- The command goes through all keys that it only reads; or, with `all_keys`, through those that it writes too.
M.sources = sum_of("^RO", AN_ELEMENT, BYTES_A_STEP)
M.union = M.sources
M.sorted = sum_of("^RO", 300, BYTES_A_STEP)
M.copied = sum_of("^RO", AN_ELEMENT, COPIED_A_STEP)
M.cloned = sum_of("^RO", 200, COPIED_A_STEP)
M.all_keys = sum_of("", AN_ELEMENT, BYTES_A_STEP)

-- The smallest set is walked, and the others are asked for its members.
M.intersection = by_format(function(db, entry, args)
  local least, sizes = sizes_of(db, entry, args, "^RO", AN_ELEMENT, BYTES_A_STEP)
  for _, size in ipairs(sizes) do
    least = math.min(least, size)
  end
  return least * #sizes
end)

-- The first set is walked; each of the others is walked too, or asked, whichever is less.
M.difference = by_format(function(db, entry, args)
  local steps, _, sizes = 0, sizes_of(db, entry, args, "^RO", AN_ELEMENT, BYTES_A_STEP)
  for _, size in ipairs(sizes) do
    steps = steps + math.min(size, sizes[1])
  end
  return steps
end)

-- The meta row of the first key is copied, which may hold a whole string. What else it touches, `after` tells.
local function meta_row(db, entry, args)
  local _, value, size = db:find_prefix(args[entry.options.keys[1]] or "")
  return value and keys.type(value) == keys.STRING and (size or #value) // COPIED_A_STEP or 0
end

M.measured = by_format(meta_row)
M.measured_and_stored = by_format(meta_row) -- `after` adds the elements that the reply counts

---What a command that has a cost is charged after it has run.
---@param db lunode.kv.db
---@param entry lunode.kv.entry
---@param touched integer  db.touched before it
---@param reply any
---@return integer steps
function M.after(db, entry, touched, reply)
  if not db.measured_costs then
    return 0
  end
  local stored = entry.cost == M.measured_and_stored and math.type(reply) and reply or 0
  return math.min((db.touched - touched) // COPIED_A_STEP + stored * AN_ELEMENT, MOST)
end

---Runs GETBIT or SETBIT if strings.bit can. Finding the cost beforehand would take longer than the command.
---@param db lunode.kv.db
---@return integer? reply, integer steps  those of its cost and of `after`
function M.bit(db, key, offset, bit)
  local touched = db.touched
  local old, size = strings.bit(db, key, offset, bit)
  return old, size and size // COPIED_A_STEP + (db.touched - touched) // COPIED_A_STEP or 0
end

---What it costs that a command has gone from key to key.
---@param bytes integer  how much db.walked has grown
---@return integer steps
function M.walked(bytes)
  return math.min(bytes // BYTES_A_STEP, MOST)
end

return M
