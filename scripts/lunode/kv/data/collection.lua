-- What hashes, sets, sorted sets and lists share: the meta row of a key's collection, opened and kept. Elements are the
-- types' own; how they lie in the store, keys.lua says.
--
-- Small collections are one row, and most commands on them need nothing from here (see db.lua). Others open them as if
-- they were large. One that writes gives them a row an element, and the end of the log's entry makes them one row
-- again, as it does with what is new and small; to one that reads such rows are lent.
--
--   local c = db.collections:read(key, keys.HASH)      -- nil: there is none. Raises WRONGTYPE
--
-- in a command that only reads. In one that writes:
--
--   local c = db.collections:open(key, keys.HASH)      -- or `create`, which makes one where there is none
--   … db.store:put(c.prefix .. …)  c.count = c.count + 1 …
--   db.collections:changed(c)                          -- once, last: an empty collection goes, with its key
--
-- A collection is opened once and then kept: commands come to the same few again and again. Its meta row is written at
-- the end of the log's entry, as the counts of the node are, not with each element; until then the store has the
-- collection with an older count. So nobody reads the row of a collection but by `db:find`.
local buggify = require "lunode.buggify"
local deadlines = require "lunode.kv.data.field_deadlines"
local elements = require "lunode.kv.data.elements"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"
local zset_ranks = require "lunode.kv.data.zset_ranks"

local M = {}

local STRING, HASH, STREAM = keys.STRING, keys.HASH, keys.STREAM

-- So many collections are new, and as many are older: those that are not opened again meanwhile are dropped.
local GENERATION = buggify.value("kv cached collections", 1000, 1, 3)

-- So many rows are deleted one by one, as all of a small collection are; what is larger, with one mark for the range.
local FEW_ROWS = buggify.value("kv rows purged singly", 300, 2)

-- Where rows are lent: behind all slots.
local LENT_HOME = keys.SLOTS
local LENT = keys.element_prefix(LENT_HOME, 0):sub(1, 2) -- elements and field deadlines
local lent = 0 -- the version of the last lent rows: all databases share their range

-- Of one key; its fields are the types' to read, and `count` and `more` to change.
---@class lunode.kv.collection
---@field key string
---@field type integer
---@field expiry integer?
---@field home integer      a slot
---@field version integer
---@field prefix string     what the rows of its elements begin with
---@field count integer     its elements
---@field more integer      what the type keeps besides: see keys.lua
---@field index table?      what the type remembers while it is kept; nothing after a rollback
---@field ranks table?      of a large sorted set (zset_ranks): has rows to write at the end of the log's entry
---@field row string?       of its meta; made when it is needed
---@field packed string?    the meta row as it was, and will be again unless something changes
---@field stored boolean    private, as all that follows: its meta row is in the store
---@field stored_count integer  … with this count
---@field stored_more integer
---@field dirty boolean     they are to be written
---@field command integer   the last command that opened it for writing, and what it was before:
---@field was_count integer
---@field was_more integer
---@field was_dirty boolean
---@field was_packed string?
---@field is_used boolean   since `mark_used`
---@field born integer      the command that made it, or loaded it and may have made it: a rollback drops it
local function new(born, stored, key, type, expiry, home, version, count, more)
  return {
    key = key, type = type, expiry = expiry, home = home, version = version, count = count, more = more,
    prefix = keys.element_prefix(home, version), index = nil, ranks = nil,
    row = nil, packed = nil, was_packed = nil,
    stored = stored, stored_count = count, stored_more = more, dirty = false,
    command = -1, was_count = 0, was_more = 0, was_dirty = false, born = born, is_used = false,
  }
end

---@class lunode.kv.collections
---@field db lunode.kv.db
local methods = {}
local metatable = { __name = "lunode.kv.collections", __index = methods }

