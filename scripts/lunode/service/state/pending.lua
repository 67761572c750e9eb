-- The leader's view of the rows: the committed store, overlaid with the write sets that are not applied yet. Only the
-- handlers of write operations see it. Pending rows never enter the store, so reads, flushes, snapshots, backups and
-- slot migration cannot see them. The write sets are in bindings/service/row_set.c; this module chains and scans them.
--
-- A limit can end a handler at any instruction of this module. Every method therefore keeps enough to roll back.

local gaps = require "lunode.service.state.gaps"
local key_index = require "lunode.service.state.key_index"
local native = require "lunode.service.writes" --[[@as table<string, function>]]

local key_at = native.key_at

local M = {}

---The rows of one write set.
---@class lunode.service.row_set: userdata

---@class lunode.service.pending
---@field [1] lunode.service.row_set  the open write set
---@field store lunode.store_handle
---@field is_full boolean  the open write set should take no further calls (history.lua)
---@field private sealed lunode.service.row_set[]  oldest first
---@field private sealed_rows integer
---@field private index lunode.service.key_index?  built by the first scan
---@field package added string[]?  the writes since the index was started
---@field private indexed integer  the rows that are in the index, counted as in `keys`
---@field private deleted lunode.service.gaps?  valid with the index; knows of the first `filled` writes
---@field private filled integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.pending" }

---@param store lunode.store_handle
---@return lunode.service.pending
function M.new(store)
  return setmetatable({
    native.new_set(), store = store, sealed = {}, sealed_rows = 0, index = nil, added = nil, indexed = 0, deleted = nil,
    filled = 0, is_full = false,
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

---The pending value of a row: false if it is deleted, and nil if no write set has it.
---@type fun(self: lunode.service.pending, key: string): string|false|nil
methods.find = native.find

---The number of rows in the open write set, and the bytes of their keys and values.
---@type fun(self: lunode.service.pending): integer, integer
methods.size = native.size

---The number of rows in all write sets.
---@return integer
function methods:count()
  return self.sealed_rows + self:size()
end

---The rows of all write sets, each in the order of their first write.
---@return string[]
function methods:keys()
  local keys = {}
  for i = 1, self:count() do
    keys[i] = key_at(self, i)
  end
  return keys
end

---Marks the point to which `rollback` returns.
---@type fun(self: lunode.service.pending)
methods.begin = native.begin

---@package
function methods:drop_index()
  self.index, self.added = nil, nil
  native.log_writes(self, nil)
end

---Undoes the writes since `begin`.
function methods:rollback()
  if native.rollback(self) then -- most calls that wait have written nothing, and the index stays valid
    self:drop_index()
  end
end

---Closes the open write set.
---@return lunode.service.row_set
function methods:seal()
  local set = self[1]
  self.sealed[#self.sealed + 1] = set
  self.sealed_rows = self.sealed_rows + self:size()
  self[1] = native.new_set(set)
  native.log_writes(self, self.added)
  return set
end

---The oldest closed write set has been applied to the store.
---@param set lunode.service.row_set  as `seal` returned it
function methods:release(set)
  assert(table.remove(self.sealed, 1) == set, "write sets are applied in order")
  self.sealed_rows = self.sealed_rows - native.size(set)
  native.unlink(self.sealed[1] or self)
  self:drop_index()
end

-- ---------------------------------------------------------------- scans

---The index, with every pending row in it.
---@package
---@return lunode.service.key_index
function methods:sorted()
  if not self.index then
    local added = {}
    native.log_writes(self, added)
    self.deleted, self.filled = gaps.new(), 0
    self.added, self.indexed, self.index = added, 0, key_index.new()
  end
  local key = key_at(self, self.indexed + 1)
  while key do
    self.index:insert(key)
    self.indexed = self.indexed + 1
    key = key_at(self, self.indexed + 1)
  end
  return self.index
end

---REQUIRES: a scan is in progress.
---@return lunode.service.gaps
function methods:gaps()
  local deleted, added = assert(self.deleted), assert(self.added)
  for i = self.filled + 1, deleted[1] and #added or 0 do
    if self:find(added[i]) then
      deleted:fill(added[i])
    end
  end
  self.filled = #added
  return deleted
end

-- Merges the pending rows into a scan of the store. A deleted row has no value.
---@param self lunode.service.pending
local function merge(self, from, to, options)
  local step, reverse = self.store:scan(from, to, options), options and options.reverse and true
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
    if is_pending_known then -- so no write set has the row
      return key, stored_value
    end
    local value = self:find(key)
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
