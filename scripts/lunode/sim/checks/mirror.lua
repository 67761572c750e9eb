-- A copy of a store's rows with their checksum, which a tracker keeps up to date. It can show the rows as they were
-- after an earlier update, so that a member can be compared with one that is ahead.

local hash = require "lunode.hash"

local M = {}

local LAST_KEY = ("\255"):rep(64) -- a tracker needs an end

---One update. Only those that somebody refers to, and the later ones, stay in memory.
---@class lunode.sim.mirror_update
---@field old table<string, string|false>  the earlier values of the rows that have changed
---@field later lunode.sim.mirror_update?

---@class lunode.sim.mirror
---@field rows table<string, string>
---@field sum integer
---@field last lunode.sim.mirror_update
---@field package tracker lunode.tracker

---@param store lunode.store_handle
---@return table<string, string>
function M.read(store)
  local rows = {}
  for key, value in store:scan("", LAST_KEY) do
    rows[key] = value
  end
  return rows
end

local function open(store)
  local self = { tracker = assert(store:track("", LAST_KEY, math.maxinteger)), rows = M.read(store), sum = 0 }
  for key, value in next, self.rows do
    self.sum = self.sum + hash.of(0, key, value)
  end
  self.last = { old = {} }
  return self
end

local function sum_of(key, value)
  return value and hash.of(0, key, value) or 0
end

local function update(self, store)
  local rows, old = self.rows, {}
  local function set(key, value)
    local before = rows[key]
    if before ~= value then
      self.sum = self.sum - sum_of(key, before) + sum_of(key, value)
      rows[key] = value
      if old[key] == nil then
        old[key] = before or false
      end
    end
  end
  local key, to = self.tracker:next()
  while key do
    for row in next, to and rows or {} do -- `to` ends a deleted range
      if key <= row and row < to then
        set(row, nil)
      end
    end
    if not to then
      set(key, (store:get(key)))
    end
    key, to = self.tracker:next()
  end
  assert(not to, to)
  self.last.later = { old = old }
  self.last = self.last.later
  return self
end

---Calls a function that reads a store. Returns nil if the disk is damaged.
---@generic T
---@param store lunode.store_handle
---@param fn fun(...): T
---@return T?
function M.try(store, fn, ...)
  local failures = store:failures()
  local ok, result = pcall(fn, ...)
  if store:failures() ~= failures then
    return nil
  end
  assert(ok, result)
  return result
end

---REQUIRES: the store is not in the middle of an entry.
---@param mirror lunode.sim.mirror?  of this store
---@param store lunode.store_handle
---@return lunode.sim.mirror?  nil if the disk is damaged
function M.update(mirror, store)
  if mirror then
    return M.try(store, update, mirror, store)
  end
  return M.try(store, open, store)
end

---@param after lunode.sim.mirror_update
---@return table<string, string|false>  the values that the rows had then, if they have changed since
function M.undone(after)
  local values, later = {}, after.later
  while later do
    for key, value in next, later.old do
      if values[key] == nil then
        values[key] = value
      end
    end
    later = later.later
  end
  return values
end

return M
