-- The deadlines of hash fields: reading and setting them, and reclaiming expired fields. Knows no commands; kv.keys has
-- the layout.
--
-- A field has expired if its deadline is before `db.now`. Reads must skip such fields, because only logged commands can
-- delete them. A hash's `more` is a lower bound of its first deadline, or 0 if it has none: so callers test `c.more`
-- first, and other hashes pay nothing. The bound is raised only when it is due, which keeps refreshing a TTL cheap.
--
-- From keys format 8, a small hash has its deadlines in its one row, which `db.hashes` reads and writes while no field
-- has expired. A command that opens such a hash gets the rows of a large one, and if it changes them, they stay.
local buggify = require "lunode.buggify"
local keys = require "lunode.kv.keys"

local pack, sub, unpack = string.pack, string.sub, string.unpack

local M = {}

M.MAX = (1 << 46) - 1 -- milliseconds since the epoch, as in Redis

local BY_FIELD, BY_TIME, TIME = "f", "t", ">i8"
local TIME_AT = keys.ELEMENT_PREFIX_BYTES + 2 -- in a row by time
local HASH_BYTES = 4
-- Writes reclaim fields too, so that a hash with many writes does not outrun the background expiry.
local RECLAIMED_PER_WRITE = buggify.value("kv fields reclaimed", 16, 1)

local last_deadline, last_time = 0, "" -- the fields of a command share a deadline, which is encoded once

local function by_time(prefix, at)
  return keys.deadline_prefix(prefix) .. BY_TIME .. pack(TIME, at)
end

---What is cached of a hash with deadlines, in `c.index`.
---@class lunode.kv.deadline_index
---@field by_field string  row prefixes
---@field by_time string
---@field before integer  the time of the last `count_expired`
---@field expired integer  deadlines before that time

---@param c lunode.kv.collection
---@return lunode.kv.deadline_index
local function new_index(c)
  c.index = {
    by_field = keys.deadline_part(c.home, c.version, BY_FIELD),
    by_time = keys.deadline_part(c.home, c.version, BY_TIME), before = 0, expired = 0,
  }
  return c.index
end

-- ---- reading

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param field string
---@return integer? deadline
function M.get(db, c, field)
  local value = c.more ~= 0 and db.members:get((c.index or new_index(c)).by_field, field)
  return value and unpack(TIME, value) or nil
end

