-- `self.store`, as the script of a custom node sees it. storage.lua commits its writes.

local collections = require "lunode.collections"
local format = require "lunode.node.custom.store_format"
local ignored = require "lunode.ignored"
local msgpack = require "lunode.msgpack"
local suggest = require "lunode.options.suggest"

local M = {}

local ROW, ROWS_END, decode = format.ROW, format.ROWS_END, format.decode
local STORAGE = {} -- the only field, which no key of the script can collide with

---The member's own ordered key-value store; it is not replicated. The writes of one loop iteration are atomic, and are
---on disk before anything that the member writes to a connection afterwards is sent. A failed write ends the process.
---@class lunode.node.store
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.store", __inspect = function() return {} end }
metatable.__newindex = suggest.no_assignment "self.store:put(key, value)"

---@return string
local function row_of(self, key, what)
  if getmetatable(self) ~= metatable then
    error(("call it with a colon, as in self.store:%s(…)"):format(what), 3)
  elseif type(key) ~= "string" then
    error(("store:%s: a key must be a string, got a %s"):format(what, type(key)), 3)
  end
  return ROW .. key
end

---Returns a copy of the value, or nil. Raises an error if the disk cannot be read.
---@param key string
---@return any
function methods:get(key)
  local row = row_of(self, key, "get")
  local bytes, err = self[STORAGE].handle:get(row)
  if bytes then
    return (decode(bytes))
  end
  return err and error(err, 2)
end

---Stores a value under a key, and replaces any earlier one.
---@param key string
---@param value any  a string, number, boolean or a table of such values
function methods:put(key, value, excess, excess2)
  if excess or excess2 then
    ignored.argument("store:put", "remove it (this store has no expiry)", excess or excess2)
  end
  local row = row_of(self, key, "put")
  if value == nil then
    error("store:put: the value is nil; use store:delete to remove a key", 2)
  end
  self[STORAGE]:write(row, msgpack.encode(value))
end

---Deletes a key, if it exists.
---@param key string
function methods:delete(key, excess, excess2)
  if excess or excess2 then
    ignored.argument("store:delete", "make one call for each", excess or excess2)
  end
  local row = row_of(self, key, "delete")
  self[STORAGE]:write(row, false)
end

local function walk(self, from, to, options)
  local left = type(options) == "table" and options.limit or math.huge
  if options ~= nil then
    suggest.check("store:scan", options, { "limit", "reverse" }, 3)
    if options.limit ~= nil and not (type(options.limit) == "number" and left >= 0 and math.tointeger(left)) then
      error(("store:scan: the limit must be a non-negative integer, got %s"):format(
        suggest.non_number(options.limit)), 3)
    end
  end
  local step = self[STORAGE].handle:scan(from, to, { reverse = options and options.reverse })
  return function()
    if left > 0 then
      left = left - 1
      local row, bytes = step()
      return row and row:sub(#ROW + 1), bytes and (decode(bytes))
    end
  end
end

---Iterates in the order of the keys' bytes: `for key, value in store:scan() do`.
---@param from? string  first key, inclusive (default: no bound)
---@param to? string  last key, exclusive (default: no bound)
---@param options? {reverse?: boolean, limit?: integer}  `reverse` starts at the last key; `limit` is the maximum number
---  of rows
---@return fun(): string?, any
function methods:scan(from, to, options)
  return (walk(self, row_of(self, from or "", "scan"), to and row_of(self, to, "scan") or ROWS_END, options))
end

---As `scan`, over the keys that start with the prefix.
---@param prefix string
---@param options? {reverse?: boolean, limit?: integer}
---@return fun(): string?, any
function methods:scan_prefix(prefix, options)
  local first = row_of(self, prefix, "scan_prefix")
  return (walk(self, first, collections.prefix_end(first), options))
end

---Syncs the writes so far now, blocking the loop. Call it before sending a UDP datagram that depends on them, because
---datagrams leave at once.
function methods:sync()
  self[STORAGE]:sync()
end

---@param storage lunode.node.custom.storage
---@return lunode.node.store
function M.new(storage)
  return setmetatable({ [STORAGE] = storage }, metatable)
end

return M
