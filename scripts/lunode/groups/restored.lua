-- A group that comes back from a backup. Slots have moved since, and what it knows of that is old: so it serves none
-- until the map says which are its. It forgets those that others have by now; those that came since begin empty.
--
--   0xFF "restored" → what 0xFF "slots" was in the backup (lunode.groups.ownership)
local logger = require "lunode.logger"
local ownerships = require "lunode.groups.ownership"
local transitions = require "lunode.groups.transitions"

local M = {}

local ROW, SLOTS_ROW = "\xFFrestored", "\xFFslots"
-- About what was under way.
local LEFT = { SLOTS_ROW, "\xFFgroups", "\xFFcopy", "\xFFtaken", "\xFFleaving/", "\xFFlocked/" }
local SLOTS = 16384

---Rows that mark the backup of a group, for the member that begins with it.
---@param store lunode.store_handle
---@return string[]? more  row, value, row, …; nil: the data are of no group
function M.marks(store)
  local slots = store:get(SLOTS_ROW)
  if slots then
    return { ROW, slots }
  end
end

---Whether a row stays behind.
---@param row string
---@return boolean
function M.is_left(row)
  for _, prefix in ipairs(LEFT) do
    if row:sub(1, #prefix) == prefix then
      return true
    end
  end
  return false
end

-- Calls fn(first, last) for neighbours for which something holds.
local function each_range(holds, fn)
  local first = nil
  for slot = 0, SLOTS do
    local is_one = slot < SLOTS and holds(slot)
    if is_one and not first then
      first = slot
    elseif first and not is_one then
      fn(first, slot - 1)
      first = nil
    end
  end
end

---An entry brings a map. REQUIRES: it is newer than the one before.
---@param place lunode.groups.place
---@param db lunode.groups.rows
---@param map lunode.groups.map
---@return boolean was_restored
function M.take(place, db, map)
  local row = db.store:get(ROW)
  if not row or #map.slots == 0 then
    return false
  end
  local known, own, moving = ownerships.new(), {}, {}
  known:decode(row)
  for _, range in ipairs(map.slots) do
    for slot = range[1], range[2] do
      own[slot] = range[3] == place.name
    end
  end
  local is_busy = false
  for _, move in ipairs(map.moves) do -- its target may have some already
    is_busy = is_busy or move.from == place.name
    for slot = move.first, move.last do
      moving[slot] = true
    end
  end
  each_range(function(slot) -- what was being copied here is neither whole nor counted
    return known:state(slot) == "arriving" and not place.ownership:state(slot)
  end, function(first, last)
    db.store:delete_range(transitions.range(first, last))
  end)
  each_range(function(slot)
    return own[slot] and not moving[slot] and not place.ownership:state(slot)
  end, function(first, last)
    place.ownership:set(db, first, last, "here")
    each_range(function(slot)
      return slot >= first and slot <= last and known:state(slot) ~= "here" and known:state(slot) ~= "leaving"
    end, function(from, to)
      logger.warn("groups: slots %d to %d came here after the backup that was restored, and begin empty", from, to)
    end)
  end)
  each_range(function(slot)
    return not own[slot] and not place.ownership:state(slot)
  end, function(first, last)
    local counts = { first = 0, last = -1, keys = 0, expires = 0 }
    place:take_rows(db, transitions.deletion(first, last), counts)
    db:add_counts(counts.keys, counts.expires)
  end)
  db:forget_cached()
  if not is_busy then
    db:put_own(ROW, nil)
  end
  return true
end

return M
