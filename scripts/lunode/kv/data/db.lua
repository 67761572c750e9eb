-- The keys of one node over the ordered store: lookups that honour expiry, writes that keep the expiry index and the
-- key count right, expiry in the background, flush. It knows no commands, no connections and no log. Of the numbered
-- databases it is the one that is selected (kv.data.databases).
--
-- Only commands that write change anything, as only they are in the log. What has expired is not there for a command
-- that reads; it tells `on_expired`, which may have it deleted by one that writes.
--
-- Two levels. By key, for most commands: get, set, delete, exists. By row, for those that look and then write:
-- `find` gives a key's row and its present value, `put` and `remove` take them back; so nothing is looked up twice.
local databases = require "lunode.kv.data.databases"
local deadlines = require "lunode.kv.data.field_deadlines"
local doubles = require "lunode.kv.doubles"
local errors = require "lunode.kv.errors"
local expiries = require "lunode.kv.data.expiries"
local formats = require "lunode.kv.formats"
local keys = require "lunode.kv.keys"
local resp = require "lunode.resp"
local slot = require "lunode.slot"
local strings = require "lunode.kv.data.strings"

local byte, sub = string.byte, string.sub
local words = resp.words
local make_row, string_value, expiry_of = slot.row, keys.string_value, keys.expiry
local IS_COLLECTION = keys.IS_COLLECTION
local MAX_INLINE = keys.MAX_INLINE_STRING
local LONG_TEXT = 0x100 -- lunode.rows leaves a text of more than MAX_INLINE bytes to its caller
local HAS_DEADLINES = keys.HAS_DEADLINES
local HAS_ROWS = IS_COLLECTION | HAS_DEADLINES -- element rows, or one in the expiry index for its fields
local NOT_PLAIN = keys.HAS_EXPIRY | HAS_ROWS | LONG_TEXT
local NOT_ONE_ROW = HAS_ROWS | LONG_TEXT
local MAY_CHANGE = keys.HAS_EXPIRY | HAS_ROWS -- the stored value may not be the current one
local PREFIX_BYTES = 256 -- that `find_prefix` reads
local PLAIN = keys.STRING -- a string without expiry has nothing but its type in its head

local M = {}

---The keys of one numbered database, as a command sees them.
---@class lunode.kv.db
---@field store lunode.store_handle
---@field number integer   of the database that is selected
---@field now integer      milliseconds since the epoch, set by the node once per iteration
---@field keys integer     how many there are, expired ones that nobody met yet included
---@field expires integer  how many of them have an expiry
---@field walked integer   bytes that `walk` has passed: what that costs a script (kv.commands.script_costs)
---@field touched integer  the same for bytes of strings and lists that commands have gone through
---@field hits integer     lookups of reading commands that found a key
---@field misses integer
---@field expired integer  keys deleted because their time had come
---@field expired_fields integer  the same of hash fields
---@field changes integer  writes since the start
---@field collections lunode.kv.collections  the keys that are not strings
---@field members lunode.members  their elements by name
---@field elements lunode.elements  … and by number, a row each
---@field chunks lunode.chunks  … and many in a row
---@field packs boolean  small collections may be written as one row
---@field format_in_force integer  the store has it from the end of the entry on
---@field has_newest_format boolean
---@field [string] boolean  by the name of a change in kv.formats: whether it is in force
---@field lists lunode.packed  small collections, by type: what these have, no collection is opened for
---@field sets lunode.packed
---@field zsets lunode.packed
---@field hashes lunode.packed
---@field refuses_writes true?  within `without_writes`
---@field writing boolean  a command that writes is running
---@field records boolean  that command joins this turn's log entry, unless it is undone. False in a transaction, which
---  is one command itself, and while committed entries are applied. Set by the executor
---@field is_reordered boolean  another one was undone, and has changed the order of a small collection
---@field on_expired fun(row: string)  a command that reads has met a key whose time has come
---@field on_deleted fun(row: string)  a key was deleted because its time had come
---@field on_fields_expired fun(key: string, is_gone: boolean)  expired fields were deleted; the key too, if `is_gone`
---@field on_rollback fun(is_partial: boolean?)  a command's rows were put back; is_partial: by `try_next`
---@field groups lunode.kv.groups?   where it has some of the slots only
---@field resized table<string, true>|false  if eviction asks for them: the meta rows of keys that may be large and have
---  been written; `all`: keys have come or gone in bulk
---@field on_new fun(key: string)?     a key was created
---@field on_miss fun(key: string)?    a command that reads has not found a key
local methods = {}
local db_mt = { __name = "lunode.kv.db", __index = methods }

local function check(err)
  if err then
    error("the store failed: " .. err, 0)
  end
