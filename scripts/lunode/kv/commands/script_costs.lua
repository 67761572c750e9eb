-- What commands cost a script, in steps, beyond what each of them does: those that go through all of a value, however
-- short their reply is. Without it, a loop around one of them would stop its node for days.
--
-- It follows from what is in the keys, and so is the same on each member.
local getkeys = require "lunode.kv.path.getkeys"
local keys = require "lunode.kv.keys"

local M = {}

-- Steps of about 3 ns.
local BYTES_A_STEP = 4
local AN_ELEMENT = 60
local OF_SOME = { copy = 200, sort = 300, sort_ro = 300 }

local MOST = 30000000 -- so that a single command may go through anything

local function size_of(db, key, an_element)
  local _, value = db:find(key)
  if not value then
    return 0
  elseif keys.type(value) == keys.STRING then
    return (keys.is_chunked_string(value) and keys.string_length(value) or #value) // BYTES_A_STEP
  end
  return keys.count(value) * an_element
end

-- All that is in its keys.
local function keyed(db, entry, args)
  local steps, an_element = 0, OF_SOME[entry.name] or AN_ELEMENT
  for _, key in ipairs(getkeys.find(entry, args) or {}) do
    steps = steps + size_of(db, args[key.at], an_element)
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

for name in ([[
  append bitcount bitfield bitfield_ro bitop bitpos copy dump getbit getrange lcs linsert lpos lrem object|encoding
  pfadd pfcount pfmerge
  sdiff sdiffstore setbit setrange sinter sintercard sinterstore sort sort_ro strlen substr sunion sunionstore
  zdiff zdiffstore zinter zintercard zinterstore zrangestore zunion zunionstore
]]):gmatch "%S+" do
  costs[name] = keyed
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
