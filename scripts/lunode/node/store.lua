-- `self.store`, as the script of a custom node sees it. The methods are those of lunode.store's handle, which does the
-- work: this module only puts a prefix before the keys and encodes the values. storage.lua commits the writes.

local format = require "lunode.node.store_format"
local ignored = require "lunode.errors.ignored"
local msgpack = require "lunode.msgpack"
local suggest = require "lunode.errors.suggest"

local M = {}

local ROW, ROWS_END, decode = format.ROW, format.ROWS_END, format.decode
local SOURCE = {} -- the only field, which no key of the script can collide with. Its `handle` has the rows

---The member's own ordered key-value store; it is not replicated. It has the methods of a plain script's store, but
---its values may be tables. The writes of one loop iteration are atomic, and are on disk before anything that the
---member sends afterwards. A failed read, and a `put` on a full disk, raise a `lunode.store_error`.
---@class lunode.node.store
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.store", __inspect = function() return {} end }
metatable.__newindex = suggest.no_assignment "self.store:put(key, value)"

---A read-only view of `self.store` at one point in time.
---@class lunode.node.snapshot
---@field get fun(self: lunode.node.snapshot, key: string): any  as the store's
---@field scan fun(self: lunode.node.snapshot, from?: string, to?: string, options?: table): function  as the store's
---@field scan_prefix fun(self: lunode.node.snapshot, prefix: string, options?: table): function  as the store's
local snapshot_methods = {}
local snapshot_metatable = { __index = snapshot_methods, __name = "lunode.node.snapshot" }

---@return lunode.node.custom.storage  for a snapshot, only its `handle`
local function source_of(self, what, level)
  local class = getmetatable(self)
  if class ~= metatable and class ~= snapshot_metatable then
    error(("call it with a colon, as in self.store:%s(…)"):format(what), level or 3)
  end
  return self[SOURCE]
end

---@return string
local function row_of(self, key, what)
  if getmetatable(self) ~= metatable then
    source_of(self, what, 4)
  end
  if type(key) ~= "string" then
    error(("store:%s: a key must be a string, got a %s"):format(what, type(key)), 3)
  end
  return ROW .. key
end

-- Takes the results of pcall around a method of the handle, and blames a wrong argument on the script's line.
local function checked(ok, ...)
  if not ok then
    error((...), 3)
  end
  return ...
end

-- ---------------------------------------------------------------- reading

---Returns a copy of the value, or nil.
---@param key string
---@return any
function methods:get(key)
  local row = row_of(self, key, "get")
  local bytes = self[SOURCE].handle:get(row)
  return bytes and (decode(bytes))
end

