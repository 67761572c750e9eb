-- What commands cost a script, in steps, beyond what each of them does: those that go through all of a value, however
-- short their reply is. Without it, a loop around one of them would stop its node for days.
--
-- It follows from what is in the keys, and so is the same on each member. Before keys format 4 a command is charged for
-- the whole size of its keys; from then on, for the part that it goes through.
local getkeys = require "lunode.kv.getkeys"
local keys = require "lunode.kv.keys"
local strings = require "lunode.kv.data.strings"

local M = {}

-- Steps of about 3 ns.
local BYTES_A_STEP = 4
local COPIED_A_STEP = 32 -- bytes that are only copied or compared
local AN_ELEMENT = 60
local OF_SOME = { copy = 200, sort = 300, sort_ro = 300 }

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

-- All that is in its keys.
local function keyed(db, entry, args)
  local steps, an_element = 0, OF_SOME[entry.name] or AN_ELEMENT
  for _, key in ipairs(getkeys.find(entry, args) or {}) do
    steps = steps + size_of(db, args[key.at], an_element, BYTES_A_STEP)
  end
  return math.min(steps, MOST)
end

-- As many elements as it is to look at.
local function scan(_, _, args)
  for i = 1, #args - 1 do
    local count = args[i]:upper() == "COUNT" and math.tointeger(tonumber(args[i + 1]))
    if count and count > 0 then
      return math.min(count, MOST // AN_ELEMENT) * AN_ELEMENT
    end
  end
  return 0
end

-- Nothing before it has run: then `walked` tells.
local function walk()
  return 0
end

local costs = { keys = walk, randomkey = walk, scan = walk, hscan = scan, sscan = scan, zscan = scan }

-- The sizes of the keys that a command reads, in the order of its arguments.
local function source_sizes(db, entry, args, bytes_a_step)
  local sizes = {}
  for _, key in ipairs(getkeys.find(entry, args) or {}) do
    if key.access:find "^RO" or entry.name:find "^pf" then
      sizes[#sizes + 1] = size_of(db, args[key.at], OF_SOME[entry.name] or AN_ELEMENT, bytes_a_step)
    end
  end
  return sizes
end

local function sum_of_sources(bytes_a_step)
  return function(db, entry, args)
    local steps = 0
    for _, size in ipairs(source_sizes(db, entry, args, bytes_a_step)) do
      steps = steps + size
    end
    return steps
  end
end

-- The smallest set is walked, and the others are asked for its members.
local function intersection(db, entry, args)
  local sizes, least = source_sizes(db, entry, args, BYTES_A_STEP), math.maxinteger
  for _, size in ipairs(sizes) do
    least = math.min(least, size)
  end
  return least * #sizes
end

-- The first set is walked; each of the others is walked too, or asked, whichever is less.
local function difference(db, entry, args)
  local sizes, steps = source_sizes(db, entry, args, BYTES_A_STEP), 0
  for _, size in ipairs(sizes) do
    steps = steps + math.min(size, sizes[1])
  end
  return steps
end

-- The meta row is copied, which may hold a whole string. What else it touches, `after` tells.
local function measured(db, entry, args)
  local _, value, size = db:find_prefix(args[entry.name == "object|encoding" and 2 or 1] or "")
  return value and keys.type(value) == keys.STRING and (size or #value) // COPIED_A_STEP or 0
end

for names, cost in pairs { -- in any order
  ["append bitcount bitfield bitfield_ro bitpos getbit getrange setbit setrange strlen substr"] = measured,
  ["delex delifeq linsert lpos lrem object|encoding pfadd zrangestore"] = measured,
  ["bitop copy"] = sum_of_sources(COPIED_A_STEP),
  ["dump lcs pfcount pfmerge sort sort_ro sunion sunionstore zunion zunionstore"] = sum_of_sources(BYTES_A_STEP),
  ["sinter sintercard sinterstore zinter zintercard zinterstore"] = intersection,
  ["sdiff sdiffstore zdiff zdiffstore"] = difference,
} do
  for name in names:gmatch "%S+" do
    costs[name] = function(db, entry, args)
      return db.format_4 and math.min(cost(db, entry, args), MOST) or keyed(db, entry, args)
    end
  end
end

---What a command that has a cost is charged after it has run.
---@param db lunode.kv.db
---@param entry lunode.kv.entry
---@param touched integer  db.touched before it
---@param reply any
---@return integer steps
function M.after(db, entry, touched, reply)
  if not db.format_4 then
    return 0
  end
  local stored = entry.name == "zrangestore" and math.type(reply) and reply or 0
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

---How to tell what a command costs; nil: no more than others.
---@param name string
---@return (fun(db: lunode.kv.db, entry: lunode.kv.entry, args: string[]): integer)?
function M.of(name)
  return costs[name]
end

return M
