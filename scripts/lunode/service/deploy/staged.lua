-- The rows that `migrate` works on: as pending.lua, but its writes are kept in a memory store, which is ordered.
-- Growing a hash table of millions of rows stops the loop for seconds, which causes an election. They are dropped as a
-- whole if `migrate` fails, so nothing is kept for a rollback.

local gaps = require "lunode.service.state.gaps"
local rows = require "lunode.service.state.rows"
local stores = require "lunode.store"

local M = {}

-- The first byte of a value. Rows that were pending before are visible here, but belong to other write sets.
local PUT, DELETE, EARLIER_PUT, EARLIER_DELETE = "P", "D", "p", "d"
local ROW_OVERHEAD = 96 -- bytes

---@class lunode.service.staged
---@field store lunode.store_handle  the committed rows
---@field own lunode.store_handle
---@field deleted lunode.service.gaps
---@field seen lunode.store_handle?  after `track`: the unsharded rows that were read, and not written since
---@field max_bytes integer
---@field free integer  bytes
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.staged" }

---@param pending lunode.service.pending
---@param max_bytes integer
---@return lunode.service.staged
function M.new(pending, max_bytes)
  local own = assert(stores.open(nil, { engine = "memory", for_node = true }))
  for _, key in ipairs(pending:keys()) do
    local value = pending:find(key)
    own:put(key, value and EARLIER_PUT .. value or EARLIER_DELETE)
  end
  return setmetatable({
    store = pending.store, own = own, deleted = gaps.new(), max_bytes = max_bytes, free = max_bytes,
  }, metatable)
end

local function value_of(tagged)
  return tagged ~= DELETE and tagged ~= EARLIER_DELETE and tagged:sub(2) or nil
end

local function use_memory(self, bytes)
  if bytes > self.free then
    error({ code = "ELIMIT", message = ("it was aborted because it needed more than %d bytes of memory "
      .. "(--operation-memory); migrate_row has no such limit"):format(self.max_bytes) })
  end
  self.free = self.free - bytes
end

local function note_seen(self, key)
  if key:sub(1, 1) == rows.PREFIX and not self.seen:get(key) then
    use_memory(self, #key + ROW_OVERHEAD)
    self.seen:put(key, "")
  end
end

local function get(self, key)
  local tagged = self.own:get(key)
  if tagged then
    return value_of(tagged)
  end
  return self.store:get(key)
end

---@param key string
---@return string? value
---@return string? err
function methods:get(key)
  if self.seen then
    note_seen(self, key)
  end
  return get(self, key)
end

---@param key string
---@param value string?  nil deletes the row
function methods:put(key, value)
  local own, tagged = self.own, value and PUT .. value or DELETE
  local before = own:get(key)
  use_memory(self, #tagged - (before and #before or -#key - ROW_OVERHEAD))
  if self.seen and key:sub(1, 1) == rows.PREFIX then
    self.seen:delete(key)
  end
  if value and self.deleted[1] then
    self.deleted:fill(key)
  end
  own:put(key, tagged)
end

---@param key string
function methods:delete(key)
  self:put(key, nil)
end

---@return lunode.service.gaps
function methods:gaps()
  return self.deleted
end

-- Merges its own rows into a scan of the store. A deleted row has no value.
local function merge(self, from, to, options)
  local step, reverse, own = self.store:scan(from, to, options), options and options.reverse and true or false, self.own
  local stored, stored_value = nil, nil
  local is_taken = true
  return function()
    if is_taken then
      stored, stored_value = step()
    end
    local key, value = stored, stored_value
    for row, tagged in own:scan(from, to, options) do -- luacheck: ignore 512
      if not key or row == key or (row < key) ~= reverse then
        key, value = row, value_of(tagged)
      end
      break
    end
    is_taken = key ~= nil and key == stored
    if not key then
      return nil
    elseif reverse then
      to = key
    else
      from = key .. "\0"
    end
    return key, value
  end
end

---Like the store's scan: each step returns the next row as it is then.
---@param from string
---@param to string
---@param options? table
---@return fun(): string?, string?
function methods:scan(from, to, options)
  local step = gaps.scan(self, merge, from, to, options)
  if not self.seen then
    return step
  end
  return function()
    local key, value = step()
    if key then
      note_seen(self, key)
    end
    return key, value
  end
end

---Records from now on which unsharded rows are read.
function methods:track()
  self.seen = assert(stores.open(nil, { engine = "memory", for_node = true }))
end

---Ends that, and calls `fn` for each unsharded row whose value was not read.
---@param fn fun(row: string, bytes: string)
function methods:each_unread(fn)
  local seen = assert(self.seen)
  for row, bytes in self.store:scan(rows.PREFIX, "e") do
    if not (seen:get(row) or self.own:get(row)) then
      fn(row, bytes)
    end
  end
  for row, tagged in self.own:scan(rows.PREFIX, "e") do
    local bytes = value_of(tagged)
    if bytes and not seen:get(row) then
      fn(row, bytes)
    end
  end
  seen:close()
  self.seen = nil
end

---Walks the writes, and closes the store after the last one.
---@param stays_open? boolean
---@return fun(): string?, string|false|nil  a row, and its value or false
function methods:writes(stays_open)
  local step = self.own:scan ""
  return function()
    local key, tagged
    repeat
      key, tagged = step()
    until not tagged or tagged == DELETE or tagged:sub(1, 1) == PUT
    if not key then
      return not stays_open and self:close() or nil
    end
    return key, value_of(tagged) or false
  end
end

function methods:close()
  if self.seen then
    self.seen:close()
  end
  self.own:close()
end

return M
