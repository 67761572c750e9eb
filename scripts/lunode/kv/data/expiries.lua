-- When keys expire: the index by which those are found whose time has come.
--
-- A key that expires has a row of the index that is due by then, or before. Where the key has more time when that row
-- is due, it gets another one. So nothing is written here for a key that is given more time again and again, as
-- sessions are. Rows are written at the end of the log's entry, one for all keys of the same time. A deleted key
-- leaves its row to be met and dropped. With more than an hour to live it has a row to itself, which goes with it:
-- else what is cached for a month, and deleted after a minute, would fill the disk.
--
-- A member of a cluster that has others of an older version keeps one row a key, of exactly its time.
--
-- A hash with field deadlines has one more row, at exactly its `more`.
local buggify = require "lunode.buggify"
local deadlines = require "lunode.kv.data.field_deadlines"
local keys = require "lunode.kv.keys"

local byte, pack, unpack = string.byte, string.pack, string.unpack
local expiry_row = keys.expiry_row

local M = {}

M.RETRY = 1000 -- milliseconds until a key is looked at again that must not change now

local GROUP = 0xFF -- where else the row of a key follows the time
local MOST = buggify.value("kv keys per expiry row", 128, 2) -- keys of a row
local LONG = buggify.value("kv long expiry", 3600 * 1000, 500) -- milliseconds

---The rows of the keys that a row of the index is about; raises where it is damaged.
---@param index string
---@param value string
---@return string[] rows
function M.rows(index, value)
  local _, row = keys.expiry_target(index)
  if byte(row) ~= GROUP then
    return { row }
  end
  local list, at = {}, 1
  while at <= #value do
    list[#list + 1], at = unpack(">s4", value, at)
  end
  return list
end

---Whether a key of that time has a row to itself.
---@param db lunode.kv.db
---@param expiry integer
---@return boolean
function M.is_long(db, expiry)
  return not db.packs or expiry - db.now > LONG
end

local function add(db, row, expiry)
  if M.is_long(db, expiry) then
    db.store:put(expiry_row(expiry, row, db.place), "")
    return
  end
  local head, due = expiry_row(expiry, "", db.place), db.due
  local rows = due[head]
  if not rows then
    rows = { place = db.place, command = -1, before = 0 }
    due[head], due[#due + 1] = rows, head
  end
  if rows.command ~= db.collections.command then
    rows.command, rows.before = db.collections.command, #rows
  end
  rows[#rows + 1] = row
end

---Forgets the rows that the running command has added in the selected database. A standalone node does not log a
---command that is undone, so its replay would not have them.
---@param db lunode.kv.db
function M.rollback(db)
  local due, command = db.due, db.collections.command
  for i = 1, db.undo_drops_expiries and #due or 0 do
    local rows = due[due[i]]
    if rows.place == db.place and rows.command == command then
      table.move(rows, #rows + 1, 2 * #rows - rows.before, rows.before + 1)
    end
  end
end

---The time of a key has changed.
---@param db lunode.kv.db
---@param row string
---@param before integer?
---@param after integer?
function M.changed(db, row, before, after)
  if db.packs then
    if after and not (before and before <= after) then
      add(db, row, after)
    elseif before and not after and M.is_long(db, before) then
      db.store:delete(expiry_row(before, row, db.place))
    end
    return
  end
  local store, index = db.store, after and expiry_row(after, row, db.place)
  if before then
    store:delete(expiry_row(before, row, db.place))
  end
  if index then
    store:put(index, "")
  end
end

---The first field deadline of a hash has changed.
---@param db lunode.kv.db
---@param row string
---@param before integer?
---@param after integer?
function M.deadline_changed(db, row, before, after)
  if before then
    db.store:delete(expiry_row(before, keys.deadline_prefix(row), db.place))
  end
  if after then
    db.store:put(expiry_row(after, keys.deadline_prefix(row), db.place), "")
  end
end

-- Deletes up to `limit` expired fields of the hash that a row of the index names, and returns how many.
local function expire_fields(db, target, limit)
  local key = keys.key(target)
  local row = keys.row(key, db.kind)
  if db.groups and not db.groups:may_expire(row) then
    M.deadline_changed(db, row, nil, db.store:get(row) and db.now + M.RETRY)
    return 0
  end
  local _, value = db:find(key) -- this deletes the key if all of its fields have expired
  local first = value and keys.first_deadline(value)
  if not (value and first and first < db.now) then
    return 0
  end
  return keys.is_packed(value) and deadlines.reclaim_packed(db, row, value)
    or deadlines.reclaim(db, assert(db.collections:open(key, keys.HASH)), limit)
end

---Deletes keys and fields whose time has come, about `limit` at most, so that a million of them never stall the loop.
---@param db lunode.kv.db
---@param limit integer
---@param expire fun(db: lunode.kv.db, row: string, value: string)
function M.expire_due(db, limit, expire)
  local store, count = db.store, 0
  for index, value in store:scan(keys.expiry_start(db.place), expiry_row(db.now, "", db.place)) do
    if count >= limit then
      return
    end
    store:delete(index)
    db.changed = true
    for _, row in ipairs(M.rows(index, value)) do
      count = count + 1
      if byte(row, 3) == keys.DEADLINE then
        count = count + expire_fields(db, row, limit - count + 1)
        break -- such a row is never in a group
      end
      local found, err = store:get(row)
      if err then
        error("the store failed: " .. err, 0)
      end
      local expiry = found and keys.expiry(found)
      if expiry and expiry < db.now then
        expire(db, row, found)
      elseif expiry and db.packs then
        add(db, row, expiry)
      end
    end
  end
end

---At the end of each entry of the log.
---@param db lunode.kv.db
function M.save(db)
  local store, due = db.store, db.due
  db.due = {}
  for _, head in ipairs(due) do
    local rows = due[head]
    if #rows == 1 then
      store:put(head .. rows[1], "")
    end
    for first = 1, #rows > 1 and #rows or 0, MOST do
      local list = {}
      for i = first, math.min(first + MOST - 1, #rows) do
        list[#list + 1] = pack(">s4", rows[i])
      end
      db.version = db.version + 1
      store:put(head .. pack(">Bi8", GROUP, db.version), table.concat(list))
    end
  end
end

return M
