-- Which keys have changed since somebody began to watch them. It is this node's memory of them, no part of the
-- replicated state: whoever proposes a transaction asks here, once nothing is under way that could still change them.
--
-- A key is watched by its name and database, whether it is there or not. While nobody watches, no command pays for it.
local keys = require "lunode.kv.keys"

local M = {}

---@class lunode.kv.watches
---@field count integer  number of watched keys
local methods = {}
local watches_mt = { __name = "lunode.kv.watches", __index = methods }

---@return lunode.kv.watches
function M.new()
  return setmetatable({
    count = 0,
    clock = 0, -- of changes
    changed = 0, -- its reading when all keys may have changed
    deleted = {}, -- database → when all of its keys were deleted
    keys = {}, -- key, tagged with its database → {watchers, changed: the clock's reading at its last change}
  }, watches_mt)
end

---Starts watching a key.
---@param key string  tagged with its database, as in all methods except `touch`
---@return integer token  for `is_same`
function methods:add(key)
  local watched = self.keys[key]
  if not watched then
    watched = { watchers = 0, changed = 0 }
    self.keys[key] = watched
    self.count = self.count + 1
  end
  watched.watchers = watched.watchers + 1
  return self.clock
end

---Stops watching a key. Call it once for each `add`.
---@param key string
function methods:remove(key)
  local watched = self.keys[key]
  watched.watchers = watched.watchers - 1
  if watched.watchers == 0 then
    self.keys[key] = nil
    self.count = self.count - 1
  end
end

---Records that a key has changed.
---@param key string
---@param _ lunode.kv.session?
---@param database? integer  (default 0)
function methods:touch(key, _, database)
  local watched = self.keys[keys.tag(database or 0, key)]
  if watched then
    self.clock = self.clock + 1
    watched.changed = self.clock
  end
end

---Records that any key may have changed.
---@param deleted? integer|boolean  set if the only change is that this database (true: 0) was emptied
function methods:touch_all(deleted)
  self.clock = self.clock + 1
  if deleted then
    self.deleted[deleted == true and 0 or deleted] = self.clock
  else
    self.changed = self.clock
  end
end

---Call it before two databases are swapped. It marks the watched keys that exist in either as changed.
---@param db lunode.kv.db
---@param first integer
---@param second integer
function methods:swap(db, first, second)
  for tagged in pairs(self.keys) do -- in any order
    local database, key = keys.untag(tagged)
    if (database == first or database == second) and (db:has(first, key) or db:has(second, key)) then
      self:touch(key, nil, database)
    end
  end
end

---Returns whether a watched key is unchanged.
---@param key string
---@param token integer  the result of `add`
---@param existed boolean  whether the key existed at that time
---@return boolean
function methods:is_same(key, token, existed)
  local deleted = self.deleted[(keys.untag(key))] or 0
  return self.keys[key].changed <= token and self.changed <= token and not (existed and deleted > token)
end

return M
