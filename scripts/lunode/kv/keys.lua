-- How keys lie in the store: the grammar of its rows, written and read. No access to the store itself.
--
-- A user's keys. Slots are below 16384, so these rows come first in the store, below 0x40:
--
--   row    = slot:u16be kind:u8 hash:u32be key     made by slot.row; hash = XXH32(key, 0)
--   kind   = 'm'                                   the key's meta row; it holds a string of up to 32 KiB
--   value  = head [expiry] payload                 of a meta row
--   head   = u8                                    low 4 bits: type (0 string, 1 list, 2 set, 3 zset, 4 hash, 5 stream)
--                                                  0x10: expiry present
--                                                  0x40: a small collection; the payload has all of it, as
--                                                  core/types/packed.h says: 128 elements and 8 KiB at most
--                                                  0x20: a large collection or a chunked string, with this payload:
--                                                  0x80 with 0x20: a hash with field deadlines (format 4)
--                                                  0x80 with 0x40: a small one (format 8), see below
--   expiry = u64be                                 milliseconds since the Unix epoch
--   payload = home:u16be version:u64be count:u64be more:u64be
--
-- The elements of a large collection, in their slot:
--
--   element = home:u16be 'e' version:u64be …       prefix below; no key in it, as versions are unique in a node:
--                                                  a deleted collection's elements are never met again
--     string: prefix index:u32be → bytes           format 4: the 8 KiB from index × 8 KiB on; bytes that no row has
--                                                  are zeros. count = how many rows there are; more = the length
--     hash  : prefix hash:u32be field → value      hash = XXH32(field, 0), so that HSCAN's cursor is a number, too
--     set   : prefix hash:u32be member → ""
--     list  : core/types/chunks.h has the rows     more = the first one's number, which begins near 2^61 or 2^60
--             prefix number:u64be → element        of one that began at 2^62: more = the first one's number
--     zset  : prefix 'm' hash:u32be member → score more = how many rows 'n' there are
--             prefix 's' score member → ""         in their order
--             prefix 'n' score member → span:u32be some members: how many there are from this one to the next row 'n'
--     stream: data/stream.lua and stream_groups.lua count: all rows; more = how many of them are no entries
--   score  = u64be                                 the double's bits, changed so that they are ordered as the numbers;
--                                                  no -0
--
-- The `more` of a large hash with field deadlines (format 4) is a time no later than its first deadline; that of other
-- hashes is 0. Field rows can begin with any bytes, so the deadlines have a prefix of their own:
--
--   home:u16be 'd' version:u64be 'f' hash:u32be field → deadline:u64be
--   home:u16be 'd' version:u64be 't' deadline:u64be field → ""
--
-- A small hash (format 8) has the same `more`, and a deadline or 0 for each field, in the order of the payload:
--
--   value = head [expiry] more:u64be payload deadline:u64be…
--
-- A collection's home is the slot of the key that it was made under. RENAME to a key of another slot leaves the
-- elements where they are, so that it takes no time; in a cluster of slots such a RENAME is refused anyway.
--
-- That is database 0 of a node. Each further database has a place, 1 to 15, and there its rows are, as if all of its
-- keys were in one slot. So one range holds a database:
--
--   row    = 0x80 place:u8 'm' hash:u32be key
--   home   = 0x80 place:u8                         of its collections, wherever their key goes within the database
--
-- Rows of a slot are neighbours, so a slot moves with one range scan. Within a slot and a kind they are ordered by
-- (hash, key): SCAN's cursor is the (slot, hash) to go on from, and needs no memory.
--
-- The node's own rows:
--
--   0xF0 expiry row → ""                           when to look whether `row` is to be deleted: not after its expiry
--   0xF0 expiry 0xFF version:u64be → (length:u32be row)…   the same of several
--   0xF0 more slot 'd' hash key → ""               when to look for expired fields in a hash (format 4)
--   0xE0 + place expiry …                          the same of a further database
--   0xFF "format"   → "11"                         the version of this grammar; "8" to "10": other command outcomes;
--                                                  "4" to "7": and no small hash has deadlines;
--                                                  "3": without what is marked "format 4";
--                                                  "2": and each element of a large list has a row, and `expiry` above
--                                                  is exact; "1": and there are no small collections
--   0xFF "count"    → keys:u64be expires:u64be     for DBSIZE and INFO
--   0xFF "count" place:u8                          the same of a further database
--   0xFF "databases" → place:u8 …                  where each database is, as SWAPDB leaves them; 0: in the slots.
--                                                  Without this row each is in the place of its number
--   0xFF "saved"    → milliseconds:u64be           of a copy, and what was restored from one: when it was made
--   0xFF "version"  → version:u64be                the last one that a collection was given; survives FLUSHALL
--   0xFF "once…", "script…", "function…"           see kv.commands.idempotent, script_rows and function_rows there
--   0xFF "watch/…", "member/…"                     see kv.cluster.watches, kv.cluster.members
--   0xFF "declared/…"                              see kv.custom.declarations (format 7)
--   0xFF "user/…"                                  see kv.acl
--   0xFF "slots", "groups", "joined"               of one of many groups: see groups.ownership and groups.place
--   0xFF "copy", "taken…", "leaving/…"               … whose slots move: see groups.transitions,
--   0xFF "at home", "strays"                         kv.groups.homes and kv.groups.strays
--   0xFF "locked/…", "unlocked"                    … and have transactions together: see
--   0xFF "decided/…", "fence/…"                      kv.groups.transactions.parts
--
-- A collection that outgrows its row becomes a large one, and keeps that form until it is deleted or made anew. Where
-- the format is an older one, a node writes "11" with its first entry; members of a cluster, once all of them read it.
--
-- While a copy is being made (node.backup), its format is "unfinished".
local collections = require "lunode.util.collections"
local marks = require "lunode.runtime.marks"
local slot = require "lunode.slot"

