-- Reads and writes a small collection as a whole, without the rows that `collections` would lend it or give it.
--
-- Members of keys format 3 give a small collection rows whenever a logged command opens it, and their digests and the
-- order of their replies show that. So these functions decline a logged command until the keys have format 4.
local keys = require "lunode.kv.keys"

local M = {}

---The elements of a small collection, in the order of its row.
---@param db lunode.kv.db
---@param key string
---@param type integer
---@param values? boolean  each name is followed by its value, or by its score as a number
---@return any[]? entries  nil: the caller has to open the key
function M.entries(db, key, type, values)
  local entries = (db.small_results or not db.writing) and db.packed[type]:entries(db.now, key, values)
  if entries then
    db.hits = db.hits + 1
  end
  return entries or nil
end

---@class lunode.kv.merge_input  a set or a sorted set, as `store:combine` takes it
---@field rows string          the prefix of its members' rows, or the value of its own row
---@field known integer|false  how many rows there are; false: it is small
---@field count integer

---Opens a set or a sorted set for `store:combine`. Raises WRONGTYPE.
---@param db lunode.kv.db
---@param key string
---@param type integer
---@return lunode.kv.merge_input? input  nil: there is no such key
function M.input(db, key, type)
  local count, value
  if db.small_results or not db.writing then
    count, value = db.packed[type]:count(db.now, key, true)
  end
  if count then
    db.hits = db.hits + 1
    return { rows = value, known = false, count = count }
  end
  local c = db.collections:read(key, type)
  return c and { rows = type == keys.ZSET and c.prefix .. "m" or c.prefix, known = c.count, count = c.count }
end

---The row's value for a collection that fits into one.
---@param db lunode.kv.db
---@param type integer
---@param content string  as lunode.kv.data.elements packs it
---@param first? integer  of its bytes (default 1)
---@return string? value  nil: the caller has to write a large collection
function M.value(db, type, content, first)
  return db.small_results and db.packed[type]:pack(content, first) or nil
end

---The same for a sorted set.
---@param db lunode.kv.db
---@param scored lunode.scored
---@return string? value
function M.zset_value(db, scored)
  return scored:count() <= keys.MOST_PACKED and M.value(db, keys.ZSET, scored:pack(true)) or nil
end

---@param db lunode.kv.db
---@param key string  which does not exist
---@param value string
function M.put(db, key, value)
  db:put(keys.row(key, db.kind), nil, value)
end

return M