local function decoded(step, _, _, scan)
  return function()
    local row, bytes = step()
    return row and row:sub(#ROW + 1), bytes and (decode(bytes))
  end, nil, nil, scan
end

---Iterates in the order of the keys' bytes: `for key, value in store:scan() do`.
---@param from? string  first key, inclusive (default: no bound)
---@param to? string  last key, exclusive (default: no bound)
---@param options? lunode.scan_options
---@return fun(): string?, any
function methods:scan(from, to, options)
  local first, last = row_of(self, from or "", "scan"), to and row_of(self, to, "scan") or ROWS_END
  local handle = self[SOURCE].handle
  return decoded(checked(pcall(handle.scan, handle, first, last, options)))
end

---As `scan`, over the keys that start with the prefix.
---@param prefix string
---@param options? lunode.scan_options
---@return fun(): string?, any
function methods:scan_prefix(prefix, options)
  local first = row_of(self, prefix, "scan_prefix")
  local handle = self[SOURCE].handle
  return decoded(checked(pcall(handle.scan_prefix, handle, first, options)))
end

---Returns the rows of a range as one ordered list, which is faster than a scan.
---@param from? string  first key, inclusive (default: no bound)
---@param to? string  last key, exclusive (default: no bound)
---@param what? string  "keys", "values", or "both": key, value, key, value … (default "both")
---@param limit? integer  maximum number of rows (default: all)
---@param skip? integer  leading bytes to omit from each key (default 0)
---@param reverse? boolean  from the last row to the first (default false)
---@param offset? integer  number of rows to skip (default 0)
---@return any[]
function methods:collect(from, to, what, limit, skip, reverse, offset)
  local first, last = row_of(self, from or "", "collect"), to and row_of(self, to, "collect") or ROWS_END
  if skip and not (math.tointeger(skip) and skip >= 0) then
    error("store:collect: skip must be a non-negative integer, got " .. suggest.non_number(skip), 2)
  end
  local handle = self[SOURCE].handle
  local list = checked(pcall(handle.collect, handle, first, last, what, limit, #ROW + (skip or 0), reverse, offset))
  if what ~= "keys" then
    local stride = what == "values" and 1 or 2
    for i = stride, #list, stride do
      list[i] = decode(list[i])
    end
  end
  return list
end

---Counts the rows of a range by iterating over them.
---@param from? string  first key, inclusive (default: no bound)
---@param to? string  last key, exclusive (default: no bound)
---@param limit? integer  stop counting at this number (default: no limit)
---@return integer
function methods:count(from, to, limit)
  local first, last = row_of(self, from or "", "count"), to and row_of(self, to, "count") or ROWS_END
  local handle = self[SOURCE].handle
  return (checked(pcall(handle.count, handle, first, last, limit)))
end

---Returns a view that later writes do not affect. The writes before it and after it are stored separately.
---@return lunode.node.snapshot? snapshot
---@return string? err, lunode.code? code  "EAGAIN": too many snapshots were taken while the flush was behind
function methods:snapshot()
  local storage = source_of(self, "snapshot")
  storage:check_idle "snapshot"
  local snapshot, err, code = storage:snapshot()
  if not snapshot then
    return nil, err, code
  end
  local view = setmetatable({ [SOURCE] = { handle = snapshot } }, snapshot_metatable)
  return view
end

for _, name in ipairs { "get", "scan", "scan_prefix" } do
  snapshot_methods[name] = methods[name]
end

---Frees the snapshot. A `<close>` variable does that too.
function snapshot_methods:close()
  source_of(self, "close").handle:close()
end
snapshot_metatable.__close = snapshot_methods.close

---Returns the counters of the store and its engine. They include the member's two rows of its own.
---@return lunode.store_stats
function methods:stats()
  return source_of(self, "stats").handle:stats()
end

---Returns the number of writes that the engine does not have yet. The member's log may have them on disk already.
---@return integer
function methods:pending()
  return source_of(self, "pending").handle:pending()
end

-- ---------------------------------------------------------------- writing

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
  local storage, bytes = self[SOURCE], msgpack.encode(value)
  storage:admit(#row + #bytes)
  storage:write(row, bytes)
end

---Deletes a key, if it exists.
---@param key string
function methods:delete(key, excess, excess2)
  if excess or excess2 then
    ignored.argument("store:delete", "make one call for each", excess or excess2)
  end
  local row = row_of(self, key, "delete")
  local storage = self[SOURCE]
  storage:admit(0)
  storage:write(row, false)
end

---Deletes all rows of a range at once, however many they are. The loop blocks while that iteration is stored.
---@param from string  first key, inclusive
---@param to? string  last key, exclusive (default: no bound)
function methods:delete_range(from, to)
  local first, last = row_of(self, from, "delete_range"), to and row_of(self, to, "delete_range") or ROWS_END
  self[SOURCE]:delete_range(first, last)
end

---Calls the function, which cannot wait. If it raises an error, its writes are undone, and the error is raised again.
---@param fn fun(...): ...
---@param ... any  its arguments
---@return any ...  its results
function methods:transaction(fn, ...)
  local storage = source_of(self, "transaction")
  storage:check_idle "transaction"
  return storage:transaction(fn, ...)
end

---Blocks the loop until the writes so far are on disk. Call it before an effect that lunode does not hold back, such as
---a `print`, a file or a program.
---@return true
function methods:sync()
  local storage = source_of(self, "sync")
  storage:check_idle "sync"
  storage:sync()
  return true
end

---The same as `sync`, so that a module can serve both a plain script and a node.
---@return true
function methods:commit()
  source_of(self, "commit"):check_idle "commit"
  return methods.sync(self)
end

---@param storage lunode.node.custom.storage
---@return lunode.node.store
function M.new(storage)
  return setmetatable({ [SOURCE] = storage }, metatable)
end

return M