local byte, char, sub, pack, unpack = string.byte, string.char, string.sub, string.pack, string.unpack
local slot_row = slot.row

local M = {}

M.FORMAT = "11"
M.PACKED_FORMAT = "3" -- the first one with small collections and chunked lists
M.FORMATS = collections.set_of { "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11" } -- that are read
M.FORMAT_ROW, M.UNFINISHED, M.SAVED_ROW = marks.FORMAT_ROW, marks.UNFINISHED, marks.SAVED_ROW
M.saved, M.saved_value = marks.saved, marks.saved_value
M.GROUPS_ROW = "\xFFgroups"
M.COUNT_ROW = "\xFFcount"
M.VERSION_ROW = "\xFFversion"
M.VERSION_BITS = 44 -- of a collection's version: what each group counts; above them is the group's number

M.DATABASES = 16
M.DATABASES_ROW = "\xFFdatabases"
M.PLACES = char(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15) -- where they are at first

M.SLOTS = 16384
M.SLOTS_END = "\x40" -- just past the rows of the slots
M.EXPIRY_START = "\xF0"
M.SYSTEM_START = "\xFF"

M.META_KIND = "m"
M.META = byte(M.META_KIND)
M.ELEMENT = byte("e")
M.DEADLINE = byte("d")
M.ELEMENT_PREFIX_BYTES = 11
M.STRING, M.LIST, M.SET, M.ZSET, M.HASH, M.STREAM = 0, 1, 2, 3, 4, 5
M.TYPE_NAMES = { [0] = "string", "list", "set", "zset", "hash", "stream" }

local TYPE, HAS_EXPIRY, IS_COLLECTION, IS_PACKED = slot.TYPE, slot.HAS_EXPIRY, slot.IS_LARGE, slot.IS_PACKED
M.HAS_EXPIRY, M.IS_COLLECTION = HAS_EXPIRY, IS_COLLECTION
local HAS_DEADLINES = slot.HAS_DEADLINES
M.HAS_DEADLINES = HAS_DEADLINES
local PACKED_DEADLINES = IS_PACKED | HAS_DEADLINES

M.MOST_PACKED, M.MOST_PACKED_BYTES = 128, 8 << 10 -- of a small collection: elements, and bytes of its payload

M.MAX_INLINE_STRING, M.STRING_CHUNK = slot.MAX_INLINE, 8 << 10 -- bytes, as in core/types/kv_row.h

M.slot = slot.of

