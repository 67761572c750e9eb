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

-- A list of key, row, mark, is_used for each key.
local preserved_mt = {
  __close = function(self)
    local store = self.store
    for i = 1, #self, 4 do
      store:mark_use(self[i + 2], true)
      store:get_part(self[i + 1], 0, 0)
      local c = self.collections.kept[self[i]]
      if c then
        c.is_used = self[i + 3]
      end
    end
    store:mark_use(self.known.current, true)
  end,
}

---Returns a value that, when it is closed, gives keys of the selected database the last use that they have now.
---@param db lunode.kv.db
---@param names string[]
---@return table? closable
function M.preserve(db, names)
  local store, collections, known = db.store, db.collections, marks[db.store]
  if not known then
    return nil
  end
  local uses = { nil, nil, nil, nil, store = store, collections = collections, known = known }
  for i = 1, #names do
    local key = names[i]
    local row, c = keys.row(key, db.kind), collections.kept[key]
    uses[4 * i - 3], uses[4 * i - 2] = key, row
    uses[4 * i - 1], uses[4 * i] = math.max(store:last_use(row), known.first), c and c.is_used or false
  end
  return setmetatable(uses, preserved_mt)
end

return M
