-- Chooses where to start a walk over the keys, so that each key is about equally likely. Keys are ordered by slot and
-- then by hash, and one slot can have any share of them, so a census estimates the keys of each slot: the hashes in a
-- slot are uniform, and its first keys show their density.
--
-- The census is local to the process and its cost is spread over the calls. It is taken again when enough has changed.
local loop = require "lunode.loop"

local M = {}

local HASHES = 1 << 32
local MIN_COUNTED = 8 -- keys of a slot from which the others are estimated
local COUNTED = 2048 -- keys that are counted in proportion to the slots' sizes; a smaller database is counted exactly
local STEP_BYTES = 2 << 20 -- of db.walked, that one call spends on the census
-- A census is out of date after so many writes for each key, or if the number of keys has changed by this share. A key
-- that replaces an evicted one makes two writes.
local STALE_WRITES, STALE_GROWTH = 1, 1 / 8

---@class lunode.kv.census
---@field slots integer[]  those that have keys, ascending
---@field sums number[]  the estimated keys up to and including each of them
---@field keys integer  in the database when it began
---@field changes integer  db.changes at that time
---@field slot integer  where it continues
---@field hash integer
---@field counted integer  keys of that slot so far

-- By store, because a snapshot replaces it.
---@type table<lunode.store_handle, {done: lunode.kv.census?, open: lunode.kv.census?}>
local censuses = setmetatable({}, { __mode = "k" })

local function close_slot(census, keys)
  local count = #census.slots
  if keys > 0 then
    census.slots[count + 1], census.sums[count + 1] = census.slot, (census.sums[count] or 0) + keys
  end
  census.counted = 0
end

-- Returns whether the census is complete.
local function continue(db, census)
  local limit, enough = db.walked + STEP_BYTES, HASHES / math.max(census.keys, 1) * COUNTED
  local has_stopped
  local function count(row)
    local slot, hash = db:position(row)
    if slot ~= census.slot then
      close_slot(census, census.counted)
    end
    census.slot, census.hash, has_stopped = slot, hash + 1, db.walked >= limit and hash + 1 < HASHES
    if census.counted >= MIN_COUNTED and hash >= enough then
      close_slot(census, census.counted * HASHES / hash)
      census.slot, census.hash, has_stopped = slot + 1, 0, true
    else
      census.counted = census.counted + 1
    end
    return has_stopped
  end
  repeat
    has_stopped = false
    db:walk(census.slot, census.hash, count)
  until not has_stopped or db.walked >= limit
  if not has_stopped then
    close_slot(census, census.counted)
  end
  return not has_stopped
end

---Continues the census of the selected database if it is out of date. Call it before a series of `position`.
---@param db lunode.kv.db
function M.update(db)
  if db:slots() == 1 then
    return
  end
  local state, keys = censuses[db.store] or {}, db:counts(db.number)
  local done = state.done
  censuses[db.store] = state
  if not done or db.changes - done.changes > STALE_WRITES * done.keys
    or math.abs(keys - done.keys) > STALE_GROWTH * done.keys then
    state.open = state.open
      or { slots = {}, sums = {}, keys = keys, changes = db.changes, slot = 0, hash = 0, counted = 0 }
  end
  if state.open and continue(db, state.open) then
    state.done, state.open = state.open, nil
  end
end

---A position that depends only on the stored keys and on `random`, as a logged command needs it. It is fair within a
---slot, but does not weigh the slots.
---@param db lunode.kv.db
---@param random fun(low: integer, high: integer): integer
---@return integer slot, integer hash
function M.unweighted_position(db, random)
  local found
  M.walk_around(db, random(0, db:slots() - 1), 0, function(row)
    found = db:position(row)
    return true
  end)
  return found or 0, random(0, HASHES - 1)
end

---A random position among the keys of the selected database.
---@param db lunode.kv.db
---@return integer slot, integer hash
function M.position(db)
  local census = db:slots() > 1 and censuses[db.store] and censuses[db.store].done
  if not (census and census.slots[1]) then
    return M.unweighted_position(db, loop.random)
  end
  local sums = census.sums
  local wanted, low, high = loop.random(0, HASHES - 1) / HASHES * sums[#sums], 1, #sums
  while low < high do
    local middle = (low + high) // 2
    if sums[middle] > wanted then
      high = middle
    else
      low = middle + 1
    end
  end
  return census.slots[low], loop.random(0, HASHES - 1)
end

---Visits each key at most once, from a position on and then from the first key, until `visit` returns true.
---@param db lunode.kv.db
---@param slot integer
---@param hash integer
---@param visit lunode.kv.key_visitor
---@return boolean has_stopped  false: it has visited all keys
function M.walk_around(db, slot, hash, visit)
  local first, has_stopped = nil, false
  db:walk(slot, hash, function(row, head, size)
    first, has_stopped = first or row, visit(row, head, size) or false
    return has_stopped
  end)
  if not has_stopped then
    db:walk(0, 0, function(row, head, size)
      has_stopped = row ~= first and visit(row, head, size) or false
      return has_stopped or row == first
    end)
  end
  return has_stopped
end

return M