---@param db lunode.kv.db
---@return lunode.kv.collections
function M.new(db)
  return setmetatable({
    db = db,
    kept = {}, -- by key; none of them is one row
    kept_count = 0, -- about: those that are gone count, too
    older = {}, -- as kept; none of them is dirty, nor opened by the command that writes and runs
    dirty = {}, -- those whose meta row is to be written
    dirty_count = 0,
    opened = {}, -- by the command that writes and runs, for writing
    opened_count = 0,
    remembered = {}, -- sets some of whose members are: see member_cache.lua
    remembered_bytes = 0, -- what they take, about
    command = 0, -- its number; db.begin counts it
    young = {}, -- keys of collections that were made or opened in this entry and may be small
    young_commands = {}, -- by which command, for each of them
    grown = -1, -- the last command that gave a small one rows
    -- what most commands call lies in the object itself, so that no metatable is asked each time
    read = methods.read, create = methods.create, open = methods.open, changed = methods.changed,
  }, metatable)
end

local function meta_value(c)
  return keys.collection_value(c.type, c.expiry, c.home, c.version, c.count, c.more)
end

local function meta_row(self, c)
  local row = c.row
  if not row then
    row = keys.row(c.key, self.db.kind)
    c.row = row
  end
  return row
end

-- ---- opening

-- What a rollback returns to.
local function remember(self, c)
  c.command, c.was_count, c.was_more, c.was_dirty, c.is_used = self.command, c.count, c.more, c.dirty, true
  c.was_packed = c.packed
  local n = self.opened_count + 1
  self.opened[n], self.opened_count = c, n
end

local function add_young(self, key)
  local n = #self.young + 1
  self.young[n], self.young_commands[n] = key, self.command
end

-- Gives an empty collection all that a small one has.
local function fill(self, c, value)
  local payload, times = keys.split_packed(value)
  local content = self.db.packed[c.type]:unpack(payload, 1)
  local count = content and elements.fill(self.db, c, content, 1)
  c.count = count or error(("the small collection %q is damaged"):format(c.key), 0)
  c.stored_count, c.stored_more = c.count, c.more
  if times then
    deadlines.fill(self.db, c, content, times)
  end
end

-- A small collection for a command that reads.
local function lend(self, key, value)
  local store, type = self.db.store, keys.type(value)
  lent = lent + 1
  local c = new(-1, true, key, type, keys.expiry(value), LENT_HOME, lent, 0, elements.first(self.db, value))
  store:lend(LENT)
  fill(self, c, value)
  store:lend()
  return c
end

-- … for one that writes.
local function grow(self, key, value)
  local db, type = self.db, keys.type(value)
  local c = new(self.command, true, key, type, keys.expiry(value), db.home or keys.slot(key), db:next_version(), 0,
    elements.first(db, value))
  db.changes = db.changes - (db.exact_change_counts and 1 or 0) -- a version alone changes no key
  db.store:fresh(c.prefix)
  fill(self, c, value)
  c.packed, self.grown = value, self.command
  db.store:put(meta_row(self, c), meta_value(c))
  add_young(self, key)
  remember(self, c)
  self.kept[key] = c
  self.kept_count = self.kept_count + 1
  return c
end

-- nil where there is none. A key of no collection of the type raises, unless its time has come.
local function load(self, key, type)
  local db = self.db
  local text, value = db.get_row(db.rows, key, STRING)
  if text then
    error(errors.WRONGTYPE, 0)
  elseif value == nil then
    return nil
  end
  local expiry, stored_type, is_large = keys.expiry(value), keys.type(value), keys.is_collection(value)
  local is_due = expiry and expiry < db.now or not is_large and self:has_only_expired_fields(key, value)
  if not is_large and keys.is_packed(value) and not is_due then
    if stored_type ~= type then
      error(errors.WRONGTYPE, 0)
    end
    return (db.writing and grow or lend)(self, key, value)
  end
  if not is_large or stored_type == STRING then
    if is_due then
      db:meet_expired(keys.row(key, self.db.kind), value)
      return nil
    end
    error(errors.WRONGTYPE, 0)
  end
  local c = new(db.writing and self.command or -1, true, key, stored_type, expiry, keys.collection(value))
  if db.writing then
    remember(self, c)
  elseif self.kept_count >= GENERATION and self.dirty_count == 0 and not self.young[1] then -- `save` needs those
    self:grow_old()
  end
  self.kept[key] = c
  self.kept_count = self.kept_count + 1
  return c
