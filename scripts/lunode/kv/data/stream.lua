-- The entries of a stream, over its collection: added, read, deleted, trimmed. No commands; consumer groups are in
-- stream_groups.lua.
--
--   prefix 's' → first last deleted gone    its state. first: no entry is before it; last: the last id given, unless
--                                           an entry has a later one; deleted: the greatest that XDEL has deleted;
--                                           gone:i64be, entries that were added and are not there any more
--   prefix 'e' id → fields and values       an array of strings in the Redis protocol: a reply takes it as it is
--
-- Before keys format 5, `first` depended on what a member had read, so members can differ in it. From format 5 on, each
-- write of the state stores the first entry's id, or `last` if there is none.
--
-- The collection counts all rows, and in `more` those that are no entries: so an empty stream is there, and to add an
-- entry writes one row. After changes the caller says `db.collections:changed(c)`.
local buggify = require "lunode.buggify"
local ids = require "lunode.kv.data.stream_id"
local keys = require "lunode.kv.keys"

local concat, pack, unpack = table.concat, string.pack, string.unpack
local STREAM = keys.STREAM
local ZERO = ids.ZERO

local M = {}

local STATE, ENTRY, PAST_ENTRIES = "s", "e", "f"
local STATE_FORMAT = ">c16c16c16i8"

local FEW_ROWS = buggify.value("kv entries trimmed singly", 1000, 2) -- are deleted one by one; more of them, as a range
local NODE = 100 -- entries that go at once where trimming is approximate, as Redis's do

---@class lunode.kv.stream_index  what is kept of a stream while its collection is: `c.index`
---@field first string    no entry is before it. Only commands that write change it, because it is stored
---@field head string?    the first entry's id, if known. Reads set it, so it must not affect what is written
---@field last string     the last id that was given
---@field deleted string  the greatest that was deleted
---@field gone integer
---@field start string    what the rows of its entries begin with

-- ---- the stream

local function put_state(db, c)
  local index = c.index
  if db.exact_first_id then
    index.first = c.count > c.more and M.first(db, c) or index.last
  end
  db.store:put(c.prefix .. STATE, pack(STATE_FORMAT, index.first, index.last, index.deleted, index.gone))
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@return lunode.kv.stream_index
local function index_of(db, c)
  local index = c.index
  if not index then
    local prefix = c.prefix
    local state, err = db.store:get(prefix .. STATE)
    if not state then
      error(err and "the store failed: " .. err or "the store lacks the state of a stream", 0)
    end
    local first, last, deleted, gone = unpack(STATE_FORMAT, state)
    local skip = #prefix + #ENTRY
    local newest = db.store:collect(prefix .. ENTRY .. last, prefix .. PAST_ENTRIES, "keys", 1, skip, true)[1]
    index = { first = first, last = newest or last, deleted = deleted, gone = gone, start = prefix .. ENTRY }
    c.index = index
  end
  return index
end

M.index = index_of

---The stream at `key`, for a command that reads. Raises WRONGTYPE.
---@param db lunode.kv.db
---@param key string
---@return lunode.kv.collection?
function M.read(db, key)
  return db.collections:read(key, STREAM)
end

---The stream at `key`, for a command that writes. Raises WRONGTYPE.
---@param db lunode.kv.db
---@param key string
---@return lunode.kv.collection?
function M.open(db, key)
  return db.collections:open(key, STREAM)
end

---As `open`; where there is none, an empty one, which comes to be once it is `changed`.
---@param db lunode.kv.db
---@param key string
---@return lunode.kv.collection
function M.create(db, key)
  local c = db.collections:create(key, STREAM)
  if c.count == 0 then
    c.index = { first = ZERO, last = ZERO, deleted = ZERO, gone = 0, start = c.prefix .. ENTRY }
    c.count, c.more = 1, 1
    put_state(db, c)
  end
  return c
end

---How many entries it has.
---@param c lunode.kv.collection
---@return integer
function M.length(c)
  return c.count - c.more
end

-- ---- entries

---Adds an entry. REQUIRES: its id is greater than the last one.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param id string
---@param fields string  encoded
function M.append(db, c, id, fields)
  db.store:put_all((c.index or index_of(db, c)).start, id, ids.BYTES, fields)
  c.count, c.index.last = c.count + 1, id
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param id string
---@return string? fields  encoded
function M.get(db, c, id)
  return (db.store:get(c.prefix .. ENTRY .. id))
