-- What hashes, sets and sorted sets share: members in the order of their hashes, walked by cursors and chosen at
-- random. A member is a name alone, or followed by its value (`what`: "keys" or "both").
local buggify = require "lunode.buggify"
local builder = require("lunode.dispatching").builder
local cursors = require "lunode.kv.data.cursor"
local deadlines = require "lunode.kv.data.field_deadlines"
local errors = require "lunode.kv.errors"
local glob = require "lunode.glob"
local grammar = require "lunode.kv.grammar"
local keys = require "lunode.kv.keys"
local packed = require "lunode.kv.data.packed"
local remembered = require "lunode.kv.data.member_cache"
local resp = require "lunode.resp"
local score = require "lunode.score"

local M = {}

local HASH_BYTES = 4
local LAST_HASH = 0xFFFFFFFF

-- A collection as small as this is scanned in one piece, whatever COUNT says, as Redis does.
local SMALL = 128

-- One as small as this is counted through for a random member; else the member is one of so many behind a random hash.
local NEIGHBOURS = 16

-- To pick one takes as long as to read so many. What SPOP chooses follows from the first number, in every replay and on
-- every replica.
local LOGGED_PICK, PICK = 4, 32

-- So many picks of a set are worth remembering what they have met, for as long as they last.
local MANY_PICKS = buggify.value("kv picks worth caching", 1000, 2)

-- A set as small as this is read from what is remembered of it.
local FEW = buggify.value("kv set read from cache", 1024, 4)

local OUT_OF_RANGE = resp.error("ERR value is out of range")
local NO_NEGATIVE = resp.error("ERR value is out of range, value must between -9223372036854775807 and "
  .. "9223372036854775807")
local TOO_MANY = resp.error("ERR value is out of range: a reply has at most 67108864 elements")
local MOST = 1 << 26