end

-- An empty one, under a version that no rows have.
local function make(self, key, type, more)
  local db = self.db
  local c = new(self.command, false, key, type, nil, db.home or keys.slot(key), db:next_version(), 0, more or 0)
  db.store:fresh(c.prefix)
  if db.packs then
    add_young(self, key)
  end
  return c
end

-- One that was not opened for a while is new again.
local function promote(self, key)
  local c = self.older[key]
  self.older[key] = nil
  self.kept[key] = c
  self.kept_count = self.kept_count + 1
  return c
end

local function has_only_expired_fields(db, c)
  return c.type == HASH and deadlines.count_expired(db, c) == c.count
end

---Whether a key is a hash whose fields have all expired. Such a key counts as expired.
---@param key string
---@param value string  its meta row
---@return boolean
function methods:has_only_expired_fields(key, value)
  local db, first = self.db, keys.first_deadline(value)
  if not first or first >= db.now then
    return false
  elseif keys.is_packed(value) then
    return deadlines.count_packed(value, first, db.now) == keys.count(value)
  end
  return has_only_expired_fields(db,
    self.kept[key] or self.older[key] or new(-1, true, key, HASH, nil, keys.collection(value)))
end

local function find(self, key, type)
  local c = self.kept[key] or self.older[key] and promote(self, key) or load(self, key, type)
  if c == nil then
    return nil
  elseif c.expiry and c.expiry < self.db.now or has_only_expired_fields(self.db, c) then
    self.db:meet_expired(meta_row(self, c), meta_value(c))
    return nil
  elseif c.type ~= type then
    error(errors.WRONGTYPE, 0)
  end
  return c
end

---The collection at `key`, for a command that reads. Raises WRONGTYPE.
---@param key string
---@param type integer  of keys.lua
---@return lunode.kv.collection?
function methods:read(key, type)
  local c, db = self.kept[key], self.db
  if not c or c.type ~= type or c.expiry or type == HASH and c.more ~= 0 then -- most are kept, and do not expire
    c = find(self, key, type)
  end
  if c then
    db.hits, c.is_used = db.hits + 1, true
  else
    db:miss(key)
  end
  return c
end

---How many elements the collection at `key` has; 0 where there is none. Raises WRONGTYPE.
---@param key string
---@param type integer
---@return integer
function methods:count(key, type)
  local db = self.db
  local count = db.packed[type]:count(db.now, key)
  if count then
    db.hits = db.hits + 1
    return count
  end
  local c = self:read(key, type)
  return c and c.count - (type == HASH and deadlines.count_expired(db, c) or 0) or 0
end

---The collection at `key`, for a command that writes. Raises WRONGTYPE.
---@param key string
---@param type integer
---@return lunode.kv.collection?
function methods:open(key, type)
  local c = self.kept[key]
  if not c or c.type ~= type or c.expiry or type == HASH and c.more ~= 0 and c.more < self.db.now then
    c = find(self, key, type)
  end
  if c and c.command ~= self.command then
    remember(self, c)
  end
  return c
end

---As `open`; where there is none, an empty one, which comes to be once it is `changed`.
---@param key string
---@param type integer
---@param more? integer  of one that is new (default 0)
---@return lunode.kv.collection
function methods:create(key, type, more)
  local c = self.kept[key]
  if not c or c.type ~= type or c.expiry or type == HASH and c.more ~= 0 and c.more < self.db.now then
    c = find(self, key, type) or make(self, key, type, more)
  end
  if c.command ~= self.command then
    remember(self, c)
  end
  return c
end

---Creates a collection in place of whatever the key holds; which is gone even if nothing is put into the new one.
---@param key string
---@param type integer
---@param more? integer
---@return lunode.kv.collection
function methods:replace(key, type, more)
  self.db:delete(key)
  return self:create(key, type, more)
end

---A collection that is none yet, whatever the key holds: for what is made of collections of which that may be one. Once
---its elements are there, the key is deleted, and this one `changed`.
---@param key string
---@param type integer
---@param more? integer
---@return lunode.kv.collection
function methods:make(key, type, more)
  local c = make(self, key, type, more)
  remember(self, c)
  return c
