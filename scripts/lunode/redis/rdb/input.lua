-- Reads the primitives of the RDB format from a source of bytes, and keeps their checksum. Raises an error if they are
-- malformed or incomplete.
--
--   length = 00xxxxxx | 01xxxxxx u8 | 0x80 u32be | 0x81 u64be
--   string = length bytes | 0xC0 i8 | 0xC1 i16le | 0xC2 i32le | 0xC3 length length lzf
local bytes = require "lunode.rdb_bytes"
local codes = require "lunode.errors.codes"

local byte, sub, unpack = string.byte, string.sub, string.unpack

local M = {}

---@alias lunode.redis.rdb.more fun(): string?, string?  returns the next bytes, not empty; or nil, and perhaps why

---@class lunode.redis.rdb.input
---@field private more lunode.redis.rdb.more
---@field private text string
---@field private at integer
---@field private passed integer  bytes before `text`
---@field private sum integer     their checksum
---@field private allowance number  how many more bytes the input may expand to
local methods = {}
local metatable = { __index = methods, __name = "lunode.redis.rdb.input" }

---The error that is raised if the input expands to more than its limit.
M.TOO_LARGE = "it expands to more than the limit"

---Returns whether an error of the decoders means that the input is malformed or incomplete.
---@param err any
---@return boolean
function M.is_fault(err)
  return (codes.cause(err, "rdb_corrupt") or codes.cause(err, "rdb_truncated")) ~= nil
end

---Receives bytes until `n` of them are not taken yet.
---@private
---@param n integer
function methods:receive(n)
  local chunks, have = { sub(self.text, self.at) }, #self.text - self.at + 1
  while have < n do
    local chunk, err = self.more()
    if not chunk then
      error(err or ("it ends in the middle, after %d bytes"):format(self.passed + self.at - 1 + have), 0)
    end
    chunks[#chunks + 1], have = chunk, have + #chunk
  end
  self.passed, self.sum = self.passed + self.at - 1, self:checksum()
  self.text, self.at = table.concat(chunks), 1
end

---@param n integer
---@return string
function methods:take(n)
  if n > #self.text - self.at + 1 then
    self:receive(n)
  end
  self.at = self.at + n
  return sub(self.text, self.at - n, self.at - 1)
end

---Returns the checksum of all bytes that were taken.
---@return integer
function methods:checksum()
  return bytes.crc64(self.sum, self.text, self.at - 1)
end

---Returns the bytes that were received and not taken.
---@return string
function methods:rest()
  return sub(self.text, self.at)
end

---Returns whether all bytes that were received were taken.
---@return boolean
function methods:is_empty()
  return self.at > #self.text
end

---Accounts for bytes that the input does not contain literally.
---@param size integer
function methods:expand(size)
  self.allowance = self.allowance - size
  if self.allowance < 0 then
    error(M.TOO_LARGE, 0)
  end
end

---@return integer
function methods:byte()
  local value = byte(self.text, self.at)
  if not value then
    return (byte(self:take(1)))
  end
  self.at = self.at + 1
  return value
end

---Reads a number of a fixed size.
---@param format string  as for string.unpack
---@return any
function methods:fixed(format)
  return (unpack(format, self:take(string.packsize(format))))
end

---Reads a number that is encoded as a length. From 2^63 on, the result is negative.
---@return integer
function methods:number()
  local first = self:byte()
  if first < 0x40 then
    return first
  elseif first < 0x80 then
    return (first & 0x3F) << 8 | self:byte()
  elseif first > 0x81 then
    error("it is corrupt: a length is malformed", 0)
  end
  return self:fixed(first == 0x80 and ">I4" or ">i8")
end

---Reads a length or a count.
---@return integer
function methods:length()
  local length = self:number()
  if length >> 56 ~= 0 then
    error("it is corrupt: a length is out of range", 0)
  end
  return length
end

---@return string
function methods:string()
  while true do
    local text, at, allowance = bytes.read_string(self.text, self.at, self.allowance)
    if text then
      self.at, self.allowance = at, allowance
      return text
    end
    self:receive(at)
  end
end

---Reads several strings.
---@param count integer
---@param scored? boolean  whether a binary double follows each, which the list gets too
---@return any[]
function methods:strings(count, scored)
  local list = {}
  while true do
    local needed
    self.at, self.allowance, count, needed = bytes.read_strings(self.text, self.at, self.allowance, count, list, scored)
    if count == 0 then
      return list
    end
    self:receive(needed)
  end
end

---Reads the next records of a dump, as far as they are string keys and have been received.
---@param max_bytes integer
---@return string? words  each key and its value, as bulk strings of the Redis protocol; nil if there is none
---@return integer count  of the keys
function methods:plain_keys(max_bytes)
  local words, count, at, allowance = bytes.read_plain_keys(self.text, self.at, self.allowance, max_bytes)
  if words then
    self.at, self.allowance = at, allowance
  end
  return words, count
end

---@param text string  the first bytes
---@param more? lunode.redis.rdb.more
---@param limit? integer  bytes that decompression may yield in total
---@return lunode.redis.rdb.input
function M.new(text, more, limit)
  return setmetatable({
    more = more or function() end, text = text, at = 1, passed = 0, sum = 0, allowance = limit or math.huge,
  }, metatable)
end

return M