---All deadlines of a hash, including those of expired fields that are not reclaimed yet.
---@param store lunode.store_handle|lunode.snapshot
---@param prefix string  of the hash's elements
---@return table<string, integer>
function M.all(store, prefix)
  local start, deadlines = keys.deadline_prefix(prefix) .. BY_FIELD, {}
  for row, value in store:scan(start, keys.past(start)) do
    deadlines[sub(row, #start + HASH_BYTES + 1)] = unpack(TIME, value)
  end
  return deadlines
end

---How many deadlines are at `from` or later, and before `to`.
---@param store lunode.store_handle
---@param prefix string  of the hash's elements
---@param from integer
---@param to integer
---@param limit? integer
---@return integer
function M.count_between(store, prefix, from, to, limit)
  return from < to and store:count(by_time(prefix, from), by_time(prefix, to), limit) or 0
end

---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param field string
---@return boolean
function M.has_expired(db, c, field)
  return c.more ~= 0 and c.more < db.now and (M.get(db, c, field) or db.now) < db.now
end

---How many fields have expired and are not reclaimed yet. The count is cached and updated incrementally, so that a
---large backlog is not counted again by each command.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@return integer
function M.count_expired(db, c)
  local now = db.now
  if c.more == 0 or c.more >= now then
    return 0
  end
  local index = c.index or new_index(c)
  index.expired = index.expired + M.count_between(db.store, c.prefix, math.max(index.before, c.more), now)
    - M.count_between(db.store, c.prefix, now, index.before) -- an entry's time can be before that of the last read
  index.before = now
  return index.expired
end

-- ---- writing; the caller then calls db.collections:changed(c)

local function set_first(db, c, first)
  if c.stored then -- otherwise it is indexed when its meta row is written
    db:index_deadline(keys.row(c.key, db.kind), c.more ~= 0 and c.more or nil, first)
  end
  c.more = first or 0
end

---Removes a field's deadline.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param field string
---@return boolean had_one
function M.clear(db, c, field)
  if c.more == 0 then
    return false
  end
  local index = c.index or new_index(c)
  local old = db.members:unindex(index.by_field, field, index.by_time)
  if old and not db.writing then -- the write has discarded any lent rows, so the command must not continue
    db:count_change()
  elseif old and unpack(TIME, old) < index.before then
    index.expired = index.expired - 1
  end
  return old ~= nil
end

---REQUIRES: the field exists, and keys format 4 is in force.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param field string
---@param deadline integer
function M.set(db, c, field, deadline)
  assert(db.commands_of_7_4 and deadline > 0, "a field deadline that cannot be stored")
  local index = c.index or new_index(c)
  if c.more == 0 and not c.stored then
    db.store:fresh(index.by_field)
  end
  if deadline ~= last_deadline then
    last_deadline, last_time = deadline, pack(TIME, deadline)
  end
  local old, before = db.members:index(index.by_field, field, index.by_time, last_time), index.before
  if before > 0 then
    index.expired = index.expired + (deadline < before and 1 or 0) - (old and unpack(TIME, old) < before and 1 or 0)
  end
  if c.more == 0 or deadline < c.more then
    set_first(db, c, deadline)
  end
end

-- ---- small hashes

---How many deadlines of a small hash are at `from` or later, and before `to`.
---@param value string  of its row
---@param from integer  a field without a deadline has the time 0
---@param to integer
---@return integer
function M.count_packed(value, from, to)
  local count = 0
  for _, deadline in ipairs(select(2, keys.split_packed(value)) or {}) do
    count = count + (deadline >= from and deadline < to and 1 or 0)
  end
  return count
end

---Writes the deadline rows of a small hash that is being opened.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param content string  its fields and values, as kv.data.elements packs them
---@param times integer[]
function M.fill(db, c, content, times)
  local index, at = new_index(c), 1
  for _, deadline in ipairs(times) do
    local field, _, next_at = unpack(">s4s4", content, at)
    at = next_at
    if deadline ~= 0 then
      db.members:index(index.by_field, field, index.by_time, pack(TIME, deadline))
    end
  end
end

---Completes a write of `db.hashes` that has set a deadline.
---@param db lunode.kv.db
---@param key string
---@param before integer  the hash's `more` before the write
---@param deadline integer
function M.index_packed(db, key, before, deadline)
  assert(db.small_hash_deadlines, "a field deadline that cannot be stored")
  if before == 0 or deadline < before then
    db:index_deadline(keys.row(key, db.kind), before ~= 0 and before or nil, deadline)
  end
end

-- ---- reclaiming

local function delete_field(db, c, field)
  M.clear(db, c, field)
  assert(db.members:delete(c.prefix, field), "a deadline without its field")
  c.count = c.count - 1
end

-- Deletes up to `limit` expired fields and makes `more` exact. Returns how many.
local function delete_oldest(db, c, limit)
  local rows = db.store:collect(by_time(c.prefix, c.more), by_time(c.prefix, math.maxinteger), "keys", limit + 1)
  local count, first = 0, nil
  for _, row in ipairs(rows) do
    local deadline, field_at = unpack(TIME, row, TIME_AT)
    if deadline >= db.now or count == limit then
      first = deadline
      break
    end
    delete_field(db, c, sub(row, field_at))
    count = count + 1
  end
  set_first(db, c, first)
  return count
end

local function report(db, key, count)
  if count > 0 then
    db.expired_fields = db.expired_fields + count
    db.on_fields_expired(key, false)
  end
  return count
end

local function finish(db, c, count)
  assert(c.count > 0, "a hash whose fields have all expired was opened")
  db.collections:changed(c)
  return report(db, c.key, count)
end

---Deletes expired fields in the background, and reschedules the hash. REQUIRES: `c.more` is due.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param limit integer
---@return integer count
function M.reclaim(db, c, limit)
  return finish(db, c, delete_oldest(db, c, limit))
end

---The same for all expired fields of a small hash, which stays small. REQUIRES: some field has not expired.
---@param db lunode.kv.db
---@param row string
---@param value string
---@return integer count
function M.reclaim_packed(db, row, value)
  local payload, times = keys.split_packed(value)
  local content = db.hashes:unpack(payload, 1) or error(("the small collection %q is damaged"):format(keys.key(row)), 0)
  local entries, kept, first, at = {}, {}, nil, 1
  for _, deadline in ipairs(assert(times)) do
    local _, _, next_at = unpack(">s4s4", content, at)
    if deadline == 0 or deadline >= db.now then
      entries[#entries + 1], kept[#kept + 1] = sub(content, at, next_at - 1), pack(TIME, deadline)
      first = deadline ~= 0 and math.min(deadline, first or deadline) or first
    end
    at = next_at
  end
  local rest = assert(db.hashes:pack(table.concat(entries)))
  if first then
    rest = pack(">Bi8", rest:byte() | keys.HAS_DEADLINES, first) .. sub(rest, 2) .. table.concat(kept)
  end
  db:put(row, value, keys.with_expiry(rest, keys.expiry(value)))
  return report(db, keys.key(row), #times - #kept)
end

---Deletes those fields of a write command that have expired, so that the command need not check them, and a few others.
---@param db lunode.kv.db
---@param c lunode.kv.collection
---@param args string[]
---@param first integer  the position of the first field
---@param step integer
function M.reclaim_named(db, c, args, first, step)
  if M.count_expired(db, c) == 0 then
    return
  end
  local count = delete_oldest(db, c, RECLAIMED_PER_WRITE)
  for i = first, #args, step do
    if M.has_expired(db, c, args[i]) then
      delete_field(db, c, args[i])
      count = count + 1
    end
  end
  finish(db, c, count)
end

return M
