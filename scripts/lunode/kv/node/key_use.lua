-- When this node last used each key, for eviction and OBJECT IDLETIME. The store stamps each row that is read or
-- written with the current mark, in a table whose places rows share: so a key can seem more recently used than it is.
-- The table is small, to stay in the CPU's cache, until eviction or OBJECT IDLETIME needs precision.
local keys = require "lunode.kv.keys"
local loop = require "lunode.loop"

local M = {}

local MARKS = 10 -- a second

-- By store, because a snapshot replaces it: the first mark and the current one.
---@type table<lunode.store_handle, {first: integer, current: integer}>
local marks = setmetatable({}, { __mode = "k" })

local function mark_of_now()
  return math.floor(loop.now() * MARKS) + 1
end

---Marks the large collections that were used since the last call.
---@param db lunode.kv.db
function M.mark_collections(db)
  for _, own in ipairs(db.list) do
    own.collections:mark_used(own.kind)
  end
end

---Starts the next mark.
---@param db lunode.kv.db
---@param is_precise boolean
---@return integer mark
function M.advance(db, is_precise)
  local mark, known = mark_of_now(), marks[db.store]
  marks[db.store] = { first = known and known.first or mark, current = mark }
  db.store:mark_use(mark, not is_precise)
  return mark
end

---To be called several times a second while there is no eviction.
---@param db lunode.kv.db
function M.tick(db)
  local known = marks[db.store]
  if not known or known.current // MARKS ~= mark_of_now() // MARKS then
    M.mark_collections(db)
    M.advance(db, false)
  end
end

---Seconds since a key of the selected database was used, or since the node has had its store.
---@param db lunode.kv.db
---@param key string
---@return integer
function M.idle_seconds(db, key)
  local known, c = marks[db.store], db.collections.kept[key]
  if not known or c and c.is_used then
    return 0
  end
  db.store:mark_use(known.current)
  return known.current // MARKS - math.max(db.store:last_use(keys.row(key, db.kind)), known.first) // MARKS
end

---Returns a value that, when it is closed, gives keys of the selected database the last use that they have now.
---@param db lunode.kv.db
---@param names string[]
---@return table? closable
function M.preserve(db, names)
  local store, collections, known, before = db.store, db.collections, marks[db.store], {}
  if not known then
    return nil
  end
  for i, key in ipairs(names) do
    local row, c = keys.row(key, db.kind), collections.kept[key]
    before[i] = { row = row, mark = math.max(store:last_use(row), known.first), is_used = c and c.is_used or false }
  end
  return setmetatable({}, { __close = function()
    for i, key in ipairs(names) do
      store:mark_use(before[i].mark, true)
      store:get(before[i].row)
      if collections.kept[key] then
        collections.kept[key].is_used = before[i].is_used
      end
    end
    store:mark_use(known.current, true)
  end })
end

return M