end

local function rows_of(index, from, to)
  local first = index.head or index.first
  return index.start .. (from < first and first or from), index.start .. to .. "\0"
end

---The entries of a range, both ends included: {id, fields, id, fields, …}.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param from string
---@param to string
---@param limit? integer
---@param reverse? boolean
---@return string[]
function M.range(db, c, from, to, limit, reverse)
  local start, past = rows_of(index_of(db, c), from, to)
  return start < past and db.store:collect(start, past, "both", limit, #c.index.start, reverse) or {}
end

---Counts the entries after an id, up to a limit.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param id string
---@param limit integer
---@return integer
function M.count_after(db, c, id, limit)
  local index = index_of(db, c)
  local start, past = rows_of(index, id .. "\0", ids.LAST)
  return id < index.last and db.store:count(start, past, limit) or 0
end

---As `range`, as a reply.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param from string
---@param to string
---@param limit? integer
---@param reverse? boolean
---@return any
function M.reply(db, c, from, to, limit, reverse)
  local start, past = rows_of(index_of(db, c), from, to)
  return start < past and db.store:reply(start, past, "entries", nil, nil, #c.index.start, reverse, limit) or {}
end

---The first entry's id; zero where there is none.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@return string id
function M.first(db, c)
  if c.count == c.more then
    return ZERO
  end
  local index = index_of(db, c)
  index.head = index.head or M.range(db, c, ZERO, ids.LAST, 1)[1]
  if db.writing and not db.exact_first_id then
    index.first = index.head
  end
  return index.head
end

-- ---- what goes

---Deletes entries.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param list string  their ids, in a row
---@return integer deleted
function M.delete(db, c, list)
  local index, deleted = index_of(db, c), 0
  local there = db.store:take_all(c.prefix .. ENTRY, list, ids.BYTES, math.maxinteger)
  for i = 1, #there do
    if there[i] then
      local id = ids.at(list, i)
      deleted = deleted + 1
      index.deleted = id > index.deleted and id or index.deleted
      index.head = index.head ~= id and index.head or nil
    end
  end
  if deleted > 0 then
    c.count, index.gone = c.count - deleted, index.gone + deleted
    put_state(db, c)
  end
  return deleted
end

-- Deletes so many of the first entries: there are as many.
local function drop(db, c, count)
  local store, prefix, index = db.store, c.prefix, index_of(db, c)
  local start, past = prefix .. ENTRY, prefix .. PAST_ENTRIES
  local from = start .. (db.exact_first_id and M.first(db, c) or index.first)
  local following
  if count <= FEW_ROWS then
    local list = store:collect(from, past, "keys", count + 1, #start)
    following = list[count + 1]
    store:take_all(start, concat(list, "", 1, count), ids.BYTES)
  else
    following = store:collect(from, past, "keys", 1, #start, false, count)[1]
    store:delete_range(from, following and start .. following or past)
  end
  index.first, index.head = following or index.last, following
  c.count, index.gone = c.count - count, index.gone + count
  put_state(db, c)
end

---@class lunode.kv.stream_trim
---@field most integer?        so many entries may stay
---@field from string?         …, or those from this id on
---@field approximate boolean  hundreds go at once, or all
---@field limit integer        so many go at most, where it is approximate; 0: no limit

---Deletes the first entries.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param trim lunode.kv.stream_trim
---@return integer deleted
function M.trim(db, c, trim)
  local length, limit = c.count - c.more, trim.limit
  local count = trim.most and length - trim.most
  if not count then
    local first = c.prefix .. ENTRY .. index_of(db, c).first
    local to = c.prefix .. ENTRY .. trim.from
    count = first < to and db.store:count(first, to, limit > 0 and limit + 1 or nil) or 0
  end
  if count > 0 and trim.approximate then
    if count < length then
      count = count // NODE * NODE
    end
    if limit > 0 and count > limit then
      count = limit // NODE * NODE
    end
  end
  if count <= 0 then
    return 0
  end
  drop(db, c, count)
  return count
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param last string      the last id given
---@param added integer?   how many entries ever were
---@param deleted string?
function M.set_state(db, c, last, added, deleted)
  local index = index_of(db, c)
  index.last, index.deleted = last, deleted or index.deleted
  index.first = last < index.first and last or index.first -- then it is empty, and may get entries before those it had
  index.gone = added and added - M.length(c) or index.gone
  put_state(db, c)
end

return M