end

-- ---- writing

---Its meta row is to be written at the end of the log's entry, and its ranks. REQUIRES: it is stored.
---@param c lunode.kv.collection
function methods:make_dirty(c)
  c.dirty = true
  local n = self.dirty_count + 1
  self.dirty[n], self.dirty_count = c, n
end

-- Its last element has gone, or its first one has come.
local function come_or_go(self, c)
  local db = self.db
  if c.count == 0 then
    if c.stored then
      db:write_row(meta_row(self, c), meta_value(c), nil)
      c.stored, c.dirty = false, false
    end
    self.kept[c.key] = nil
    return
  end
  db:write_row(meta_row(self, c), nil, meta_value(c))
  c.stored, c.stored_count, c.stored_more = true, c.count, c.more
  self.kept[c.key] = c
  self.kept_count = self.kept_count + 1
  if c.ranks then
    self:make_dirty(c)
  end
end

---At the end of a command that has changed elements: the meta row follows.
---@param c lunode.kv.collection
function methods:changed(c)
  local db = self.db
  if not db.writing then
    db:count_change() -- which raises
  end
  db.changed, db.changes, c.packed = true, db.changes + 1, nil
  if c.dirty and c.count > 0 then
    return -- its meta row is to be written anyway
  elseif c.count == 0 or not c.stored then
    come_or_go(self, c)
  elseif c.count ~= c.stored_count or c.more ~= c.stored_more then
    self:make_dirty(c)
  end
end

-- Deletes the elements of a collection, or its deadlines.
local function purge(self, prefix)
  local store, past = self.db.store, keys.past(prefix)
  local rows = store:collect(prefix, past, "keys", FEW_ROWS)
  if #rows == FEW_ROWS then
    store:delete_range(prefix, past)
    return
  end
  for i = 1, #rows do
    store:delete(rows[i])
  end
end

---The meta row of a key is about to become `value` (nil: it goes): drops what is kept, and the elements that nothing
---refers to any more.
---@param row string
---@param old string
---@param value string?
function methods:overwrite(row, old, value)
  self:forget(row)
  local home, version = keys.collection(old)
  if value and keys.is_collection(value) then
    local _, next_version = keys.collection(value)
    if next_version == version then
      return
    end
  end
  local prefix = keys.element_prefix(home, version)
  purge(self, prefix)
  if keys.first_deadline(old) then
    purge(self, keys.deadline_prefix(prefix))
  end
end

---Drops what is kept of a key, whose meta row somebody is about to write.
---@param row string
function methods:forget(row)
  local key = keys.key(row)
  local c = self.kept[key] or self.older[key] and promote(self, key)
  if c then
    if c.command ~= self.command then
      remember(self, c)
    end
    self:write_out(c)
    c.dirty = false
    self.kept[key] = nil
  end
end

---Writes those rows of a collection's elements that would be written at the end of the entry, for who reads them all.
---@param c lunode.kv.collection
function methods:write_out(c)
  if c.dirty and c.ranks and self.db.writing then
    zset_ranks.write(self.db, c)
  end
end

---The meta row's value of a collection, as it will be written.
---@param key string
---@param value string  as the store has it
---@return string
function methods:current(key, value)
  local c = self.dirty_count > 0 and self.kept[key]
  return c and c.dirty and meta_value(c) or value
end

-- ---- with the database

---A command that writes begins, or goes on in this database.
function methods:begin()
  self.command, self.opened_count = self.command + 1, 0
end