end

-- Which grammar the keys of a store have, if it can be read. A store that holds none gets its mark: a member's the
-- oldest one, as others may have to read what it has; a single node's this one, at once on disk.
local function check_format(store, replicated)
  local format, err, code = store:get(keys.FORMAT_ROW)
  if err then
    return nil, err, code
  elseif format == nil then
    format = replicated and "1" or keys.FORMAT
    store:put(keys.FORMAT_ROW, format)
    if not replicated then
      local ok
      ok, err, code = store:commit(true)
      return ok and format, err, code
    end
    return format
  elseif format == keys.UNFINISHED then
    return nil, "it is a backup that was never finished; make it again, or give another --data", "ECORRUPT"
  elseif not keys.FORMATS[format] then
    return nil, ("its keys have format %s, this lunode reads format %s"):format(format, keys.FORMAT), "EVERSION"
  end
  return format
end

local function set_format(self, format)
  self.format_in_force, self.has_newest_format = format, tostring(format) == keys.FORMAT
  formats.set(self, format)
  doubles.refresh()
end

local function nothing() end

local function resize_all(self)
  self.resized = self.resized and { all = true }
end

-- What writes small collections: nothing, as long as others might not read them.
local function bind_packed(self)
  local packed, packs = self.hashes, self.packs
  self.put_packed, self.push_packed = packs and packed.put or nothing, packs and packed.push or nothing
  self.splice_packed = packs and packed.splice or nothing
end

-- All that belongs to a store. What most commands call lies in the object itself, so that no metatable is asked each
-- time: db.add_element(db.elements, …) is db.elements:add(…).
local function bind(self, store, format, replicated)
  self.store = store
  self.format = format
  set_format(self, tonumber(format, 10))
  self.packs = self.format_in_force >= tonumber(keys.PACKED_FORMAT, 10) or not replicated
  self.version, self.stored_version, self.due = 0, 0, {}
  local ok, err, code = databases.open(self)
  if not ok then
    return nil, err, code
  end
  self.members = store:members()
  self.elements, self.chunks = store:elements(), store:chunks()
  for name in ("get get_other set add begin finish wrote shrank set_expiry delete_row find expiry put"):gmatch "%S+" do
    self[name] = methods[name]
  end
  self.get_packed, self.pop_packed, self.reply_packed = self.lists.get, self.lists.pop, self.lists.reply
  bind_packed(self)
  self.expire_key, self.remove_key = self.rows.expire, self.rows.remove
  self.begin_rows, self.get_row, self.put_row, self.add_row = store.begin, self.rows.get, self.rows.put, self.rows.add
  self.get_member, self.put_member, self.add_member = self.members.get, self.members.put, self.members.add
  self.add_element, self.take_element = self.elements.add, self.elements.take
  self.push_chunk, self.take_chunked = self.chunks.push, self.chunks.take
  return self:read_version()
end

---@param store lunode.store_handle
---@param replicated? boolean  somebody else says when what is written reaches the disk
---@return lunode.kv.db? db
---@return string? err, lunode.code? code
function M.open(store, replicated)
  local format, err, code = check_format(store, replicated)
  if not format then
    return nil, err, code
  end
  local self = setmetatable({
    store = nil,
    format = nil, -- of the keys, as the store has it
    packs = false,
    format_in_force = 0,
    has_newest_format = false,
    members = nil,
    elements = nil,
    chunks = nil,
    number = 0,
    places = keys.PLACES, -- of the databases, by number
    opened = {}, -- those that have been needed, by place; of kv.data.databases, as are:
    list = {}, -- the same as a list
    own = nil, -- the one that is selected
    dirty = {}, -- those that were, in this entry
    due = nil, -- what the index of expiries is to have by the end of this entry
    savepoint = false, -- a field that is nil is looked for in the metatable, too: by each command
    now = 0,
    hits = 0,
    walked = 0,
    touched = 0,
    misses = 0,
    expired = 0,
    expired_fields = 0,
    changes = 0,
    writing = false,
    records = false,
    is_reordered = false,
    on_expired = function() end,
    on_deleted = function() end,
    on_fields_expired = function() end,
    on_rollback = nothing,
    groups = nil,
    resized = false,
    on_new = nil,
    replaced = nil, -- a key that is not new when it is stored next
    on_miss = nil,
    changed = false, -- it has changed something
    version = 0, -- the last one that a collection was given
    stored_version = 0,
  }, db_mt)
  local ok
  ok, err, code = bind(self, store, format, replicated)
  if not ok then
    return nil, err, code
  end
  return self
end

