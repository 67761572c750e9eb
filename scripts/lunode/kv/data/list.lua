-- The elements of a large list, over its collection: at either end, by position, in a range. No commands.
--
-- Elements have numbers that count up from `c.more`, the first one's, and lie in chunks (store:chunks). Those of some
-- older lists have a row each: their numbers are near 2^62, and kv.data.list_rows does what differs. After changes the
-- caller says `db.collections:changed(c)`.
local buggify = require "lunode.buggify"
local keys = require "lunode.kv.keys"
local list_rows = require "lunode.kv.data.list_rows"

local M = {}

local TOUCHED_BYTES = 128 -- that are copied in the time that one element takes

local LIST = keys.LIST

-- The first number of a new list says how its elements lie: each in a row, or many in one, or some, as they are long.
local ROWS, WIDE, NARROW = 1 << 62, 1 << 61, 1 << 60
local FIRST_OF_ROWS = 3 << 60
local SHORT = 64 -- bytes of elements of which many lie in a row

local MANY = buggify.value("kv pops as a view", 1000, 2) -- elements that are rather a reply than a list

local MISSING = "the store lacks an element of a list"

---`more` of a new list.
---@param db lunode.kv.db
---@param length? integer  of its elements, on average; nil: nobody knows
---@return integer
function M.first(db, length)
  if not db.packs then
    return ROWS
  end
  return (length or 0) <= SHORT and WIDE or NARROW
end

local function has_rows(c)
  return c.more >= FIRST_OF_ROWS
end

-- What has the elements; where its methods are alike, nobody else needs to know how they lie.
local function elements_of(db, c)
  return has_rows(c) and db.elements or db.chunks
end

---The list at `key`, also an empty one that comes to be once something is in it. Raises WRONGTYPE.
---@param db lunode.kv.db
---@param key string
---@param length? integer  as of `first`
---@return lunode.kv.collection
function M.create(db, key, length)
  return db.collections:create(key, LIST, M.first(db, length))
end

---Whether there is a list at `key`, for a command that writes. Raises WRONGTYPE.
---@param db lunode.kv.db
---@param key string
---@return boolean
function M.exists(db, key)
  local count = db.lists:count(db.now, key)
  if count == nil then
    return db.collections:open(key, LIST) ~= nil
  end
  return count ~= false
end

---An empty list in place of whatever the key holds.
---@param db lunode.kv.db
---@param key string
---@param length? integer  as of `first`
---@return lunode.kv.collection
function M.replace(db, key, length)
  return db.collections:replace(key, LIST, M.first(db, length))
end

---The element there. REQUIRES: there is one.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param position integer  from 0
---@return string
function M.get(db, c, position)
  return elements_of(db, c):get(c.prefix, c.more + position) or error(MISSING, 0)
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param position integer
---@param value string
function M.set(db, c, position, value)
  elements_of(db, c):put(c.prefix, c.more + position, value)
end

---The elements of a range, both ends included.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param first integer
---@param last integer
---@param reverse? boolean  from the last one to the first
---@return string[]
function M.range(db, c, first, last, reverse)
  if has_rows(c) then
    return list_rows.range(db, c, first, last, reverse) or error(MISSING, 0)
  end
  return db.chunks:range(c.prefix, c.more + (reverse and last or first), last - first + 1, reverse) or error(MISSING, 0)
end

---The same as a reply: for LRANGE.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param first integer
---@param last integer
---@param reverse? boolean
---@return any
function M.reply(db, c, first, last, reverse)
  if has_rows(c) then
    return list_rows.reply(db, c, first, last, reverse or false) or error(MISSING, 0)
  end
  return db.chunks:reply(c.prefix, c.more + (reverse and last or first), last - first + 1, reverse) or error(MISSING, 0)
end

-- Counts elements that were compared or moved, for kv.commands.script_costs. A list that could be small counts nothing,
-- so that the sum does not depend on its form.
local function touch(db, c, count)
  db.touched = db.touched + (c.count > keys.MOST_PACKED and count * TOUCHED_BYTES or 0)
end

