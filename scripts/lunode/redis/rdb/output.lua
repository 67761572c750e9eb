-- Writes Redis's RDB format, as rdb.lua and rdb/streams.lua describe it. Values use the plain, uncompressed encodings,
-- which all versions load, and are taken in batches, so that a value need not fit into memory.
local bytes = require "lunode.rdb_bytes"

local char, pack, unpack = string.char, string.pack, string.unpack
local write_strings = bytes.write_strings

local M = {}

---The differences between the servers that load the output.
---@class lunode.redis.rdb.dialect
---@field short_trailers boolean  see lunode.rdb_bytes.write_stream_node
---@field is_valkey boolean

---@type table<string, lunode.redis.rdb.dialect>
M.DIALECTS = {
  ["redis-7"] = { short_trailers = false, is_valkey = false },
  ["redis-8.8"] = { short_trailers = true, is_valkey = false },
  ["valkey-9.0"] = { short_trailers = false, is_valkey = true },
  ["valkey-9.1"] = { short_trailers = true, is_valkey = true },
}

-- The versions of Redis 5.0, 7.0 and 7.4, and of Valkey 9.
M.BASE_VERSION, M.VERSION_7, M.FIELD_EXPIRY_VERSION, M.VALKEY_VERSION = 9, 10, 12, 80

local TYPES = { string = 0, list = 1, set = 2, hash = 4, zset = 5, stream = 19 }
local REDIS_EXPIRING_HASH, VALKEY_EXPIRING_HASH = 24, 22
local LIBRARY, SIZES, EXPIRY_MS, DATABASE = "\xF5", "\xFB", "\xFC", "\xFE"

---How many entries a node of a stream has. Redis trims approximately by whole nodes.
M.NODE_ENTRIES = 100

---@class lunode.redis.rdb.output
---@field version integer  the lowest one that covers all output so far
---@field needs_dialect boolean  whether a stream has an element that only servers of this dialect can read
---@field private dialect lunode.redis.rdb.dialect
---@field private emit fun(bytes: string)
---@field private name string  the encoded key of the next value; "" in a payload
local methods = {}
local metatable = { __index = methods, __name = "lunode.redis.rdb.output" }

---@param n integer  unsigned
---@return string
local function length(n)
  if n >> 6 == 0 then
    return char(n)
  elseif n >> 14 == 0 then
    return pack(">I2", 0x4000 | n)
  end
  return n >> 32 == 0 and pack(">BI4", 0x80, n) or pack(">Bi8", 0x81, n)
end

