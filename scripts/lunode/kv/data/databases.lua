-- The numbered databases of a store. All who work on keys hold one object, kv.data.db, and that is one database at a
-- time: what belongs to a database is exchanged when another one is selected. So database 0 pays nothing for others.
--
-- Each has a place in the store (kv.keys). To swap two is to exchange their places.
local collection = require "lunode.kv.data.collection"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"

local byte, char = string.byte, string.char

local M = {}

local BOXES = { [keys.LIST] = "lists", [keys.SET] = "sets", [keys.ZSET] = "zsets", [keys.HASH] = "hashes" }

-- What the object has of the database that it is: these change, and are taken back when another one is selected …
local CHANGING = {
  "keys", "expires", "stored_keys", "stored_expires", "saved", "saved_keys", "saved_expires", "saved_version",
}

-- … and these do not.
local FIXED = { "place", "kind", "home", "rows", "collections", "packed", "lists", "sets", "zsets", "hashes" }

---@class lunode.kv.database  one of them, with the fields above
---@field is_dirty boolean  it was selected in this entry: its counts and collections may have to be written

local function open(db, place, counts)
  local store, kind = db.store, keys.kind(place)
  local own = {
    place = place, kind = kind, home = keys.home(place) or false,
    rows = store:rows(kind), -- the same by key, for values that are strings without expiry
    collections = collection.new(db),
    packed = {}, -- small collections by type
    keys = 0, expires = 0,
    stored_keys = -1, stored_expires = -1, -- the counts as the store has them
    saved = false, -- the counts are not those of `begin` any more; these are, for `rollback`:
    saved_keys = 0, saved_expires = 0, saved_version = 0,
    is_dirty = false,
  }
  if counts then
    own.keys, own.expires = keys.counts(counts)
    own.stored_keys, own.stored_expires = own.keys, own.expires
  elseif place > 0 then -- a database that was only read gets no row, because other members have not read it
    own.stored_keys, own.stored_expires = 0, 0
  end
  for type, name in pairs(BOXES) do
    own[name] = store:packed(kind, type)
    own.packed[type] = own[name]
    if db.emptying_keeps_version then
      own[name]:report_emptied()
    end
  end
  db.opened[place], db.list[#db.list + 1] = own, own
  return own
end

-- The one of this number; nil where it has not been needed yet, and so has no keys.
local function find(db, number)
  return db.opened[byte(db.places, number + 1)]
end

local function switch(db, own)
  local before = db.own
  if before then
    for i = 1, #CHANGING do
      local name = CHANGING[i]
      before[name] = db[name]
    end
  end
  for i = 1, #CHANGING do
    local name = CHANGING[i]
    db[name] = own[name]
  end
  for i = 1, #FIXED do
    local name = FIXED[i]
    db[name] = own[name]
  end
  db.own = own
end

---The object has another store. Database 0 is selected.
---@param db lunode.kv.db
---@return boolean? ok
---@return string? err, lunode.code? code
function M.open(db)
  local places, err, code = db.store:get(keys.DATABASES_ROW)
  if err then
    return nil, err, code
  end
  db.places, db.opened, db.list, db.own, db.dirty, db.savepoint = places or keys.PLACES, {}, {}, nil, {}, false
  for place = 0, keys.DATABASES - 1 do
    local counts
    counts, err, code = db.store:get(keys.count_row(place))
    if err then
      return nil, err, code
    elseif counts or place == 0 then
      open(db, place, counts)
    end
  end
  M.select(db, 0)
  return true
end

-- What a command that writes goes back to if it fails, where it has selected other databases than its own or exchanged
-- some. Most commands have none: the store undoes its rows, and kv.data.db its counts.
---@class lunode.kv.savepoint
---@field home lunode.kv.database  the one that the command began in
---@field places string            where the databases were
---@field own lunode.kv.database   the one that it has selected now …
---@field command integer          … and the command's number there: by these two it is known whose savepoint it is
---@field others table            those that it has selected besides: a list, and a set

-- Of the command that runs; made where it has none.
local function savepoint_of(db)
  local savepoint, command = db.savepoint, db.collections.command
  if not savepoint or savepoint.own ~= db.own or savepoint.command ~= command then
    savepoint = { home = db.own, places = db.places, own = db.own, command = command, others = {} }
    db.savepoint = savepoint
  end
  return savepoint
end

-- The command that runs goes on in the database that has just been selected.
local function enter(db, savepoint)
  local own, others = db.own, savepoint.others
  if own ~= savepoint.home and not others[own] then
    others[own], others[#others + 1] = true, own
    db.collections:begin()
    db.saved = false
  end
  savepoint.own, savepoint.command = own, db.collections.command
end

---What follows is about this database. What a command that writes does there is undone with it.
---@param db lunode.kv.db
---@param number integer  below keys.DATABASES
function M.select(db, number)
  local own, before = find(db, number) or open(db, byte(db.places, number + 1)), db.own
  db.number = number
  if own == before then
    return
  elseif before and not before.is_dirty then
    before.is_dirty = true
    db.dirty[#db.dirty + 1] = before
  end
  local savepoint = db.writing and savepoint_of(db)
  switch(db, own)
  if savepoint then
    enter(db, savepoint)
  end
end

---At the end of an entry: calls `save` with each database that was selected in it, but for the present one.
---@param db lunode.kv.db
---@param save fun(db: lunode.kv.db)
function M.save_dirty(db, save)
  local present, dirty = db.own, db.dirty
  db.dirty = {}
  for _, own in ipairs(dirty) do
    own.is_dirty = false
    if own ~= present then
      switch(db, own)
      save(db)
    end
  end
  switch(db, present)
end

-- ---- commands that write into several

---Calls a function with another database selected.
---@param db lunode.kv.db
---@param number integer
---@param fn function
---@param ... any
---@return any  its first result
function M.within(db, number, fn, ...)
  local home = db.number
  M.select(db, number)
  local ok, result = xpcall(fn, errors.with_traceback, ...)
  M.select(db, home)
  if not ok then
    error(result, 0)
  end
  return result
end

---Exchanges two databases, in a command that writes.
---@param db lunode.kv.db
---@param first integer
---@param second integer
function M.swap(db, first, second)
  savepoint_of(db)
  local list = { byte(db.places, 1, -1) }
  list[first + 1], list[second + 1] = list[second + 1], list[first + 1]
  db.places = char(table.unpack(list))
  db.store:put(keys.DATABASES_ROW, db.places)
  db.changed, db.changes = true, db.changes + (db.exact_change_counts and 1 or 0) -- earlier entries replay without that
  M.select(db, db.number)
end

---The command that runs is undone, and has selected the database again that it began in; `restore` is called for the
---others.
---@param db lunode.kv.db
---@param restore fun(db: lunode.kv.db)
function M.rollback(db, restore)
  local savepoint = savepoint_of(db)
  db.savepoint, db.places = false, savepoint.places
  for _, own in ipairs(savepoint.others) do
    switch(db, own)
    restore(db)
  end
  switch(db, savepoint.home)
end

---Makes all databases forget what they have not saved.
---@param db lunode.kv.db
function M.reset(db)
  for _, own in ipairs(db.list) do
    local counts = own == db.own and db or own --[[@as table]]
    counts.keys, counts.expires = math.max(counts.stored_keys, 0), math.max(counts.stored_expires, 0)
    counts.saved = false
    own.collections:reset()
  end
end

---Deletes all keys of the selected database, or of all. The store keeps a mark or two for their rows.
---@param db lunode.kv.db
---@param all boolean
---@param forget_keys fun(db: lunode.kv.db)  those of the selected one are gone
function M.flush(db, all, forget_keys)
  local store, alone, spared, past_spared = db.store, true, nil, nil
  if db.groups then
    db.groups:check_none_leaving()
    spared, past_spared = db.groups:arriving()
  end
  for number = 0, keys.DATABASES - 1 do
    local own = find(db, number)
    if own and own ~= db.own and own.keys > 0 then
      if all then
        M.within(db, number, forget_keys, db)
      else
        alone = false
      end
    end
  end
  if spared then -- the index of expiries stays, as it has theirs, too; what is left over in it goes when it is due
    store:delete_range("", spared)
    store:delete_range(past_spared, keys.EXPIRY_START)
  elseif alone then
    store:delete_range("", keys.SYSTEM_START)
  else
    local from, to, index, index_end = keys.ranges(db.place)
    store:delete_range(from, to)
    store:delete_range(index, index_end)
  end
  forget_keys(db)
end

-- ---- about all of them

---@param db lunode.kv.db
---@param number integer
---@return integer keys, integer expires
function M.counts(db, number)
  local own = find(db, number)
  if own == db.own then
    return db.keys, db.expires
  end
  return own and own.keys or 0, own and own.expires or 0
end

---The first database other than 0 that has keys.
---@param db lunode.kv.db
---@return integer?
function M.find_further(db)
  for number = 1, keys.DATABASES - 1 do
    if M.counts(db, number) > 0 then
      return number
    end
  end
end

---A database with keys whose time has come.
---@param db lunode.kv.db
---@param now integer  milliseconds since the epoch
---@return integer? number
function M.find_due(db, now)
  local all = db.list
  for i = 1, #all do
    local own = all[i]
    if db.store:scan(keys.expiry_start(own.place), keys.expiry_row(now, "", own.place))() then
      return db.places:find(char(own.place), 1, true) - 1
    end
  end
end

return M