---Where a value is, from the first element on or from the last one.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param value string
---@param limit integer     so many positions at most; 0: all
---@param reverse? boolean
---@param most? integer     so many elements are looked at (default: all)
---@return integer[] positions  in the order in which they were met
function M.find(db, c, value, limit, reverse, most)
  local first, count = c.more, c.count
  local from = reverse and first + count - 1 or first
  local found = elements_of(db, c):find(c.prefix, from, math.min(most or count, count), value, limit, reverse)
    or error(MISSING, 0)
  for i = 1, #found do
    found[i] = found[i] - first
  end
  local last = limit > 0 and found[limit]
  touch(db, c, last and (reverse and count - last or last + 1) or math.min(most or count, count))
  return found
end

-- ---- at the ends

---Adds an element at an end.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param at_left boolean
---@param value any  a string or a view
function M.push(db, c, at_left, value)
  local more, count = c.more, c.count
  local number = at_left and more - 1 or more + count
  if more < FIRST_OF_ROWS then
    db.push_chunk(db.chunks, c.prefix, number, at_left, value)
  else
    db.add_element(db.elements, c.prefix, number, value)
  end
  c.more, c.count = at_left and number or more, count + 1
end

---Adds elements at an end, one after the other.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param at_left boolean
---@param all string[]
---@param skip integer  so many strings at the start of the list are none
function M.push_all(db, c, at_left, all, skip)
  if has_rows(c) then
    for i = skip + 1, #all do
      M.push(db, c, at_left, all[i])
    end
    return
  end
  local added = #all - skip
  db.chunks:push(c.prefix, at_left and c.more - 1 or c.more + c.count, at_left, all, skip)
  c.more, c.count = at_left and c.more - added or c.more, c.count + added
end

---Takes the element at an end. REQUIRES: there is one.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param at_left boolean
---@param view? boolean  it is for a reply alone: it may be a view (see resp.names)
---@return any
function M.take(db, c, at_left, view)
  local more, count, value = c.more, c.count
  local number = at_left and more or more + count - 1
  if more < FIRST_OF_ROWS then
    value = db.take_chunked(db.chunks, c.prefix, number, view)
  else
    value = db.take_element(db.elements, c.prefix, number, view)
  end
  c.more, c.count = at_left and more + 1 or more, count - 1
  return value or error(MISSING, 0)
end

---Deletes elements at both ends.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param left integer   how many
---@param right integer
function M.trim(db, c, left, right)
  if has_rows(c) then
    return list_rows.trim(db, c, left, right)
  end
  db.chunks:delete(c.prefix, c.more, left)
  db.chunks:delete(c.prefix, c.more + c.count - right, right)
  c.more, c.count = c.more + left, c.count - left - right
end

---Takes several elements off an end, at most all.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param from_left boolean
---@param count integer
---@return any reply  in the order in which they are taken
function M.pop(db, c, from_left, count)
  count = math.min(count, c.count)
  local first = from_left and 0 or c.count - count
  local read = count > MANY and M.reply or M.range
  local list = read(db, c, first, first + count - 1, not from_left)
  M.trim(db, c, from_left and count or 0, from_left and 0 or count)
  return list
end

-- ---- in between

---Inserts an element in front of the one at `position`; behind all where that is the count.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param position integer
---@param value string
function M.insert(db, c, position, value)
  touch(db, c, math.min(position, c.count - position))
  if has_rows(c) then
    return list_rows.insert(db, c, position, value)
  end
  c.more = db.chunks:insert(c.prefix, c.more, c.count, position, value) or error(MISSING, 0)
  c.count = c.count + 1
end

---Deletes the elements at some positions.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param positions integer[]  in order
function M.remove(db, c, positions)
  touch(db, c, math.min(positions[#positions], c.count - positions[1]))
  if has_rows(c) then
    return list_rows.remove(db, c, positions)
  end
  c.more = db.chunks:remove(c.prefix, c.more, c.count, positions) or error(MISSING, 0)
  c.count = c.count - #positions
end

-- ---- as one string

---All elements, each with its length in front.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param most integer  bytes of it
---@param head string   what it begins with
---@return string?  nil: it would be longer
function M.pack(db, c, most, head)
  if has_rows(c) then
    return db.store:pack(c.prefix, keys.past(c.prefix), "values", #c.prefix, most, head)
  end
  return db.chunks:pack(c.prefix, c.more, c.count, most, head)
end

---Puts what `pack` has made into an empty list.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param content string
---@param first integer
---@return integer? count  of its elements; nil: that is no such value
function M.unpack(db, c, content, first)
  return elements_of(db, c):unpack(c.prefix, c.more, content, first)
end

return M