---@param text string
---@return string
local function encode(text)
  return length(#text) .. text
end

---@param id string
---@return string
local function encode_id(id)
  local ms, seq = unpack(">i8i8", id)
  return length(ms) .. length(seq)
end

---@private
---@param number integer  the type's
---@param version integer  that introduced it
---@param head string  the value's first bytes
function methods:begin_value(number, version, head)
  self.version = math.max(self.version, version)
  self.emit(char(number) .. self.name .. head)
end

-- ---------------------------------------------------------------- the records of a file

---@param code string
function methods:library(code)
  self.version = math.max(self.version, M.VERSION_7)
  self.emit(LIBRARY .. encode(code))
end

---@param number integer
---@param keys integer  about how many follow
---@param expiring integer
function methods:database(number, keys, expiring)
  self.emit(DATABASE .. length(number) .. SIZES .. length(keys) .. length(expiring))
end

---Names the next value.
---@param key string
---@param expiry integer?
function methods:key(key, expiry)
  if expiry then
    self.emit(EXPIRY_MS .. pack("<i8", expiry))
  end
  self.name = encode(key)
end

---Writes string keys without an expiry time. The arguments are those of lunode.rdb_bytes.write_plain_keys.
---@param items string[]
---@param key_skip integer
---@param value_skip integer
function methods:plain_keys(items, key_skip, value_skip)
  self.emit(bytes.write_plain_keys(items, key_skip, value_skip))
end

-- ---------------------------------------------------------------- values

---@param text string
function methods:string(text)
  self:begin_value(TYPES.string, M.BASE_VERSION, length(#text))
  self.emit(text)
end

---Begins a collection. Calls of `items` must supply exactly `count` elements.
---@param type string  "list", "set", "hash" or "zset"
---@param count integer
function methods:collection(type, count)
  self:begin_value(TYPES[type], M.BASE_VERSION, length(count))
end

---@param items (string|number)[]  as in lunode.redis.value
function methods:items(items)
  self.emit(write_strings(items))
end

---The same for elements as lunode.rdb_bytes.write_framed takes them.
---@param content string
---@param scored boolean
function methods:framed_items(content, scored)
  self.emit(bytes.write_framed(content, scored))
end

---Begins a hash in which fields expire. Calls of `expiring_field` must supply exactly `count` fields.
---@param count integer
---@param earliest integer  the earliest expiry time of a field
function methods:expiring_hash(count, earliest)
  if self.dialect.is_valkey then
    self:begin_value(VALKEY_EXPIRING_HASH, M.VALKEY_VERSION, length(count))
  else
    self:begin_value(REDIS_EXPIRING_HASH, M.FIELD_EXPIRY_VERSION, pack("<i8", earliest) .. length(count))
  end
end

---@param field string
---@param value string
---@param expiry integer?
---@param earliest integer  as given to `expiring_hash`
function methods:expiring_field(field, value, expiry, earliest)
  local pair = encode(field) .. encode(value)
  self.emit(self.dialect.is_valkey and pair .. pack("<i8", expiry or -1)
    or length(expiry and expiry - earliest + 1 or 0) .. pair)
end

-- ---------------------------------------------------------------- streams

---Begins a stream. Calls of `stream_node` must follow, one for each NODE_ENTRIES entries, and then `stream_state`.
---@param entries integer
function methods:stream(entries)
  self:begin_value(TYPES.stream, M.VERSION_7, length((entries + M.NODE_ENTRIES - 1) // M.NODE_ENTRIES))
end

---@param rows string[]  ids in turn with their fields and values, which are an array in the Redis protocol
function methods:stream_node(rows)
  local listpack, needs_dialect = bytes.write_stream_node(rows, self.dialect.short_trailers)
  self.needs_dialect = self.needs_dialect or needs_dialect
  self.emit(write_strings { rows[1], listpack })
end

---Calls of `stream_group` must follow.
---@param state { entries: integer, first: string, last: string, deleted: string, added: integer, groups: integer }
function methods:stream_state(state)
  self.emit(length(state.entries) .. encode_id(state.last) .. encode_id(state.first) .. encode_id(state.deleted)
    .. length(state.added) .. length(state.groups))
end

---Writes a consumer group.
---@param group { name: string, last: string, read: integer }
---@param consumers { name: string, seen: integer, pending: integer }[]
---@param walk fun(consumer: string?): fun(): string?, any, integer?, integer?  returns an iterator over a consumer's or
---  the group's pending entries, which yields the id; for the group also owner, delivery time and delivery count
function methods:stream_group(group, consumers, walk)
  local emit, total = self.emit, 0
  for _, consumer in ipairs(consumers) do
    total = total + consumer.pending
  end
  emit(encode(group.name) .. encode_id(group.last) .. length(group.read) .. length(total))
  local remaining = 2 * total
  for id, _, time, count in walk() do
    emit(id .. pack("<i8", time) .. length(count or 0))
    remaining = remaining - 1
  end
  emit(length(#consumers))
  for _, consumer in ipairs(consumers) do
    emit(encode(consumer.name) .. pack("<i8", consumer.seen) .. length(consumer.pending))
    for id in walk(consumer.name) do
      emit(id)
      remaining = remaining - 1
    end
  end
  assert(remaining == 0, "a consumer group does not have as many pending entries as it counts")
end

-- ---------------------------------------------------------------- files and payloads

---Returns the first bytes of a file. They have the same length for all versions.
---@param version integer
---@return string
function M.file_head(version)
  return (version == M.VALKEY_VERSION and "VALKEY%03d" or "REDIS%04d"):format(version)
end

---Returns the last bytes of a file.
---@param sum integer  the checksum of all earlier bytes
---@return string
function M.file_end(sum)
  return "\xFF" .. pack("<i8", bytes.crc64(sum, "\xFF"))
end

---@param emit fun(bytes: string)
---@param dialect? lunode.redis.rdb.dialect  (default: that of Redis 7)
---@return lunode.redis.rdb.output
function M.new(emit, dialect)
  return setmetatable({
    emit = emit, dialect = dialect or M.DIALECTS["redis-7"], version = M.BASE_VERSION, needs_dialect = false, name = "",
  }, metatable)
end

---Returns a payload for RESTORE or FUNCTION RESTORE.
---@param write fun(output: lunode.redis.rdb.output)  writes one value, or libraries
---@param limit? integer  bytes
---@param too_large? any  the error to raise at the limit
---@return string
function M.payload(write, limit, too_large)
  local chunks, size, sum = {}, 0, 0
  local output = M.new(function(chunk)
    chunks[#chunks + 1], size, sum = chunk, size + #chunk, bytes.crc64(sum, chunk)
    if limit and size > limit then
      error(too_large, 0)
    end
  end)
  write(output)
  local version = pack("<I2", output.version)
  chunks[#chunks + 1] = version .. pack("<i8", bytes.crc64(sum, version))
  return table.concat(chunks)
end

return M
