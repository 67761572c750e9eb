-- `ctx.store` for entries of format 1; service/state/rows.lua describes the rows. Its instructions count towards the
-- limit of a handler, so the code must not change: an entry has to end as it did in the release that wrote it.

local keyed = require "lunode.service.state.keyed"
local msgpack = require "lunode.msgpack"

local decode, encode = msgpack.decode_own, msgpack.encode

local M = {}

local PREFIX = "d" -- of the service's rows
M.PREFIX = PREFIX
local ENDS, HEAD = "\xC1", ">c1d"
local SWEPT = 100 -- rows that have ended, of which an entry deletes so many at most

---@class lunode.service.legacy_store
---@field private rows lunode.store_handle
---@field private read_only boolean
---@field private prefix string?  of the rows that are in reach; nil: none are
---@field private now number  seconds since the epoch
---@field due number  no row ends before that
---@field private beside lunode.service.legacy_store?  the handler's own, which is notified of failures
---@field private failure string?  a row could not be read or written: nothing that a handler has done wrong
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.store" }

---@param rows lunode.store_handle
---@return lunode.service.legacy_store
function M.new(rows)
  return setmetatable({
    rows = rows, prefix = PREFIX, read_only = false, beside = nil, failure = nil, now = 0.0, due = 0.0,
  }, metatable)
end

---The rows of a key, for a handler that writes and has other rows, too.
---@param self lunode.service.legacy_store
---@param prefix string
---@return lunode.service.legacy_store
function M.beside(self, prefix)
  return setmetatable({
    rows = self.rows, prefix = prefix, read_only = false, beside = self, failure = nil, now = self.now, due = 0.0,
  }, metatable)
end

local function check_key(self, key, what)
  if type(key) ~= "string" then
    error(("%s: a key is a string, got %s"):format(what, type(key)), 3)
  elseif not self.prefix then
    error(what .. ": this operation has no key, and so no rows: `for key in ctx:keys() do` shows it each key's", 3)
  end
end

local function check_writable(self, what)
  if self.read_only then
    error(what .. ": an operation among `read` cannot write, nor can the prompt; one among `write` does", 3)
  end
end

-- The store itself has failed: on other members it may not have, so that this is no matter of the handler's.
local function fail(self, err)
  self.failure = tostring(err)
  if self.beside then
    self.beside.failure = self.failure
  end
  error("the store has failed: " .. self.failure, 0)
end

local function attempt(self, fn, ...)
  local ok, first, second = pcall(fn, ...)
  if not ok then
    fail(self, first)
  end
  return first, second
end

-- The value, unless it has ended, and for how many seconds it stays.
local function value_of(self, bytes)
  if bytes:sub(1, 1) ~= ENDS then
    return (decode(bytes))
  end
  local _, ends, at = HEAD:unpack(bytes)
  if ends > self.now then
    return (decode(bytes, at)), ends - self.now
  end
end

---What is stored there.
---@param key string
---@return any value  nil: nothing
function methods:get(key)
  check_key(self, key, "store:get")
  local bytes, err = self.rows:get(self.prefix .. key)
  if bytes then
    return (value_of(self, bytes))
  elseif err then
    fail(self, err)
  end
end

---Has a row deleted when it ends.
---@param self lunode.service.legacy_store
---@param row string
---@param ends number
function M.mark(self, row, ends)
  self.due = math.min(self.due, ends)
  attempt(self, self.rows.put, self.rows, HEAD:pack("x", ends) .. (row:sub(1, 1) == PREFIX and row:sub(2) or row), "")
end

---Stores a value, in place of the one that is there.
---@param key string
---@param value any  that MessagePack can carry; nil deletes the row
---@param seconds? number  after which the row is gone (default: it stays)
function methods:put(key, value, seconds)
  check_key(self, key, "store:put")
  check_writable(self, "store:put")
  if value == nil then
    return self:delete(key)
  end
  local bytes = encode(value)
  if seconds ~= nil then
    if type(seconds) ~= "number" or not (seconds > 0 and seconds < math.huge) then
      error(("store:put: the seconds are a number above 0, got %s"):format(tostring(seconds)), 2)
    end
    local ends = self.now + seconds
    bytes = HEAD:pack(ENDS, ends) .. bytes
    M.mark(self, self.prefix .. key, ends)
  end
  attempt(self, self.rows.put, self.rows, self.prefix .. key, bytes)
end

---Deletes rows that have ended. Between two handlers.
---@param self lunode.service.legacy_store
---@param now number
---@param is_spread boolean
function M.sweep(self, now, is_spread)
  self.now = now
  if self.due > self.now then
    return
  end
  local count = 0
  self.due = math.huge
  for mark in self.rows:scan("x", "y") do
    local _, ends, at = HEAD:unpack(mark)
    if ends > self.now or count == SWEPT then
      self.due = ends
      break
    end
    local row = is_spread and mark:sub(at) or PREFIX .. mark:sub(at)
    local bytes = self.rows:get(row)
    if bytes and bytes:sub(1, at - 1) == HEAD:pack(ENDS, ends) then
      self.rows:delete(row)
    end
    self.rows:delete(mark)
    count = count + 1
  end
end

---Deletes a row, if it is there.
---@param key string
function methods:delete(key)
  check_key(self, key, "store:delete")
  check_writable(self, "store:delete")
  attempt(self, self.rows.delete, self.rows, self.prefix .. key)
end

local function walk(self, from, to, options)
  local step, first = self.rows:scan(from, to, options), #self.prefix + 1
  return function()
    while true do
      local key, bytes = attempt(self, step)
      if not key then
        return nil
      end
      local value, seconds = value_of(self, bytes)
      if value ~= nil then
        return key:sub(first), value, seconds
      end
    end
  end
end

---Walks the rows in order: `for key, value in ctx.store:scan(from, to) do`. Writing meanwhile is allowed.
---@param from? string  first key, inclusive (default: the first one)
---@param to? string    end, exclusive (default: no end)
---@param options? {reverse?: boolean}  reverse: from the last row to the first
---@return fun(): string?, any, number?  key, value, and the seconds after which the row is gone, if it goes by itself
function methods:scan(from, to, options)
  check_key(self, from or "", "store:scan")
  check_key(self, to or "", "store:scan")
  return walk(self, self.prefix .. (from or ""), to and self.prefix .. to or keyed.behind(self.prefix), options)
end

---Walks the rows whose keys begin so, in order.
---@param prefix string
---@param options? {reverse?: boolean}
---@return fun(): string?, any, number?  key, value, and the seconds after which the row is gone, if it goes by itself
function methods:scan_prefix(prefix, options)
  check_key(self, prefix, "store:scan_prefix")
  return walk(self, self.prefix .. prefix, keyed.behind(self.prefix .. prefix), options)
end

return M