---It failed: what it wrote is undone.
function methods:rollback()
  -- A standalone node does not log the command, so it must not decide the form of a later value of the key.
  while self.db.undo_forgets_growth and self.young_commands[#self.young] == self.command do
    self.young[#self.young] = nil
  end
  for i = 1, self.opened_count do
    local c = self.opened[i]
    c.count, c.more, c.index = c.was_count, c.was_more, nil
    if c.ranks then
      c.ranks:rollback(self.command, self.db.records) -- an unlogged command must not add to the rows that are saved
    end
    if c.born < self.command and c.home ~= LENT_HOME then -- a temporary copy from `lend` must not be cached
      c.stored = true
      self.kept[c.key], self.older[c.key] = c, nil -- in `db:without_writes`, it may have aged since it was opened
      -- A logged command leaves a small collection in the order of its rows, in all releases. Others leave no trace.
      if self.db.records then
        c.packed = c.was_packed
      elseif c.was_packed ~= c.packed then
        self.db.is_reordered = true
      end
      -- A member that did not have it cached writes nothing for it, so this one must not either.
      c.dirty = c.was_dirty or not self.db.undo_keeps_clean
      if c.dirty then
        self:make_dirty(c)
      elseif c.ranks then
        c.ranks:saved()
      end
    else
      c.dirty = false
      self.kept[c.key] = self.kept[c.key] ~= c and self.kept[c.key] or nil
    end
  end
  self.opened_count = 0
end

-- A key's collection as the store has it, if that has a row an element.
local function stored(self, key)
  local value = self.db.store:get(keys.row(key, self.db.kind))
  if value and keys.is_collection(value) and keys.type(value) ~= STRING then
    return new(-1, true, key, keys.type(value), keys.expiry(value), keys.collection(value))
  end
end

-- A collection that is small becomes one row. A hash with deadlines does only if it was one and has not changed.
local function pack(self, key)
  local db, c = self.db, self.kept[key] or stored(self, key)
  if not c or not c.stored or c.count > keys.MOST_PACKED or c.type == STREAM then
    return
  end
  local value, has_deadlines = c.packed, c.type == HASH and c.more ~= 0
  if not (value or has_deadlines) then
    local content = elements.content(db, c, keys.MOST_PACKED_BYTES + 4 * 2 * keys.MOST_PACKED, "")
    value = content and db.packed[c.type]:pack(content)
    value = value and c.expiry and keys.with_expiry(value, c.expiry) or value
  end
  if value then
    purge(self, c.prefix)
    if has_deadlines then
      purge(self, keys.deadline_prefix(c.prefix))
    end
    db.store:put(meta_row(self, c), value)
    c.dirty = false
    self.kept[key] = nil
  end
end

---At the end of each entry of the log: the meta rows into the store.
function methods:save()
  local store, dirty, young = self.db.store, self.dirty, self.young
  for i = 1, #young do
    pack(self, young[i])
    young[i] = nil
  end
  for i = 1, self.dirty_count do
    local c = dirty[i]
    if c.dirty then
      store:put(meta_row(self, c), meta_value(c))
      if self.db.resized then
        self.db.resized[c.row] = true
      end
      if c.ranks then
        zset_ranks.save(self.db, c)
      end
      c.dirty, c.stored_count, c.stored_more = false, c.count, c.more
    end
    dirty[i] = nil
  end
  self.dirty_count = 0
  if self.kept_count > GENERATION then
    self:grow_old()
  end
end

---Reads the meta rows of the collections that were used since the last call, so that the store marks them for eviction:
---commands on a collection that is kept do not touch that row.
---@param kind string  of this database
function methods:mark_used(kind)
  for key, c in next, self.kept do -- in any order
    if c.is_used then
      c.is_used = false
      self.db.store:get(keys.row(key, kind))
    end
  end
end

function methods:grow_old()
  self.older, self.kept, self.kept_count = self.kept, {}, 0
end

---Forgets all that is held in memory, without writing it.
function methods:reset()
  self.kept, self.kept_count, self.older, self.remembered, self.remembered_bytes = {}, 0, {}, {}, 0
  self.dirty, self.dirty_count, self.opened_count, self.young, self.grown = {}, 0, 0, {}, -1
end

---All keys are gone.
function methods:drop()
  for _, c in next, self.kept do -- in any order
    if c.command ~= self.command then
      remember(self, c)
    end
    c.dirty = false
  end
  self.kept, self.kept_count, self.older, self.remembered, self.remembered_bytes = {}, 0, {}, {}, 0
end

return M
