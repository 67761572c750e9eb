-- The leader's view of the rows: the committed store, overlaid with the write sets that are not applied yet. Only the
-- handlers of write operations see it. Pending rows never enter the store, so reads, flushes, snapshots, backups and
-- slot migration cannot see them.
--
-- A limit can end a handler at any instruction of this module. Every method therefore keeps enough to roll back.

local gaps = require "lunode.service.state.gaps"
local key_index = require "lunode.service.state.key_index"
local native = require "lunode.service.writes" --[[@as table<string, function>]]

local M = {}

local MAX_RESERVED = 1024 -- rows; an idle leader keeps this room

---@class lunode.service.pending
---@field store lunode.store_handle
---@field values table<string, string|false>  false: deleted
---@field keys string[]  the rows of the open write set, in the order of their first write
---@field is_full boolean  the open write set should take no further calls (history.lua)
---@field private owners table<string, string[]>  the write set that wrote each row last
---@field private sealed string[][]  closed write sets, oldest first
---@field private sealed_rows integer
---@field private mark integer  the length of `keys` at `begin`
---@field private undo any[]  row, value, owner, row, …
---@field private undo_length integer
---@field private index lunode.service.key_index?  built by the first scan
---@field package added string[]?  the writes since the index was built; `indexed` of them are in it
---@field private indexed integer
---@field private deleted lunode.service.gaps?  valid with the index; knows of the first `filled` writes
---@field private filled integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.pending" }

---@param store lunode.store_handle
---@return lunode.service.pending
function M.new(store)
  return setmetatable({
    store = store, values = {}, keys = {}, owners = {}, sealed = {}, sealed_rows = 0, mark = 0, undo = {},
    undo_length = 0, index = nil, added = nil, indexed = 0, deleted = nil, filled = 0, is_full = false,
  }, metatable)
end

---@type fun(self: lunode.service.pending, key: string): string?, string?
methods.get = native.get

---@type fun(self: lunode.service.pending, key: string, value: string?)  nil deletes the row
methods.put = native.put

---@param key string
function methods:delete(key)
  self:put(key, nil)
end

---Marks the point to which `rollback` returns.
function methods:begin()
  self.mark, self.undo_length = #self.keys, 0
end

---Undoes the writes since `begin`.
function methods:rollback()
  local values, owners, keys, undo = self.values, self.owners, self.keys, self.undo
  if #keys == self.mark and self.undo_length == 0 then -- as for most calls that wait: the index stays valid
    return
  end
  local new = {}
  for i = #keys, self.mark + 1, -1 do
    new[keys[i]] = true
    values[keys[i]], owners[keys[i]], keys[i] = nil, nil, nil
  end
  for i = self.undo_length - 2, 1, -3 do
    local key, owner = undo[i], undo[i + 2]
    if not (new[key] and owner == keys) then -- else it restores a write that was itself made since `begin`
      values[key], owners[key] = undo[i + 1], owner
    end
  end
  self.undo_length, self.index, self.added = 0, nil, nil
end

---Closes the open write set.
---@return string[] keys  its rows
function methods:seal()
  local keys = self.keys
  self.sealed[#self.sealed + 1], self.sealed_rows = keys, self.sealed_rows + #keys
  self.keys, self.mark, self.undo, self.undo_length = {}, 0, {}, 0
  return keys
end

---The oldest closed write set has been applied to the store.
---@param keys string[]  as `seal` returned them
function methods:release(keys)
  assert(table.remove(self.sealed, 1) == keys, "write sets are applied in order")
  self.sealed_rows, self.index, self.added = self.sealed_rows - #keys, nil, nil
  if self:count() == 0 then
    local size = math.min(#keys, MAX_RESERVED) -- the next write set is probably as large
    self.values, self.owners = native.new_map(size), native.new_map(size)
    return
  end
  local values, owners = self.values, self.owners
  for i = 1, #keys do
    local key = keys[i]
    if owners[key] == keys then
      values[key], owners[key] = nil, nil
    end
  end
end

---The number of rows in all write sets.
---@return integer
function methods:count()
  return self.sealed_rows + #self.keys
end

-- ---------------------------------------------------------------- scans

---The index, with every pending row in it.
---@package
---@return lunode.service.key_index
function methods:sorted()
  if not self.index then
    local added = table.move(self.keys, 1, #self.keys, 1, {})
    for _, keys in ipairs(self.sealed) do
      table.move(keys, 1, #keys, #added + 1, added)
    end
    self.deleted, self.filled = gaps.new(), #added
    self.added, self.indexed, self.index = added, 0, key_index.new()
  end
  local added = self.added --[[@as string[] ]]
  for i = self.indexed + 1, #added do
    self.index:insert(added[i])
    self.indexed = i
  end
  return self.index
end

---REQUIRES: a scan is in progress.
---@return lunode.service.gaps
function methods:gaps()
  local deleted, added = assert(self.deleted), assert(self.added)
  for i = self.filled + 1, deleted[1] and #added or 0 do
    if self.values[added[i]] then
      deleted:fill(added[i])
    end
  end
  self.filled = #added
  return deleted
end

-- Merges the pending rows into a scan of the store. A deleted row has no value.
---@param self lunode.service.pending
local function merge(self, from, to, options)
  local step, reverse, values = self.store:scan(from, to, options), options and options.reverse and true, self.values
  local stored, stored_value, is_stored_taken = nil, nil, true
  local pending, is_pending_known, seen = nil, false, 0
  local last ---@type string?

  local function is_ahead(key)
    if key < from or key >= to then
      return false
    end
    return not last or (reverse and key < last) or (not reverse and key > last)
  end

  -- Searches the index only if needed: a migration that rewrites each row as it passes it never does.
  local function next_pending()
    local added = self.added or {}
    for i = seen + 1, is_pending_known and #added or 0 do
      is_pending_known = is_pending_known and not is_ahead(added[i])
    end
    if not is_pending_known then
      local index = self:sorted()
      pending = reverse and index:below(last or to) or not reverse and index:at_least(last and last .. "\0" or from)
      pending, is_pending_known = pending and is_ahead(pending) and pending or nil, true
    end
    seen = #self.added
  end

  return function()
    if is_stored_taken then
      stored, stored_value = step()
      is_stored_taken = false
    end
    next_pending()
    local key = stored
    if pending and (not key or (pending < key) ~= (reverse or false)) then
      key = pending
    end
    if not key then
      return nil
    end
    last, is_stored_taken, is_pending_known = key, key == stored, key ~= pending
    local value = values[key]
    return key, value == nil and is_stored_taken and stored_value or value
  end
end

---Like the store's scan: each step returns the next row as it is then, so a handler may write while it scans.
---REQUIRES: no write set is applied or rolled back during the scan.
---@param from string
---@param to string
---@param options? table
---@return fun(): string?, string?
function methods:scan(from, to, options)
  return gaps.scan(self, merge, from, to, options)
end

return M
