-- Reads and writes parts of strings, whether they are stored in their meta row or in chunks (kv.keys).
--
-- Functions take the value of the meta row, as db:find or `find` returns it. For a chunked string it is the only state:
-- nothing is cached, so a rollback of the store undoes everything.
local bits = require "lunode.bits"
local buggify = require "lunode.buggify"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"

local CHUNK, MAX_INLINE = keys.STRING_CHUNK, keys.MAX_INLINE_STRING
local is_chunked, payload_start, sub = keys.is_chunked_string, keys.payload_start, string.sub

-- Chunks that a replacement deletes one by one; a much shorter string gets new chunks
local MAX_TRIMMED = buggify.value("kv chunks trimmed", 64, 0)
local MAX_OPERANDS = 16 -- strings that `combine` holds at once

local M = {}

M.MAX_BLOCK = 16 * CHUNK -- bytes that a search should read at once

---An inline string that was not copied out of the store, except for its first bytes. It is valid until the next `find`.
---@class lunode.kv.string_reference
---@field row string
---@field prefix string  of the row's value
---@field start integer  offset of the text in the row's value
---@field size integer   length of the row's value
local FOUND = { row = "", prefix = "", start = 0, size = 0 }

---@alias lunode.kv.string_value string|lunode.kv.string_reference

---Like db:find, for a command that reads or writes only a part of a string.
---@param db lunode.kv.db
---@param key string
---@param counts? boolean  the lookup counts as a hit or a miss
---@return lunode.kv.string_value? value, string row
function M.find(db, key, counts)
  local row, value, size, head = db:find_prefix(key)
  if counts and value then
    db.hits = db.hits + 1
  elseif counts then
    db:miss(key)
  end
  if value and size then
    FOUND.row, FOUND.prefix, FOUND.start, FOUND.size = row, value, head == 0 and 1 or 9, size
    return FOUND, row
  end
  return value, row
end

---The length of a string; 0 if there is none. Raises WRONGTYPE.
---@param value lunode.kv.string_value?
---@return integer
function M.length(value)
  if value == FOUND then
    return FOUND.size - FOUND.start
  end
  ---@cast value string?
  if value and keys.type(value) ~= keys.STRING then
    error(errors.WRONGTYPE, 0)
  end
  return value and keys.string_length(value) or 0
end

---Up to `count` bytes from `offset` on; fewer if the string ends before. Raises WRONGTYPE.
---@param db lunode.kv.db
---@param value lunode.kv.string_value?
---@param offset integer  from 0
---@param count integer
---@return string
function M.read(db, value, offset, count)
  local left = (value == FOUND and FOUND.size - FOUND.start or M.length(value)) - offset
  count = count < left and count or left
  if not value or count <= 0 then
    return ""
  end
  db.touched = db.touched + count
  if value == FOUND then
    local start, prefix = FOUND.start + offset, FOUND.prefix
    return start + count <= #prefix and sub(prefix, start + 1, start + count)
      or assert((db.store:get_part(FOUND.row, start, count)))
  end
  ---@cast value string
  if is_chunked(value) then
    return db.store:read_span(keys.element_prefix(keys.collection(value)), CHUNK, offset, count)
  end
  local start = payload_start(value) + offset
  return value:sub(start, start + count - 1)
end

---Reads a bit, or sets it, if that needs no new or longer row. It is counted as `read` and `write` would count it.
---@param db lunode.kv.db
---@param key any  like the offset and the bit, a string or a view
---@param offset any
---@param bit any  nil: it is only read; otherwise REQUIRES: db.writing
---@return integer? old, integer? size  of the meta row's value; nil if nothing was done
function M.bit(db, key, offset, bit)
  local old, size, written = db.rows:bit(key, db.now, offset, bit)
  if old then
    db.touched = db.touched + 1 + written
    if written > 0 then
      db.changed = true
      db.changes = db.changes + 1
    elseif not bit then
      db.hits = db.hits + 1
    end
  end
  return old, size
end

---Counts the set bits from `first` to `last`.
---@param db lunode.kv.db
---@param value lunode.kv.string_value
---@param first integer
---@param last integer  within the string
---@return integer
function M.count_bits(db, value, first, last)
  local offset = first >> 3
  local length = last // 8 + 1 - offset
  if first <= last and value ~= FOUND and is_chunked(value --[[@as string]]) then
    db.touched = db.touched + length
    return db.store:count_span(keys.element_prefix(keys.collection(value --[[@as string]])), CHUNK, first, last)
  end
  return length > 0 and bits.count(M.read(db, value, offset, length), first & 7, last - offset * 8) or 0
end