---@private
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:read_version()
  local version, err, code = self.store:get(keys.VERSION_ROW)
  if err then
    return nil, err, code
  elseif version then
    self.version = keys.version(version)
    self.stored_version = self.version
  end
  return true
end

---The keys are in another store from now on: a snapshot took the place of the state.
---@param store lunode.store_handle
---@return boolean? ok
---@return string? err, lunode.code? code
function methods:attach(store)
  local format, err, code = check_format(store, true)
  if not format then
    return nil, err, code
  end
  resize_all(self)
  return bind(self, store, format, true)
end

methods.select, methods.within, methods.swap = databases.select, databases.within, databases.swap
methods.counts, methods.find_due, methods.find_further = databases.counts, databases.find_due, databases.find_further

-- ---- by row

-- Before a command changes one of the counts.
local function keep_counts(self)
  if not self.saved then
    self.saved = true
    self.saved_keys, self.saved_expires, self.saved_version = self.keys, self.expires, self.version
  end
end

-- There is one key more.
local function count_key(self, key)
  keep_counts(self)
  self.keys = self.keys + 1
  if self.on_new then
    key = words(key)
    if key ~= self.replaced then
      self.on_new(key)
    end
    self.replaced = nil
  end
end

-- The current value of a key that has an expiry or is a collection; nil if it has expired.
local function current(self, key, row, value)
  local expiry = expiry_of(value)
  if expiry and expiry < self.now then
    self:meet_expired(row, value)
    return nil
  elseif byte(value) & HAS_ROWS ~= 0 then
    value = self.collections:current(key, value)
    if byte(value) >= HAS_DEADLINES and self.collections:has_only_expired_fields(key, value) then
      self:meet_expired(row, value)
      return nil
    end
  end
  return value
end

-- The key's row, and its value unless it is missing or expired.
---@param key string
---@return string row, string? value
function methods:find(key)
  local row = make_row(self.kind, key)
  local value, err = self.store:get(row)
  if value == nil then
    check(err)
  elseif byte(value) & MAY_CHANGE ~= 0 then
    value = current(self, key, row, value)
  end
  return row, value
end

---Like `find`, for a caller that has read the key's row itself.
---@param key string
---@param stored string  the row's value
---@return string? value  nil if it has expired
function methods:current(key, stored)
  if byte(stored) & MAY_CHANGE == 0 then
    return stored
  end
  return current(self, key, make_row(self.kind, key), stored)
end

---Like `find`, but returns only the first 256 bytes of an inline string's value: garbage collection makes a copy in
---Lua's heap cost about 1 µs per KB.
---@param key any  a string or a view
---@return string row, string? value
---@return integer? size, integer? head  of the whole value, if it is an inline string
function methods:find_prefix(key)
  local row = make_row(self.kind, key)
  local value, size = self.store:get_part(row, 0, PREFIX_BYTES)
  local head = value and byte(value)
  if (head == PLAIN or head == keys.HAS_EXPIRY and expiry_of(value) >= self.now) and size <= MAX_INLINE then
    return row, value, size, head
  elseif value and size > PREFIX_BYTES then
    return self:find((words(key)))
  end
  return row, value and (head & MAY_CHANGE == 0 and value or current(self, words(key), row, value))
end

