-- `ctx.db.collections` and `ctx.db.store` for a handler whose calls are recorded. The handler gets a view of each
-- collection that it opens, and the recording names the collection by the order of opening. Rows can be written only
-- within such a collection, because the node keeps state in memory about all others.
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"
local suggest = require "lunode.errors.suggest"

local M = {}

-- A handler would take a row that cannot be read for one that does not exist.
local function get(db, row)
  local value, err = db.store:get(row)
  if err then
    error(err, 0)
  end
  return value
end

M.no_assignment = suggest.no_assignment "ctx.db:set(key, value) or ctx:call"
local FACADE = { __newindex = M.no_assignment }

local PREFIX_BYTES = #keys.element_prefix(0, 0)
local OPENING = { read = true, open = true, create = true, replace = true, make = true }
local VISIBLE = { key = true, type = true, expiry = true, home = true, version = true, prefix = true, count = true,
  more = true }

---Executes a recorded call.
---@param db lunode.kv.db
---@param opened lunode.kv.collection[]  by the handler so far
---@param name string
---@return any
function M.execute(db, opened, name, first, ...)
  local collections = db.collections
  if OPENING[name] or name == "count" then
    local result = collections[name](collections, first, ...)
    opened[#opened + 1] = name ~= "count" and result or nil
    return result
  end
  local c = opened[first]
  db:count_change()
  c.index = nil -- a cache of the rows, which only some members have
  if name == "changed" then
    c.count, c.more = ...
    return collections:changed(c)
  end
  return db.store[name](db.store, ...)
end

---@param db lunode.kv.db
---@param opened lunode.kv.collection[]  see `execute`
---@param perform fun(name: string, ...): any  records a call and executes it
---@return {collections: table, store: table}
function M.facades(db, opened, perform)
  local collections, store = {}, {}
  local views, numbers, by_prefix = {}, {}, {} -- the last two have only those that are open for writing
  for name in pairs(OPENING) do
    collections[name] = function(_, ...)
      local c = perform(name, ...)
      local view = c and (views[c] or setmetatable({}, { __index = function(_, field)
        return VISIBLE[field] and c[field] or nil
      end }))
      if c and name ~= "read" then
        numbers[view], by_prefix[c.prefix] = #opened, #opened
      end
      views[c or false] = view
      return view
    end
  end
  function collections.count(_, ...)
    return perform("count", ...)
  end
  function collections.changed(_, view)
    local count, more = numbers[view] and view.count, numbers[view] and view.more
    if math.type(count) ~= "integer" or count < 0 or math.type(more) ~= "integer" then
      error("changed: give a collection that is open for writing, with integers as its count and more", 2)
    end
    view.count, view.more = nil, nil
    perform("changed", numbers[view], count, more)
  end
  for _, name in ipairs { "put", "delete", "delete_range" } do
    store[name] = function(_, row, ...)
      local number = type(row) == "string" and by_prefix[row:sub(1, PREFIX_BYTES)]
      if not number or name == "delete_range" and ... > keys.past(opened[number].prefix) then
        error(name .. ": the row does not belong to a collection that this command has opened for writing", 2)
      end
      return perform(name, number, row, ...)
    end
  end
  function store.get(_, row)
    return get(db, row)
  end
  for _, name in ipairs { "scan", "collect" } do
    store[name] = function(_, ...)
      return db.store[name](db.store, ...)
    end
  end
  return { collections = setmetatable(collections, FACADE), store = setmetatable(store, FACADE) }
end

local function refuse()
  error(errors.NEEDS_FLAG, 2)
end

-- A view of an object in which some methods are replaced.
local function overriding(object, methods)
  return setmetatable(methods, { __newindex = M.no_assignment, __index = function(_, name)
    local value = object[name]
    return type(value) == "function" and function(_, ...)
      return value(object, ...)
    end or value
  end })
end

---The same two fields for a handler that may not write. Nothing would undo a row that it wrote, or its change of a
---cached collection, so only this member would have them.
---@param db lunode.kv.db
---@param on_read fun(key: any)
---@return {collections: table, store: table}
function M.read_only(db, on_read)
  local function open(_, key, ...)
    on_read(key)
    local c = db.collections:read(key, ...)
    return c and setmetatable({}, { __index = c })
  end
  local function count(_, key, ...)
    on_read(key)
    return db.collections:count(key, ...)
  end
  return {
    collections = overriding(db.collections,
      { read = open, open = open, count = count, create = refuse, replace = refuse, make = refuse, changed = refuse }),
    store = overriding(db.store, {
      get = function(_, row) return get(db, row) end, put = refuse, delete = refuse, delete_range = refuse,
    }),
  }
end

return M