---Combines the strings of the keys from `names[first]` on bit by bit. Raises WRONGTYPE.
---@param db lunode.kv.db
---@param operation "and"|"or"|"xor"
---@param names string[]
---@param first integer
---@return string
function M.combine(db, operation, names, first)
  local operands = {}
  for i = first, #names do
    local _, value = db:find(names[i])
    local length = value and is_chunked(value) and keys.string_length(value) or false
    operands[#operands + 1] = value and length and keys.element_prefix(keys.collection(value)) or db:text(value)
    operands[#operands + 1], db.touched = length, db.touched + (length or 0)
    if i == #names or #operands == 2 * MAX_OPERANDS then
      operands = { db.store:combine_spans(operation, CHUNK, table.unpack(operands)), false }
    end
  end
  return operands[1] --[[@as string]]
end

---The value that the meta row would have if it held the whole string. Other values are returned as they are.
---@param db lunode.kv.db
---@param value string?
---@return string?
function M.inline(db, value)
  if value and is_chunked(value) then
    return keys.string_value(M.read(db, value, 0, math.maxinteger), keys.expiry(value))
  end
  return value
end

local function chunks_of(length)
  return (length + CHUNK - 1) // CHUNK
end

---@return integer home, integer version
local function new_chunks(db, row)
  local home, version = db.home or keys.position(row), db:next_version()
  db.store:fresh(keys.element_prefix(home, version))
  return home, version
end

-- A string that is set again and again overwrites its chunks in memory, so that only its last value is flushed.
---@return integer? home, integer? version
local function reuse_chunks(db, old, length)
  if not (old and is_chunked(old)) then
    return nil
  end
  local home, version, _, old_length = keys.collection(old)
  local first, past = chunks_of(length), chunks_of(old_length)
  if past - first > MAX_TRIMMED then
    return nil
  end
  for index = first, past - 1 do
    db.store:delete(keys.element_prefix(home, version) .. (">I4"):pack(index))
  end
  return home, version
end

---Writes the chunks of a whole string. REQUIRES: the caller then puts the result in place of `old`.
---@param db lunode.kv.db
---@param row string
---@param old string?
---@param text any  a string or a view
---@param length integer  of the text
---@param expiry integer?
---@return string value  of the meta row
function M.write_chunks(db, row, old, text, length, expiry)
  local home, version = reuse_chunks(db, old, length)
  if not (home and version) then
    home, version = new_chunks(db, row)
  end
  local count = db.store:write_span(keys.element_prefix(home, version), CHUNK, 0, text, true)
  return keys.collection_value(keys.STRING, expiry, home, version, count, length)
end

local function patch_chunks(db, value, patches)
  local home, version, old_count, old_length = keys.collection(value)
  local prefix, count, length = keys.element_prefix(home, version), old_count, old_length
  for i = 1, #patches, 2 do
    count = count + db.store:write_span(prefix, CHUNK, patches[i], patches[i + 1])
    length = math.max(length, patches[i] + #patches[i + 1])
    db.touched = db.touched + CHUNK + #patches[i + 1]
  end
  return count == old_count and length == old_length and value
    or keys.collection_value(keys.STRING, keys.expiry(value), home, version, count, length)
end

---Overwrites parts of a string, which is created or padded with zeros as needed. REQUIRES: `old` is a string or nil.
---@param db lunode.kv.db
---@param row string
---@param old lunode.kv.string_value?
---@param patches (integer|string)[]  offset, bytes, offset, bytes, …; the last one reaches furthest
function M.write(db, row, old, patches)
  if old == FOUND then
    -- With several patches, several writes would change the store's digest, which members compare.
    if #patches == 2 and FOUND.start + patches[1] + #patches[2] <= MAX_INLINE then
      db:count_change()
      db.touched = db.touched + db.store:put_part(row, FOUND.start + patches[1], patches[2] --[[@as string]])
      return
    end
    old = assert(db.store:get_part(row, 0, FOUND.size))
  end
  ---@cast old string?
  local value = old or keys.string_value ""
  if not is_chunked(value) then
    local start = payload_start(value)
    local reach = patches[#patches - 1] + #patches[#patches]
    if not db.chunked_strings or math.max(#value - start + 1, reach) <= MAX_INLINE then
      for i = 1, #patches, 2 do
        value = bits.write(value, start - 1 + patches[i], patches[i + 1] --[[@as string]])
        db.touched = db.touched + #value
      end
      return db:put(row, old, value)
    end
    value = M.write_chunks(db, row, nil, value:sub(start), #value - start + 1, keys.expiry(value))
  end
  value = patch_chunks(db, value, patches)
  if value == old then
    return db:count_change()
  end
  db:put(row, old, value)
end

---Copies the chunks of a string for a new key of the selected database.
---@param db lunode.kv.db
---@param row string  of the new key
---@param value string  of a chunked string
---@return string value  of the new key's meta row
function M.copy_chunks(db, row, value)
  local from_home, from_version, count, length = keys.collection(value)
  local home, version = new_chunks(db, row)
  db.store:copy(keys.element_prefix(from_home, from_version), keys.element_prefix(home, version))
  return keys.collection_value(keys.STRING, keys.expiry(value), home, version, count, length)
end

return M