local function may_be_large(value)
  return value and (byte(value) & IS_COLLECTION ~= 0 or #value > MAX_INLINE)
end

---Writes a key's row, or deletes it, with what is derived from it; of a collection the meta row alone.
---@param row string
---@param old string?
---@param value string?
function methods:write_row(row, old, value)
  local store = self.store
  self.changed = true
  local heads = (old and byte(old) or 0) | (value and byte(value) or 0)
  if heads & keys.HAS_EXPIRY ~= 0 then
    local before, after = old and expiry_of(old), value and expiry_of(value)
    if before ~= after then
      keep_counts(self)
      self.expires = self.expires + (after and 1 or 0) - (before and 1 or 0)
      expiries.changed(self, row, before, after)
    end
  end
  if heads >= HAS_DEADLINES then
    self:index_deadline(row, old and keys.first_deadline(old), value and keys.first_deadline(value))
  end
  if self.resized and (may_be_large(old) or may_be_large(value)) then
    self.resized[row] = true
  end
  if value then
    store:put(row, value)
    if not old then
      count_key(self, self.on_new and keys.key(row))
    end
  elseif old then
    store:delete(row)
    keep_counts(self)
    self.keys = self.keys - 1
  end
end

local function write(self, row, old, value)
  if value and #value > MAX_INLINE and self.chunked_strings and keys.type(value) == keys.STRING
    and keys.string_length(value) > MAX_INLINE then
    value = strings.write_chunks(self, row, old, self:text(value), keys.string_length(value), expiry_of(value))
  end
  if old and byte(old) & IS_COLLECTION ~= 0 then
    self.collections:overwrite(row, old, value)
  end
  self:write_row(row, old, value)
end

local function require_writing(self)
  if not self.writing then
    error(errors.NEEDS_FLAG, 3)
  end
  self.changes = self.changes + 1
end

-- ---- small collections, which are written by `lists`, `sets`, `zsets` and `hashes`

---A command has written one.
---@param key any  a string or a view
---@param created boolean?  there was no such key
function methods:wrote(key, created)
  self.changed, self.changes = true, self.changes + 1
  if created then
    count_key(self, key)
  end
end

---A command has taken elements out of one.
---@param left integer  0: the key is gone
function methods:shrank(left)
  self.changed, self.changes = true, self.changes + 1
  if left == 0 then
    keep_counts(self)
    self.keys = self.keys - 1
  end
end

---From now on small collections are one row: whoever may get a copy of the keys can read that.
function methods:use_packed()
  if not self.packs then
    self.packs = true
    bind_packed(self)
  end
end

---Switches to a keys format, unless that or a later one is in force. The end of the entry stores it.
---@param format integer  at least formats.FIRST_NAMED
function methods:use_format(format)
  if format <= self.format_in_force then
    return
  end
  self:use_packed()
  set_format(self, format)
  for _, own in ipairs(self.emptying_keeps_version and self.list or {}) do
    for _, box in pairs(own.packed) do -- in any order
      box:report_emptied()
    end
  end
end

---A command has changed a collection's elements.
function methods:count_change()
  require_writing(self)
  self.changed = true
end

---A number that no other collection of this node has had.
---@return integer
function methods:next_version()
  require_writing(self)
  keep_counts(self)
  self.version = self.version + 1
  return self.version
end

---Collections get versions above this one from now on.
---@param least integer
function methods:raise_version(least)
  require_writing(self)
  keep_counts(self)
  self.version = math.max(self.version, least)
end

---Writes a key's row. `old` is the value that `find` gave. A long string is split into chunks.
---@param row string
---@param old string?
---@param value string
function methods:put(row, old, value)
  require_writing(self)
  write(self, row, old, value)
end

---Deletes a key's row.
---@param row string
---@param old string
function methods:remove(row, old)
  require_writing(self)
  write(self, row, old, nil)
end

local function move_rows(store, from, to)
  store:copy(from, to)
  store:delete_range(from, keys.past(from))
end

-- The value of a key at `row`, whose elements are under this slot from now on. They may be many.
local function rehome(self, row, value)
  local home, version, count, more = keys.collection(value)
  local at = keys.position(row)
  if home == at then
    return value
  end
  local next_version = self:next_version()
  local from = keys.element_prefix(home, version)
  local to = keys.element_prefix(at, next_version)
  move_rows(self.store, from, to)
  if keys.first_deadline(value) then
    move_rows(self.store, keys.deadline_prefix(from), keys.deadline_prefix(to))
  end
  return keys.collection_value(keys.type(value), expiry_of(value), at, next_version, count, more)
end

---Brings the elements of a large collection into the slot of its key.
---@param row string
---@param value string
function methods:bring_home(row, value)
  require_writing(self)
  self.collections:forget(row)
  self:write_row(row, value, rehome(self, row, value))
end

---Gives a value another key: its elements stay where they are, unless slots move. The other key is at `target`, which
---holds `old`.
---@param row string
---@param value string
---@param target string
---@param old string?
function methods:move(row, value, target, old)
  require_writing(self)
  self.collections:forget(row)
  self:write_row(row, value, nil)
  if self.groups and keys.is_collection(value) then
    value = rehome(self, target, value)
  end
  write(self, target, old, value)
end

-- Deletes a key whose time has come; later, where it must not go now.
local function expire(self, row, old)
  if self.groups and not self.groups:may_expire(row) then
    expiries.changed(self, row, nil, self.now + expiries.RETRY)
    return
  end
  if byte(old) >= HAS_DEADLINES then
    old = self.collections:current(keys.key(row), old)
  end
  write(self, row, old, nil)
  if (expiry_of(old) or self.now) < self.now then
    self.expired = self.expired + 1
    self.on_deleted(row)
  else
    self.expired_fields = self.expired_fields + keys.count(old)
    self.on_fields_expired(keys.key(row), true)
  end
end

-- Whether a key has expired, or all of its fields have.
local function is_due(self, row, value)
  local expiry = expiry_of(value)
  return expiry and expiry < self.now
    or byte(value) >= HAS_DEADLINES and self.collections:has_only_expired_fields(keys.key(row), value)
end

-- The value of a key in any database, and whether its time has come.
local function look(self, database, key)
  local value, err = self.store:get(make_row(keys.kind(byte(self.places, database + 1)), key))
  check(err)
  local expiry = value and expiry_of(value)
  return value, expiry and expiry < self.now or false
end

---Whether a database has a key. It may be another one than that which is selected.
---@param database integer
---@param key string
---@return boolean
function methods:has(database, key)
  local value, has_expired = look(self, database, key)
  return value ~= nil and not has_expired
end

---Whether a key is there only because nobody has deleted it yet.
---@param database integer
---@param key string
---@return boolean
function methods:has_expired(database, key)
  return (select(2, look(self, database, key)))
end

---Whether a field of a hash has expired since a time, and is not reclaimed yet.
---@param database integer
---@param key string
---@param since integer  milliseconds since the epoch
---@return boolean
function methods:has_lost_fields(database, key, since)
  local value = look(self, database, key)
  local first = value and keys.first_deadline(value)
  if first and keys.is_packed(value) then
    return deadlines.count_packed(value, math.max(since, first), self.now) > 0
  end
  return first ~= nil and deadlines.count_between(self.store, keys.element_prefix(keys.collection(value)),
    math.max(since, first), self.now, 1) > 0
end

function methods:meet_expired(row, value)
  if self.writing then
    expire(self, row, value)
  else
    self.on_expired(row)
  end
end

---Deletes a key, if its time has come.
---@param row string
function methods:expire_row(row)
  require_writing(self)
  local value, err = self.store:get(row)
  check(err)
  if value and is_due(self, row, value) then
    expire(self, row, value)
  end
end

---The whole string of a row's value; "" where there is none. Raises WRONGTYPE.
---@param value string?
---@return string
function methods:text(value)
  if value == nil then
    return ""
  end
  local head = byte(value)
  if head == keys.STRING then
    return sub(value, 2)
  elseif head & 0x0F ~= keys.STRING then
    error(errors.WRONGTYPE, 0)
  elseif head & IS_COLLECTION ~= 0 then
    return strings.read(self, value, 0, math.maxinteger)
  end
  return sub(value, keys.payload_start(value))
end

---Where the text begins in the value of a string's row. Raises WRONGTYPE. REQUIRES: it is inline (strings.inline).
---@param value string
---@return integer position
function methods.payload_start(_, value)
  assert(not keys.is_chunked_string(value), "the text of a chunked string is not in its meta row")
  return keys.type(value) == keys.STRING and keys.payload_start(value) or error(errors.WRONGTYPE, 0)
end

-- ---- by key

-- Whether a key's time has come.
local function is_gone(self, key, value)
  local row = make_row(self.kind, (words(key)))
  if is_due(self, row, value) then
    self:meet_expired(row, value)
    return true
  end
  return false
end

---Returns the string at `key`, or nil if the key does not exist. Raises WRONGTYPE for other types. If `key` is a view,
---the result may be one.
---@param key any  a string or a view
---@return string?
function methods:get(key)
  local text, value = self.get_row(self.rows, key, PLAIN, self.now)
  if text then
    self.hits = self.hits + 1
    return text
  end
  return self:get_other(key, value)
end

---The rest of `get`, if the key's row is no live inline string.
---@param key any  a string or a view
---@param value string?  the row's value
---@return string?
function methods:get_other(key, value)
  if value and not is_gone(self, key, value) then
    self.hits = self.hits + 1
    return self:text(value)
  end
  self:miss(key)
  return nil
end

---Counts a lookup that found nothing.
---@param key string
function methods:miss(key)
  self.misses = self.misses + 1
  if self.on_miss and not self.writing then
    self.on_miss((words(key)))
  end
end

---Sets a string, replacing a value of any type. Without `expiry`, the key does not expire. It sends no keyspace event.
---@param key any   a string or a view
---@param text any  a string or a view
---@param expiry? integer  milliseconds since the epoch
function methods:set(key, text, expiry)
  if not expiry and self.writing then -- over nothing, or over a string without expiry: one call does it
    local head = self.put_row(self.rows, key, PLAIN, text, NOT_PLAIN)
    if head == nil then
      count_key(self, key)
      head = 0
    end
    if head & NOT_PLAIN == 0 then
      self.changed, self.changes = true, self.changes + 1
      return
    end
  end
  self:set_expiry(key, expiry, text)
end

---As `set` without expiry for each pair of a list, {key, text, key, text, …}, or of a view of one.
---@param list any
function methods:set_list(list)
  local at, count = 1, resp.count(list)
  while at < count do
    if self.writing and not self.on_new then -- up to a key that is more than a plain string
      local next_at, created = self.rows:put_list(list, at, PLAIN, NOT_PLAIN)
      if next_at > at then
        keep_counts(self)
        self.keys, self.changes = self.keys + created, self.changes + (next_at - at) // 2
        self.changed = true
      end
      at = next_at
    end
    if at < count then
      list = type(list) == "table" and list or { words(list) }
      self:set(list[at], list[at + 1])
      at = at + 2
    end
  end
end

---Adds to the integer that the string at `key` spells, and keeps its expiry. A missing key counts as 0.
---@param key any  a string or a view
---@param by integer
---@return integer? sum  nil, without a change, if it is no integer, has expired, or the sum exceeds 64 bits
function methods:add(key, by)
  if not self.writing then
    return nil
  end
  local sum, created = self.add_row(self.rows, key, PLAIN, by, self.now)
  if sum then
    self.changed, self.changes = true, self.changes + 1
    if created then
      count_key(self, key)
    end
  end
  return sum
end

---Writes a row of the node's own, beside the keys; nil deletes it.
---@param row string  from 0xFF on
---@param value string?
function methods:put_own(row, value)
  require_writing(self)
  self.changed = true
  if value then
    self.store:put(row, value)
  else
    self.store:delete(row)
  end
end

---A row as the store has it. Raises if it cannot be read.
---@param row string
---@return string?
function methods:stored(row)
  local value, err = self.store:get(row)
  check(err)
  return value
end

---Deletes a key of any type. It sends no keyspace event.
---@param key string
---@return boolean existed
function methods:delete(key)
  local row, old = self:find(key)
  if old == nil then
    return false
  end
  self:remove(row, old)
  return true
end

---Deletes a key that is one row, or a string.
---@param key any  a string or a view
---@return boolean? existed  nil: it takes more than that
function methods:delete_row(key)
  local existed, expiry = self.remove_key(self.rows, key, self.now, HAS_ROWS)
  if existed then
    keep_counts(self)
    self.keys, self.expires = self.keys - 1, self.expires - (expiry and 1 or 0)
    self.changed, self.changes = true, self.changes + 1
    if expiry and expiries.is_long(self, expiry) then
      expiries.changed(self, make_row(self.kind, (words(key))), expiry, nil)
    end
  elseif existed == nil and self.chunked_strings then
    local row, old = self:find((words(key)))
    if old and keys.is_chunked_string(old) then
      self:remove(row, old)
      return true
    end
  end
  return existed
end

---Whether there is such a key, and when it expires.
---@param key any  a string or a view
---@return boolean exists
---@return integer? expiry  milliseconds since the epoch; nil: never
function methods:expiry(key)
  local exists, expiry = self.rows:expiry(key, self.now, HAS_DEADLINES)
  if exists == nil then -- its time has come, or perhaps that of its fields
    local _, value = self:find((words(key)))
    return value ~= nil, value and expiry_of(value)
  end
  return exists, expiry
end

---The type of a key; nil if there is none.
---@param key any  a string or a view
---@return integer?
function methods:type(key)
  local head = self.rows:head(key, self.now, HAS_DEADLINES) or byte(select(2, self:find((words(key)))) or "")
  return head and head >= 0 and head & slot.TYPE or nil
end

---Sets when a key expires, and what it holds.
---@param key any  a string or a view
---@param at? integer  milliseconds since the epoch; nil: never
---@param text? any  a string or a view: that is what it holds from now on, also where there was no such key
---@return boolean existed
function methods:set_expiry(key, at, text)
  require_writing(self)
  local existed, before, row = self.expire_key(self.rows, key, self.now,
    self.chunked_strings and NOT_ONE_ROW or IS_COLLECTION, at, text)
  if existed == nil then -- it has or gets element rows, or its time has come
    local old
    row, old = self:find((words(key)))
    if before then -- the length of a long text, which stays a view: a copy would drive the garbage collector
      write(self, row, old, strings.write_chunks(self, row, old, text, before, at))
    elseif old or text then
      write(self, row, old, text and string_value(words(text), at) or keys.with_expiry(old, at))
    end
    return old ~= nil
  elseif not existed and not text then
    return false
  elseif not existed then
    count_key(self, key)
  end
  if (before == nil) ~= (at == nil) then
    keep_counts(self)
    self.expires = self.expires + (at and 1 or -1)
  end
  if row or before ~= at and not self.packs then
    expiries.changed(self, row or make_row(self.kind, (words(key))), before, at)
  end
  self.changed = true
  return existed
end

---Deletes a key in whose place a value is stored at once: that is told as no new key. REQUIRES: it is.
---@param key string
---@return boolean existed
function methods:make_way(key)
  local existed = self:delete(key)
  self.replaced = existed and key or nil
  return existed
end

---Returns whether a key of any type exists. The lookup counts as a keyspace hit or miss.
---@param key any  a string or a view
---@return boolean
function methods:exists(key)
  if not self:expiry(key) then
    self:miss(key)
    return false
  end
  self.hits = self.hits + 1
  return true
end

-- ---- walking

---How many slots its keys are in, from 0 on.
---@return integer
function methods:slots()
  return self.home and 1 or keys.SLOTS
end

---Where a meta row is, for `walk`.
---@param row string
---@return integer slot, integer hash
function methods:position(row)
  local at, hash = keys.position(row)
  return at - (self.home or 0), hash
end

local KEY_BYTES = 256 -- that are copied in the time that a key takes beside its value
local NO_FILTER = { left = 1 }

---Lets a walk pass over keys without a visit, as far as that saves time: `visit` must still test the pattern.
---@class lunode.kv.key_filter
---@field pattern string?
---@field left integer  counts down for each key that is passed over, but not below 1

---@alias lunode.kv.key_visitor fun(row: string, head: string, size: integer): boolean?

-- The head of a small hash lacks the deadlines of its fields, which matter once the first one is due.
local function with_deadlines(self, row, head)
  local first = byte(head) >= HAS_DEADLINES and keys.is_packed(head) and keys.first_deadline(head)
  return first and first < self.now and self:stored(row) or head
end

-- Walks adjacent meta rows. Returns the row at which the next ones can begin, or true if `visit` has ended the walk.
local function walk_rows(self, from, to, visit, filter)
  local next_key, _, _, scan = self.store:scan_keys(from, to)
  local _ <close> = scan
  while true do
    local skipped, bytes, row, head, size = next_key(self.now, filter.pattern, filter.left - 1)
    filter.left, self.walked = filter.left - skipped, self.walked + bytes + skipped * KEY_BYTES
    if not row then
      return to
    elseif byte(row, 3) ~= keys.META then
      return keys.seek(keys.position(row) + (byte(row, 3) < keys.META and 0 or 1), 0)
    end
    self.walked = self.walked + size + KEY_BYTES
    if byte(head) >= 0x10 and is_due(self, row, with_deadlines(self, row, head)) then
      self:meet_expired(row, self.writing and assert(self.store:get(row)) or head)
    elseif visit(row, head, size) then
      return true
    end
  end
end

---Visits the keys from (slot, hash) on, in order, until `visit` returns true. It gets the size of the row's value and
---its head: the type, the expiry, the count of a small collection, and the whole value of a large one.
---@param first integer  a slot
---@param hash integer
---@param visit lunode.kv.key_visitor
---@param filter? lunode.kv.key_filter
function methods:walk(first, hash, visit, filter)
  local from = keys.seek((self.home or 0) + first, hash) ---@type string|true
  local _, to = keys.ranges(self.place)
  local hidden, past_hidden
  if self.groups then
    hidden, past_hidden = self.groups:arriving()
  end
  while from ~= true and from < to do
    if hidden and from >= hidden and from < past_hidden then
      from = past_hidden
    else
      from = walk_rows(self, from, hidden and from < hidden and hidden or to, visit, filter or NO_FILTER)
    end
  end
end

-- ---- expiry in the background

---Deletes keys whose time has come.
---@param limit integer  of them, about
function methods:expire_due(limit)
  require_writing(self)
  expiries.expire_due(self, limit, expire)
end

-- ---- rows that come and go together: who writes them, or deletes them, tells here what is derived from them

---What is remembered of keys may not be so any more.
function methods:forget_cached()
  require_writing(self)
  self.changed = true
  self.collections:save()
  self.collections:drop()
  resize_all(self)
end

---There are so many more keys, or fewer.
---@param count integer
---@param expires integer
function methods:add_counts(count, expires)
  keep_counts(self)
  self.keys, self.expires = self.keys + count, self.expires + expires
end

---A key's row was written with another expiry than before.
---@param row string
---@param before integer?
---@param after integer?
function methods:index_expiry(row, before, after)
  expiries.changed(self, row, before, after)
end

---The first field deadline of a hash has changed.
---@param row string
---@param before integer?
---@param after integer?
function methods:index_deadline(row, before, after)
  expiries.deadline_changed(self, row, before, after)
end

-- ---- flush

local function forget_keys(self)
  keep_counts(self)
  self.collections:drop()
  self.keys, self.expires = 0, 0
  resize_all(self)
end

---Deletes all keys at once, or those of all databases.
---@param all? boolean
function methods:flush(all)
  require_writing(self)
  self.changed = true
  databases.flush(self, all or false, forget_keys)
end

-- ---- what a command does, as a whole

---A command with the flag "write" begins.
function methods:begin()
  self.begin_rows(self.store)
  self.collections:begin()
  self.writing, self.changed, self.saved = true, false, false
end

---It is done.
---@return boolean changed  it has changed something
function methods:finish()
  self.writing = false
  if self.changed then
    return true
  elseif self.collections.grown == self.collections.command or self.savepoint then
    self:rollback() -- of small collections that were given rows, perhaps in another database
  elseif self.saved then
    self.version = self.saved_version -- this command is in no log
  end
  return false
end

local function restore(self)
  if self.saved then
    self.keys, self.expires = self.saved_keys, self.saved_expires
    self.version = math.min(self.version, self.saved_version)
    self.saved = false
  end
  self.collections:rollback()
  expiries.rollback(self)
end

---It failed: undoes what it wrote.
function methods:rollback()
  self.store:rollback()
  if self.savepoint then
    databases.rollback(self, restore)
  end
  restore(self)
  self.writing = false
  self.on_rollback()
end

---Calls the handler of a write command for a command that is not logged, and raises if it tries to change anything.
---For speed, many handlers never check `writing`, so the store itself refuses their writes.
---@param handler function
---@param ... any
---@return any reply
function methods:without_writes(handler, ...)
  local changed, records, on_expired = self.changed, self.records, self.on_expired
  self:begin()
  self.writing, self.on_expired = false, nothing -- a deletion would be a write
  self.refuses_writes = true
  self.store:refuse_writes(true)
  local ok, value = xpcall(handler, errors.with_traceback, ...)
  self.refuses_writes = nil
  local has_written = self.store:refuse_writes(false) or self.changed
  if has_written or not ok then
    self.records = true -- as for any command that no log has, the rollback must leave no trace
    restore(self)
  end
  self.changed, self.records, self.on_expired = changed, records, on_expired
  if has_written or not ok then
    error(has_written and errors.NEEDS_FLAG or value, 0)
  end
  return value
end

---Calls a function as a command that writes, then undoes it and forgets all that it left in memory.
---REQUIRES: nothing was written since `save_counts`.
---@param fn fun()
function methods:try(fn)
  local hits, misses, expired, changes, number = self.hits, self.misses, self.expired, self.changes, self.number
  local expired_fields, places, version = self.expired_fields, self.places, self.version
  self:begin()
  fn()
  self:rollback()
  self.places, self.version = places, version -- as they were before the first `try_next`
  databases.reset(self)
  self:select(number)
  self.due, self.changed, self.expired_fields = {}, false, expired_fields
  self.hits, self.misses, self.expired, self.changes = hits, misses, expired, changes
end

---Within `try`: ends a command as the executor would, and begins another one.
---@param has_failed boolean
---@return boolean begun  false: only the end of `try` can undo the command
function methods:try_next(has_failed)
  if has_failed or not self.changed and (self.collections.grown == self.collections.command or self.savepoint) then
    if not self.store:restore() then
      return false
    elseif self.savepoint then
      databases.rollback(self, restore)
    end
    restore(self)
    self.on_rollback(true)
  elseif not self.changed and self.saved then
    self.version = self.saved_version
  end
  self.store:save()
  self.collections:begin()
  self.changed, self.saved = false, false
  return true
end

---Within `try`, between two commands: calls a function that may select another database for the next one.
---@param fn function
---@param ... any
function methods:try_between(fn, ...)
  self.writing = false
  fn(...)
  self.collections:begin()
  self.writing, self.saved = true, false
end

local function save_own(self)
  self.collections:save()
  if self.keys ~= self.stored_keys or self.expires ~= self.stored_expires then
    self.store:put(keys.count_row(self.place), keys.count_value(self.keys, self.expires))
    self.stored_keys, self.stored_expires = self.keys, self.expires
  end
end

local function format_to_store(self)
  if self.has_newest_format then -- as nearly always
    return keys.FORMAT
  elseif self.format_in_force >= formats.FIRST_NAMED then
    return tostring(self.format_in_force)
  end
  return self.packs and keys.PACKED_FORMAT or self.format
end

---The counts into the store: at the end of each entry of the log.
function methods:save_counts()
  self.savepoint = false -- `finish` acts on it, and a member that restarts has none
  if self.dirty[1] then
    databases.save_dirty(self, save_own)
  end
  save_own(self)
  if self.due[1] then
    expiries.save(self)
  end
  local format = format_to_store(self)
  if format ~= self.format then
    self.store:put(keys.FORMAT_ROW, format)
    self.format = format
  end
  if self.version ~= self.stored_version then
    self.store:put(keys.VERSION_ROW, keys.version_value(self.version))
    self.stored_version = self.version
  end
end

return M
