-- Reads and writes parts of strings, whether they are stored in their meta row or in chunks (kv.keys).
--
-- Functions take the value of the meta row, as db:find or `find` returns it. For a chunked string it is the only state:
-- nothing is cached, so a rollback of the store undoes everything.
local bits = require "lunode.bits"
local buggify = require "lunode.buggify"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"

local CHUNK, MAX_INLINE = keys.STRING_CHUNK, keys.MAX_INLINE_STRING
local is_chunked, payload_start = keys.is_chunked_string, keys.payload_start

-- Chunks that a replacement deletes one by one; a much shorter string gets new chunks
local MAX_TRIMMED = buggify.value("kv chunks trimmed", 64, 0)
local MAX_BLOCK = 16 * CHUNK -- bytes that `blocks` reads at once
local MAX_OPERANDS = 16 -- strings that `combine` holds at once

local M = {}

---A reference to an inline string that was not copied out of the store. It is valid until the key is written.
---@class lunode.kv.string_reference
---@field row string
---@field start integer  offset of the text in the row's value
---@field size integer   length of the row's value

---@alias lunode.kv.string_value string|lunode.kv.string_reference

---Like db:find, for a command that reads or writes only a part of a string.
---@param db lunode.kv.db
---@param key string
---@return string row, lunode.kv.string_value? value
function M.find(db, key)
  local row, value, size = db:find_prefix(key)
  if value and size then
    return row, { row = row, start = payload_start(value) - 1, size = size }
  end
  return row, value
end

---Like `find`, but counts a hit or a miss.
---@param db lunode.kv.db
---@param key string
---@return lunode.kv.string_value?
function M.lookup(db, key)
  local _, value = M.find(db, key)
  if value then
    db.hits = db.hits + 1
  else
    db:miss(key)
  end
  return value
end

---The length of a string; 0 if there is none. Raises WRONGTYPE.
---@param value lunode.kv.string_value?
---@return integer
function M.length(value)
  if type(value) == "table" then
    return value.size - value.start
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
  count = math.min(count, M.length(value) - offset)
  if not value or count <= 0 then
    return ""
  end
  db.touched = db.touched + count
  if type(value) == "table" then
    return (assert(db.store:get_part(value.row, value.start + offset, count)))
  end
  ---@cast value string
  if is_chunked(value) then
    return db.store:read_span(keys.element_prefix(keys.collection(value)), CHUNK, offset, count)
  end
  local start = payload_start(value) + offset
  return value:sub(start, start + count - 1)
end

---Iterates over the bytes from `offset` up to `past` in growing blocks, so that a search that ends early reads little.
---@param db lunode.kv.db
---@param value lunode.kv.string_value
---@param offset integer
---@param past integer  at most the length
---@return fun(): integer?, string?  the offset of a block and its bytes
function M.blocks(db, value, offset, past)
  local size = 512
  return function()
    if offset >= past then
      return nil
    end
    local start, block = offset, M.read(db, value, offset, math.min(size, past - offset))
    offset, size = offset + #block, math.min(4 * size, MAX_BLOCK)
    return start, block
  end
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
  if first <= last and type(value) == "string" and is_chunked(value) then
    db.touched = db.touched + length
    return db.store:count_span(keys.element_prefix(keys.collection(value)), CHUNK, first, last)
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
---@param text string
---@param expiry integer?
---@return string value  of the meta row
function M.write_chunks(db, row, old, text, expiry)
  local home, version = reuse_chunks(db, old, #text)
  if not (home and version) then
    home, version = new_chunks(db, row)
  end
  local count = db.store:write_span(keys.element_prefix(home, version), CHUNK, 0, text, true)
  return keys.collection_value(keys.STRING, expiry, home, version, count, #text)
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
  if type(old) == "table" then
    -- With several patches, several writes would change the store's digest, which members compare.
    if #patches == 2 and old.start + patches[1] + #patches[2] <= MAX_INLINE then
      db:count_change()
      db.touched = db.touched + db.store:put_part(row, old.start + patches[1], patches[2] --[[@as string]])
      return
    end
    old = assert(db.store:get_part(row, 0, old.size))
  end
  ---@cast old string?
  local value = old or keys.string_value ""
  if not is_chunked(value) then
    local start = payload_start(value)
    local reach = patches[#patches - 1] + #patches[#patches]
    if not db.format_4 or math.max(#value - start + 1, reach) <= MAX_INLINE then
      for i = 1, #patches, 2 do
        value = bits.write(value, start - 1 + patches[i], patches[i + 1] --[[@as string]])
        db.touched = db.touched + #value
      end
      return db:put(row, old, value)
    end
    value = M.write_chunks(db, row, nil, value:sub(start), keys.expiry(value))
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
