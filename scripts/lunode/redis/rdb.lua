-- Reads the dumps of Redis: files (dump.rdb), and what a server sends to its replicas. Versions up to 12, without
-- modules. Knows no commands: redis.rebuild makes a value anew.
--
--   dump = "REDIS" version:4 digits (opcode …)… 0xFF checksum:u64
--
-- An opcode below 0xF0 is the type of a value, behind which are its key and the value itself.
local crc64 = require "lunode.redis.crc64"
local encodings = require "lunode.redis.encodings"

local byte, sub, unpack = string.byte, string.sub, string.unpack

local M = {}

local NEWEST = 12

---A value, by its type: `text` of a string; `items` of a list and a set; of a hash names and values in turn, of a
---sorted set members and scores; of a stream as `stream` tells.
---@class lunode.redis.value
---@field type "string"|"list"|"set"|"zset"|"hash"|"stream"
---@field text string?
---@field items string[]?
---@field entries table[]?
---@field groups table[]?
---@field last string?

---@class lunode.redis.dump_reader
---@field private more fun(): string?, string?
---@field private text string
---@field private at integer
---@field private passed integer  bytes before `text`
---@field private sum integer     their checksum
local methods = {}
local metatable = { __index = methods, __name = "lunode.redis.dump_reader" }

-- ---------------------------------------------------------------- bytes