---@param key string
---@param kind? string  of its database (default: the first place's)
---@return string row  of the key's meta row
function M.row(key, kind)
  return slot_row(kind or M.META_KIND, key)
end

-- ---- databases

---What `store:rows` and the like need to know of the database in a place.
---@param place integer
---@return string kind
function M.kind(place)
  return place == 0 and M.META_KIND or char(0x80, place) .. M.META_KIND
end

---What stands for the slot of all keys there.
---@param place integer
---@return integer? home  nil: each key has its own
function M.home(place)
  return place > 0 and 0x8000 | place or nil
end

---The place that a row of a slot's kind, of a key or an element, belongs to.
---@param row string
---@return integer
function M.place(row)
  return row < M.SLOTS_END and 0 or byte(row, 2)
end

---Whether a row is a key's or an element's, in a slot or in a place.
---@param row string
---@return boolean
function M.is_of_users(row)
  return row < M.SLOTS_END or row > "\x80\x01" and row < "\x80\x10"
end

---@param place integer
---@return string row
function M.count_row(place)
  return place == 0 and M.COUNT_ROW or M.COUNT_ROW .. char(place)
end

---What the rows of a database begin with that say when its keys expire.
---@param place integer
---@return string
function M.expiry_start(place)
  return place == 0 and M.EXPIRY_START or char(0xE0 | place)
end

---The ranges in which all rows of a database are.
---@param place integer
---@return string from, string to, string index, string index_end
function M.ranges(place)
  if place == 0 then
    return "", M.SLOTS_END, "\xF0", "\xF1"
  end
  return char(0x80, place), char(0x80, place + 1), char(0xE0 | place), char((0xE0 | place) + 1)
end

---A key with its database as one string, for tables of keys of any database. That of database 0 is the key itself,
---unless it begins as others do.
---@param database integer
---@param key string
---@return string
function M.tag(database, key)
  return (database > 0 or byte(key) == 0) and char(0, database) .. key or key
end

---@param tagged string
---@return integer database, string key
function M.untag(tagged)
  if byte(tagged) == 0 then
    return byte(tagged, 2), sub(tagged, 3)
  end
  return 0, tagged
end

---@param row string
---@return string
function M.key(row)
  return sub(row, 8)
end

---Where a meta row is: two keys with the same (slot, hash) are neighbours.
---@param row string
---@return integer slot, integer hash
function M.position(row)
  local at, _, hash = unpack(">I2BI4", row)
  return at, hash
end

---The first row that a meta row at (slot, hash) can have.
---@param at integer
---@param hash integer
---@return string
function M.seek(at, hash)
  return pack(">I2BI4", at, M.META, hash)
end

---@param payload string
---@param expiry? integer  milliseconds since the epoch
---@return string value
function M.string_value(payload, expiry)
  if expiry then
    return pack(">Bi8", HAS_EXPIRY, expiry) .. payload
  end
  return "\0" .. payload
end

---@param value string
---@return integer? milliseconds  since the epoch
function M.expiry(value)
  if byte(value) & HAS_EXPIRY ~= 0 then
    return (unpack(">i8", value, 2))
  end
  return nil
end

---@param value string
---@return integer
function M.type(value)
  return byte(value) & TYPE
end

---@param value string
---@return integer position  where the payload starts
function M.payload_start(value)
  local head = byte(value)
  return (head & HAS_EXPIRY ~= 0 and 10 or 2) + (head >= PACKED_DEADLINES and 8 or 0)
end

---@param value string
---@return boolean
function M.is_chunked_string(value)
  return byte(value) & (TYPE | IS_COLLECTION) == M.STRING | IS_COLLECTION
end

---The length of a string, inline or chunked.
---@param value string
---@return integer
function M.string_length(value)
  if byte(value) & IS_COLLECTION ~= 0 then
    return (unpack(">i8", value, #value - 7))
  end
  return #value - (byte(value) & HAS_EXPIRY ~= 0 and 9 or 1)
end

---The same value with another expiry, or with none.
---@param value string
---@param expiry? integer
---@return string
function M.with_expiry(value, expiry)
  local head = byte(value)
  local rest = sub(value, head & HAS_EXPIRY ~= 0 and 10 or 2)
  if expiry then
    return pack(">Bi8", head | HAS_EXPIRY, expiry) .. rest
  end
  return char(head & ~HAS_EXPIRY) .. rest
end

-- ---- collections

---Whether a meta row is that of a small collection, and has all of it.
---@param value string
---@return boolean
function M.is_packed(value)
  return byte(value) & IS_PACKED ~= 0
end

---How many elements a collection has, large or small.
---@param value string
---@return integer
function M.count(value)
  local start = M.payload_start(value)
  if byte(value) & IS_PACKED ~= 0 then
    return byte(value, start)
  end
  local _, _, count = unpack(">I2i8i8", value, start)
  return count
end

---Whether a meta row has element rows: it is that of a large collection or of a chunked string.
---@param value string
---@return boolean
function M.is_collection(value)
  return byte(value) & IS_COLLECTION ~= 0
end

---@param type integer
---@param expiry integer?
---@param home integer     a slot
---@param version integer
---@param count integer    its elements
---@param more integer     what its type keeps besides
---@return string value
function M.collection_value(type, expiry, home, version, count, more)
  if more > 0 and type == M.HASH then
    type = type | HAS_DEADLINES
  end
  if expiry then
    return pack(">Bi8I2i8i8i8", type | IS_COLLECTION | HAS_EXPIRY, expiry, home, version, count, more)
  end
  return pack(">BI2i8i8i8", type | IS_COLLECTION, home, version, count, more)
end

---@param value string
---@return integer home, integer version, integer count, integer more
function M.collection(value)
  return unpack(">I2i8i8i8", value, byte(value) & HAS_EXPIRY ~= 0 and 10 or 2)
end

---What the rows of a collection's elements begin with.
---@param home integer
---@param version integer
---@return string
function M.element_prefix(home, version)
  return pack(">I2Bi8", home, M.ELEMENT, version)
end

---A time no later than the first deadline of a hash's fields.
---@param value string  of any key
---@return integer? milliseconds  nil: it has no field deadlines
function M.first_deadline(value)
  if byte(value) & (HAS_DEADLINES | TYPE) == HAS_DEADLINES | M.HASH then
    return M.is_packed(value) and unpack(">i8", value, M.payload_start(value) - 8) or (select(4, M.collection(value)))
  end
  return nil
end

---Splits the value of a small collection. The payload of a corrupt one may be empty.
---@param value string
---@return string payload
---@return integer[]? deadlines  of a hash that has any: one for each field, or 0
function M.split_packed(value)
  local start = M.payload_start(value)
  local count = byte(value) >= PACKED_DEADLINES and byte(value, start)
  if not count or #value < start + 8 * count then
    return count and "" or sub(value, start)
  end
  local deadlines = { unpack(">" .. ("i8"):rep(count), value, #value + 1 - 8 * count) }
  deadlines[count + 1] = nil -- the position that `unpack` returns
  return sub(value, start, #value - 8 * count), deadlines
end

---What the rows of a hash's field deadlines begin with.
---@param prefix string  of its elements; given its meta row, the result is its name in the expiry index
---@return string
function M.deadline_prefix(prefix)
  return sub(prefix, 1, 2) .. "d" .. sub(prefix, 4)
end

---The same with the letter that follows it, without the intermediate strings.
---@param home integer
---@param version integer
---@param letter string
---@return string
function M.deadline_part(home, version, letter)
  return pack(">I2Bi8c1", home, M.DEADLINE, version, letter)
end

---Whether a node would yet give a collection this version. Other groups' it never gives.
---@param version integer
---@param last integer  that it has given
---@return boolean
function M.is_version_to_come(version, last)
  return version > last and version >> M.VERSION_BITS == last >> M.VERSION_BITS
end

M.past = collections.prefix_end

---Whether the row of an element may be one of several elements of a list: where it is a list's, it is.
---@param row string
---@return boolean
function M.is_chunk(row)
  return #row == M.ELEMENT_PREFIX_BYTES + 8 and byte(row, M.ELEMENT_PREFIX_BYTES + 1) >= 0x80
end

---The row of a hash's field or of a set's member.
---@param prefix string
---@param name string
---@return string
function M.member_row(prefix, name)
  return prefix .. sub(slot_row(M.META_KIND, name), 4)
end

---The first row that a member with this hash can have.
---@param prefix string
---@param hash integer
---@return string
function M.member_seek(prefix, hash)
  return prefix .. pack(">I4", hash)
end

---The row of the expiry index that says when `row` is to be deleted.
---@param expiry integer
---@param row string
---@param place? integer  of the database (default: 0)
---@return string
function M.expiry_row(expiry, row, place)
  return pack(">Bi8", place and place > 0 and 0xE0 | place or 0xF0, expiry) .. row
end

---@param expiry_row string
---@return integer expiry, string row
function M.expiry_target(expiry_row)
  return (unpack(">i8", expiry_row, 2)), sub(expiry_row, 10)
end

---@param keys integer
---@param expires integer
---@return string
function M.count_value(keys, expires)
  return pack(">I8I8", keys, expires)
end

---@param value string
---@return integer keys, integer expires
function M.counts(value)
  local keys, expires = unpack(">I8I8", value)
  return keys, expires
end

---@param version integer
---@return string value
function M.version_value(version)
  return pack(">i8", version)
end

---@param value string
---@return integer version
function M.version(value)
  return (unpack(">i8", value))
end

return M