---All members, in the order of their hashes.
---@param db lunode.kv.db
---@param prefix string
---@param what "keys"|"values"|"both"
---@return string[]
function M.all(db, prefix, what)
  return db.store:collect(prefix, keys.past(prefix), what, nil, #prefix + HASH_BYTES)
end

---The same as a reply.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param what "keys"|"values"|"both"
---@param kind "array"|"map"|"set"
---@return any
function M.reply(db, c, what, kind)
  local prefix = c.prefix
  return db.store:reply(prefix, keys.past(prefix), what, kind, c.count, #prefix + HASH_BYTES)
end

local function find_large(db, c, name)
  if c.type == keys.HASH then
    return not deadlines.has_expired(db, c, name) and db.members:get(c.prefix, name)
  elseif c.type == keys.ZSET then
    local bytes = db.members:get(c.prefix .. "m", name)
    return bytes and score.decode(bytes)
  end
  return db.members:has(c.prefix, name)
end

---Looks up members: a field's value, a score, or true. Raises WRONGTYPE.
---@param ctx lunode.kv.ctx
---@param args string[]  the key, then names
---@param type integer
---@param absent any  stands for a member that does not exist
---@param convert? fun(found: any, ctx: lunode.kv.ctx): any
---@return any reply
function M.find(ctx, args, type, absent, convert)
  local db, key = ctx.db, args[1]
  local small, get = db.packed[type], db.get_packed
  local is_small, found = get(small, db.now, key, args[2] or "")
  local c = not is_small and db.collections:read(key, type)
  db.hits = db.hits + (is_small and 1 or 0)
  builder.begin()
  for i = 2, #args do
    if not is_small then
      found = c and find_large(db, c, args[i])
    elseif i > 2 then
      is_small, found = get(small, db.now, key, args[i])
    end
    builder.add(found and (convert and convert(found, ctx) or found) or absent)
  end
  return builder.close()
end

-- ---- cursors

-- The rows from `hash` on, about `count` of them, all those with the same hash included; names still begin with it. And
-- the hash to go on from, 0 at the end.
local function page(db, prefix, hash, count, width, what)
  local from, past = keys.member_seek(prefix, hash), keys.past(prefix)
  while true do
    local list = db.store:collect(from, past, what, count + 1, #prefix)
    local last = #list - width + 1
    if #list <= count * width then
      return list, 0
    end
    local next_hash = list[last]:sub(1, HASH_BYTES)
    while last > 0 and list[last]:sub(1, HASH_BYTES) == next_hash do
      for i = last, last + width - 1 do
        list[i] = nil
      end
      last = last - width
    end
    if last > 0 then
      return list, (string.unpack(">I4", next_hash))
    end
    count = count * 2 -- more than that many share a hash
  end
end

---The reply of HSCAN, SSCAN or ZSCAN.
---@param ctx lunode.kv.ctx
---@param args string[]  key, cursor, options
---@param type integer
---@param part string    what follows the collection's prefix
---@param value? fun(stored: any): string  what the reply has beside a name (default: nothing)
---@return table
function M.scan(ctx, args, type, part, value)
  local cursor, db = cursors.parse(args[2]), ctx.db
  local rows, width, next_hash = packed.entries(db, args[1], type, value ~= nil), value and 2 or 1, 0
  local c = not rows and db.collections:read(args[1], type)
  if c == nil then
    return { "0", {} }
  end
  local own_option = type == keys.HASH and ctx:has_change "options_of_7_4" and "NOVALUES"
  local count, pattern, no_values = cursors.options(args, 3, own_option)
  if not (c or pattern or no_values or type == keys.ZSET) then
    return { "0", rows }
  elseif c and c.count <= SMALL then
    cursor, count = 0, SMALL
  end
  if c and cursor > LAST_HASH then
    return { "0", {} }
  elseif c then
    count, width = math.min(count, 1 << 32), no_values and 1 or width
    rows, next_hash = page(db, c.prefix .. part, cursor, count, width, width == 2 and "both" or "keys")
  end
  local add, may_expire = builder.add, c and type == keys.HASH and c.more ~= 0
  builder.begin()
  for i = 1, #rows, width do
    local name = c and rows[i]:sub(HASH_BYTES + 1) or rows[i]
    if not (may_expire and deadlines.has_expired(db, c, name)) and (not pattern or glob.match(pattern, name)) then
      if value and not no_values then
        add(name, value(rows[i + 1]))
      else
        add(name)
      end
    end
  end
  return { tostring(next_hash), builder.close() }
end

-- ---- chance

-- One member at random. Of a large collection that is not quite uniform: one that stands behind a wide gap of hashes is
-- met a little more often.
local function pick(ctx, prefix, count, what)
  local store, past, skip = ctx.db.store, keys.past(prefix), #prefix + HASH_BYTES
  if count <= NEIGHBOURS then
    return store:collect(prefix, past, what, 1, skip, false, ctx:random(0, count - 1))
  end
  local from = keys.member_seek(prefix, ctx:random(0, LAST_HASH))
  local offset = ctx:random(0, NEIGHBOURS - 1)
  local found = store:collect(from, past, what, 1, skip, false, offset)
  if #found == 0 then -- round, from the end to the beginning
    found = store:collect(prefix, past, what, 1, skip, false, offset)
  end
  return found
end

-- The same one, of a set that is remembered. Another replica may not remember it. `view`: perhaps it is one.
local function pick_remembered(ctx, c, rest, view)
  local db, count = ctx.db, c.count
  if count <= NEIGHBOURS then
    return remembered.find(db, c, rest, 0, ctx:random(0, count - 1), view)
  end
  local hash = ctx:random(0, LAST_HASH)
  local offset = ctx:random(0, NEIGHBOURS - 1)
  return remembered.find(db, c, rest, hash, offset, view) or remembered.find(db, c, rest, 0, offset, view)
end

-- As `pick`; `set`: the collection, if it is one.
local function pick_any(ctx, prefix, count, what, set)
  local rest = set and remembered.of(ctx.db, set)
  if rest then
    return { (pick_remembered(ctx, set, rest)) }
  end
  return pick(ctx, prefix, count, what)
end

---One member at random.
---@param ctx lunode.kv.ctx
---@param prefix string
---@param count integer  how many there are
---@param what "keys"|"both"
---@param set? lunode.kv.collection  the collection, where it is a set
---@return string name, string? value
function M.pick(ctx, prefix, count, what, set)
  return table.unpack(pick_any(ctx, prefix, count, what, set))
end

---Takes a member at random out of a set: the one that `pick` would choose. Its count is the caller's to change.
---@param ctx lunode.kv.ctx
---@param c lunode.kv.collection
---@return any member  a string or a view
function M.take(ctx, c)
  local db = ctx.db
  local rest = remembered.of(db, c)
  local member = rest and pick_remembered(ctx, c, rest, true) or pick(ctx, c.prefix, c.count, "keys")[1]
  local _, hash = db.members:delete(c.prefix, member, true)
  if rest then
    rest:remove(hash, member)
  end
  return member
end

---Takes a member at random out of a small set: the one that `take` would choose of a large one.
---@param ctx lunode.kv.ctx
---@param key string
---@return string? member  nil: there is no such small set
---@return integer? left
function M.take_small(ctx, key)
  local db = ctx.db
  local sets, now = db.sets, db.now
  local count, hash = sets:count(now, key), 0
  if not count then
    return nil
  end
  if count > NEIGHBOURS then
    count, hash = NEIGHBOURS, ctx:random(0, LAST_HASH)
  end
  local offset = ctx:random(0, count - 1)
  local member = sets:pick(now, key, hash, offset) or sets:pick(now, key, 0, offset)
  local removed, left = sets:remove(now, key, member)
  if removed then
    return member, left
  end
end

-- ---- several

-- Cuts a list down to different members at random.
local function sample_from(ctx, list, wanted, width)
  local count = #list // width
  wanted = math.min(wanted, count)
  for i = 1, wanted do -- Fisher and Yates; the rest of the order does not matter
    local a, b = i * width, ctx:random(i, count) * width
    list[a], list[b] = list[b], list[a]
    if width == 2 then
      list[a - 1], list[b - 1] = list[b - 1], list[a - 1]
    end
  end
  for i = #list, wanted * width + 1, -1 do
    list[i] = nil
  end
  return list
end

-- All members.
local function all(db, prefix, count, what, set)
  local rest = set and count <= FEW and remembered.of(db, set)
  return rest and remembered.all(db, set, rest) or M.all(db, prefix, what)
end

---Different members, at random, in a random order.
---@param ctx lunode.kv.ctx
---@param prefix string
---@param count integer   how many there are
---@param wanted integer  how many of them: at most all
---@param what "keys"|"both"
---@param set? lunode.kv.collection  the collection, where it is a set
---@return string[]
function M.sample(ctx, prefix, count, wanted, what, set)
  local width = what == "both" and 2 or 1
  if wanted >= count or wanted * (ctx.db.writing and LOGGED_PICK or PICK) > count or count <= NEIGHBOURS then
    return sample_from(ctx, all(ctx.db, prefix, count, what, set), wanted, width)
  end
  local list, seen, met = {}, {}, 0
  local rest = set and wanted >= MANY_PICKS and remembered.briefly(ctx.db, set)
  while met < wanted do
    local found = rest and { (pick_remembered(ctx, set, rest)) } or pick_any(ctx, prefix, count, what, set)
    if not seen[found[1]] then
      seen[found[1]], met = true, met + 1
      table.move(found, 1, width, #list + 1, list)
    end
  end
  return list
end

---As `draw`, from a list.
---@param ctx lunode.kv.ctx
---@param found string[]
---@param wanted integer
---@param width integer  items of the list for each member
---@return string[]
function M.draw_from(ctx, found, wanted, width)
  if wanted > MOST then
    error(TOO_MANY, 0)
  end
  local list = {}
  for i = 0, wanted - 1 do
    local at = ctx:random(0, #found // width - 1) * width
    table.move(found, at + 1, at + width, i * width + 1, list)
  end
  return list
end

---Members at random, the same ones again and again perhaps.
---@param ctx lunode.kv.ctx
---@param prefix string
---@param count integer   how many there are
---@param wanted integer  how many picks
---@param what "keys"|"both"
---@param set? lunode.kv.collection
---@return string[]
function M.draw(ctx, prefix, count, wanted, what, set)
  local list, width = {}, what == "both" and 2 or 1
  if wanted > MOST then
    error(TOO_MANY, 0)
  elseif wanted * PICK > count then
    return M.draw_from(ctx, all(ctx.db, prefix, count, what, set), wanted, width)
  end
  for i = 0, wanted - 1 do
    table.move(pick_any(ctx, prefix, count, what, set), 1, width, i * width + 1, list)
  end
  return list
end

---The type of the count of SRANDMEMBER, HRANDFIELD and ZRANDMEMBER. If it is negative, a member may come again.
M.COUNT = grammar.range(-math.maxinteger, nil, NO_NEGATIVE, errors.NOT_INTEGER)

---As `sample`, or with a negative number as `draw`.
---@param ctx lunode.kv.ctx
---@param prefix string
---@param count integer
---@param wanted integer
---@param what "keys"|"both"
---@param set? lunode.kv.collection
---@return string[]
function M.random(ctx, prefix, count, wanted, what, set)
  if wanted < 0 then
    return M.draw(ctx, prefix, count, -wanted, what, set)
  end
  return M.sample(ctx, prefix, count, wanted, what, set)
end

---As `random`, of a small collection. Scores are numbers.
---@param ctx lunode.kv.ctx
---@param key string
---@param type integer
---@param wanted integer?  nil: one name, without a list
---@param values boolean
---@return any list  nil: the caller has to open the key
function M.random_small(ctx, key, type, wanted, values)
  local db, width = ctx.db, values and 2 or 1
  if not wanted then
    local count = db.packed[type]:count(db.now, key)
    db.hits = db.hits + (count and 1 or 0)
    return count and select(2, db.packed[type]:at(db.now, key, ctx:random(0, count - 1)))
  elseif values and math.abs(wanted) > math.maxinteger // 2 then
    error(OUT_OF_RANGE, 0)
  end
  local entries = packed.entries(db, key, type, values)
  return entries and (wanted < 0 and M.draw_from or sample_from)(ctx, entries, math.abs(wanted), width)
end

return M