---@param n integer
---@return string
function methods:take(n)
  local last = self.at + n - 1
  if last > #self.text then
    local pieces, have = { sub(self.text, self.at) }, #self.text - self.at + 1
    while have < n do
      local piece, err = self.more()
      if not piece then
        error(err or ("it ends in the middle, after %d bytes"):format(self.passed + self.at - 1 + have), 0)
      end
      pieces[#pieces + 1], have = piece, have + #piece
    end
    self.passed, self.sum = self.passed + self.at - 1, crc64.update(self.sum, self.text, 1, self.at - 1)
    self.text, self.at, last = table.concat(pieces), 1, n
  end
  local bytes = sub(self.text, self.at, last)
  self.at = last + 1
  return bytes
end

-- What `format` reads in so many bytes.
local function number(self, n, format)
  return (unpack(format, self:take(n)))
end

-- A length; or nil, and how the string is written that it stands for.
local function length(self)
  local first = byte(self:take(1))
  local kind = first >> 6
  if kind == 0 then
    return first
  elseif kind == 1 then
    return (first & 0x3F) << 8 | byte(self:take(1))
  elseif first == 0x80 then
    return number(self, 4, ">I4")
  elseif first == 0x81 then
    return number(self, 8, ">i8")
  end
  return nil, first & 0x3F
end

local INTEGERS = { [0] = "<i1", "<i2", "<i4" }

local function text_of(self)
  local size, how = length(self)
  if size then
    return self:take(size)
  elseif INTEGERS[how] then
    return tostring(number(self, 1 << how, INTEGERS[how]))
  elseif how == 3 then
    local packed, whole = length(self), length(self)
    return encodings.lzf(self:take(packed), whole)
  end
  error(("a string is written in a way that is not known (%d)"):format(how), 0)
end

-- ---------------------------------------------------------------- values

local function texts(per_item)
  return function(self)
    local list = {}
    for i = 1, length(self) * per_item do
      list[i] = text_of(self)
    end
    return list
  end
end

local function packed(decode)
  return function(self)
    return decode(text_of(self))
  end
end

-- A list of ziplists, or of listpacks and large elements.
local function pieces(decode, has_kinds)
  return function(self)
    local list = {}
    for _ = 1, length(self) do
      local is_plain = has_kinds and length(self) == 1
      local text = text_of(self)
      for _, item in ipairs(is_plain and { text } or decode(text)) do
        list[#list + 1] = item
      end
    end
    return list
  end
end

local SPECIAL = { [253] = "nan", [254] = "inf", [255] = "-inf" }

local function old_score(self)
  local size = byte(self:take(1))
  return SPECIAL[size] or self:take(size)
end

local function score(self)
  local value = number(self, 8, "<d")
  return value == math.huge and "inf" or value == -math.huge and "-inf" or ("%.17g"):format(value)
end

local function scored(read)
  return function(self)
    local list = {}
    for _ = 1, length(self) do
      list[#list + 1] = text_of(self)
      list[#list + 1] = read(self)
    end
    return list
  end
end

-- ---------------------------------------------------------------- streams

-- Both parts of an id are unsigned 64-bit integers.
local function unsigned(n)
  local tens = (n >> 1) // 5
  return n >= 0 and tostring(n) or ("%d%d"):format(tens, n - tens * 10)
end

local function format_id(ms, seq)
  return unsigned(ms) .. "-" .. unsigned(seq)
end

local function id_of(self)
  return format_id(length(self), length(self))
end

local function raw_id(self)
  return format_id(unpack(">I8I8", self:take(16)))
end

-- The entries of a node: their ids are told by the difference to the node's, and many have its fields.
local function add_entries(entries, first_ms, first_seq, list)
  local fields, at = {}, 4
  for i = 1, math.tointeger(list[3]) do
    fields[i], at = list[at], at + 1
  end
  at = at + 1
  while list[at] do
    local flags = math.tointeger(list[at])
    local ms, seq = first_ms + math.tointeger(list[at + 1]), first_seq + math.tointeger(list[at + 2])
    local entry, count = { id = format_id(ms, seq) }, #fields
    local has_own = flags & 2 == 0
    at = at + 3
    if has_own then
      count, at = math.tointeger(list[at]), at + 1
    end
    for i = 1, count do
      if has_own then
        entry[#entry + 1], at = list[at], at + 1
      else
        entry[#entry + 1] = fields[i]
      end
      entry[#entry + 1], at = list[at], at + 1
    end
    at = at + 1
    if flags & 1 == 0 then -- else it was deleted
      entries[#entries + 1] = entry
    end
  end
end

local function read_consumer(self, version, pending)
  local consumer = { name = text_of(self), pending = {} }
  self:take(version == 3 and 16 or 8) -- when it was seen
  for i = 1, length(self) do
    consumer.pending[i] = pending[raw_id(self)]
  end
  return consumer
end

local function read_group(self, version)
  local group = { name = text_of(self), last = id_of(self), read = nil, consumers = {} }
  group.read = version > 1 and length(self) or nil
  local pending = {}
  for _ = 1, length(self) do
    local id = raw_id(self)
    pending[id] = { id = id, time = number(self, 8, "<i8"), count = length(self) }
  end
  for i = 1, length(self) do
    group.consumers[i] = read_consumer(self, version, pending)
  end
  return group
end

---A stream: its entries, each with its `id`, names and values; `last`, the last id that there was, and from version 2
---on `deleted`, the last one of those that were deleted, and `added`, how many there ever were; `groups`.
---@param version integer
local function stream(version)
  return function(self)
    local entries = {}
    for _ = 1, length(self) do
      local ms, seq = unpack(">I8I8", text_of(self))
      add_entries(entries, ms, seq, encodings.listpack(text_of(self)))
    end
    length(self)
    local value = { type = "stream", entries = entries, last = id_of(self), groups = {} }
    if version > 1 then
      id_of(self) -- the first one
      value.deleted, value.added = id_of(self), length(self)
    end
    for i = 1, length(self) do
      value.groups[i] = read_group(self, version)
    end
    return value
  end
end

-- ---------------------------------------------------------------- types

local listpack, ziplist, intset = encodings.listpack, encodings.ziplist, encodings.intset

-- {type, reader of its items}, by Redis's numbers.
local TYPES = {
  [1] = { "list", texts(1) }, [2] = { "set", texts(1) }, [3] = { "zset", scored(old_score) },
  [4] = { "hash", texts(2) }, [5] = { "zset", scored(score) },
  [10] = { "list", packed(ziplist) }, [11] = { "set", packed(intset) },
  [12] = { "zset", packed(ziplist) }, [13] = { "hash", packed(ziplist) }, [14] = { "list", pieces(ziplist) },
  [16] = { "hash", packed(listpack) }, [17] = { "zset", packed(listpack) }, [18] = { "list", pieces(listpack, true) },
  [20] = { "set", packed(listpack) },
}
local STREAMS = { [15] = stream(1), [19] = stream(2), [21] = stream(3) }

local WHY_NOT = { [6] = "a module's", [7] = "a module's", [9] = "of a Redis before 2.6" }

local function read_value(self, number_of_type, key)
  local type = TYPES[number_of_type]
  if number_of_type == 0 then
    return { type = "string", text = text_of(self) }
  elseif type then
    return { type = type[1], items = type[2](self) }
  elseif STREAMS[number_of_type] then
    return STREAMS[number_of_type](self)
  end
  error(("the value of key %q is %s, which cannot be read here (type %d)"):format(key,
    WHY_NOT[number_of_type] or "of a newer Redis", number_of_type), 0)
end

-- ---------------------------------------------------------------- the dump

local AUX, DATABASE, SIZES, EXPIRY_MS, EXPIRY, LAST, IDLE, FREQUENCY, LIBRARY, OF_MODULE =
  0xFA, 0xFE, 0xFB, 0xFC, 0xFD, 0xFF, 0xF8, 0xF9, 0xF5, 0xF7
local SLOT_SIZES = 0xF4

local function read_head(self)
  local head = self:take(9)
  local version = math.tointeger(tonumber(head:match "^REDIS(%d%d%d%d)$" or ""))
  if not version then
    error("it is no dump of Redis: those begin with REDIS and a version", 0)
  elseif version > NEWEST then
    error(("it has version %d, and %d is the newest one that can be read here"):format(version, NEWEST), 0)
  end
  return version
end

local function check_sum(self)
  local sum = crc64.update(self.sum, self.text, 1, self.at - 1)
  local expected = number(self, 8, "<i8")
  if expected ~= 0 and expected ~= sum then -- 0: Redis was told to write none
    error("it is damaged: its checksum is another one; the node may have wrong values of it", 0)
  end
end

local function read_all(self, on_key, on_library)
  local version, database, expiry = read_head(self), 0, nil
  while true do
    local code = byte(self:take(1))
    if code == LAST then
      return version >= 5 and check_sum(self)
    elseif code == DATABASE then
      database = length(self)
    elseif code == EXPIRY_MS then
      expiry = number(self, 8, "<i8")
    elseif code == EXPIRY then
      expiry = number(self, 4, "<i4") * 1000
    elseif code == AUX then
      text_of(self)
      text_of(self)
    elseif code == SIZES then
      length(self)
      length(self)
    elseif code == SLOT_SIZES then
      length(self)
      length(self)
      length(self)
    elseif code == IDLE then
      length(self)
    elseif code == FREQUENCY then
      self:take(1)
    elseif code == LIBRARY then
      on_library(text_of(self))
    elseif code == OF_MODULE then
      error("it has data of a module, which cannot be read here", 0)
    else
      local key = text_of(self)
      on_key(database, key, expiry, read_value(self, code, key))
      expiry = nil
    end
  end
end

---Reads a dump to its end. Whoever gives the bytes and whoever takes the keys may wait.
---@param more fun(): string?, string?  the next bytes, not empty; or nil, and why
---@param on_key fun(database: integer, key: string, expiry: integer?, value: lunode.redis.value)
---@param on_library fun(code: string)  of functions
---@return string? rest  bytes behind it
---@return string? err
function M.read(more, on_key, on_library)
  local self = setmetatable({ more = more, text = "", at = 1, passed = 0, sum = 0 }, metatable)
  local ok, err = pcall(read_all, self, on_key, on_library)
  if not ok then
    return nil, tostring(err)
  end
  return sub(self.text, self.at)
end

---Reads the value in the payload of a RESTORE command. Raises an error if it cannot be read.
---@param key string
---@param payload string
---@return lunode.redis.value
function M.read_payload(key, payload)
  local self = setmetatable({ more = function() end, text = payload, at = 2, passed = 0, sum = 0 }, metatable)
  return read_value(self, byte(payload), key)
end

return M
