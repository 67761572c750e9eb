-- The rows that tell which log a watch cursor (watch/changes.lua) belongs to, across slot migrations and restores.
--
-- A key's history continues in another group's log when its slot moves. These rows link the two:
--
--   0xFF "watch/gone" index:u64be   → first:u16 last:u16 number:u64 length:u8 group
--   0xFF "watch/took" index:u64be   → number:u64
--
-- A restored cluster reuses indexes for other entries, so each restore draws an era. Earlier releases take it for time.
--
--   0xFF "watch/era"                → era:u32be; 0 without the row

local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"
local transitions = require "lunode.groups.transitions"

local M = {}

local GONE, TOOK, INDEX, HANDOVER = "\xFFwatch/gone", "\xFFwatch/took", ">I8", ">I2I2I8s1"
local ERA_ROW, ERA = "\xFFwatch/era", ">I4"
local KEPT = 1 << 26 -- entries after which a handover is forgotten; no log is that long
M.ERA_LENGTH = 100000000000000 -- milliseconds

---@param store lunode.store_handle
---@return integer
function M.era(store)
  local value, err = store:get(ERA_ROW)
  return value and ERA:unpack(value) or err and error("the store failed: " .. err, 0) or 0
end

---@return string row, string value  for a store that is being restored
function M.new_era()
  return ERA_ROW, ERA:pack(loop.random(1, math.maxinteger // M.ERA_LENGTH - 1))
end

local function put_handover(store, kind, index, value)
  if index > KEPT then
    store:delete_range(kind, kind .. INDEX:pack(index - KEPT))
  end
  store:put(kind .. INDEX:pack(index), value)
end

---Records that slots change hands. REQUIRES: called before the entry is applied.
---@param store lunode.store_handle
---@param index integer
---@param name string  of a transition (lunode.groups.transitions)
---@param args any[]
function M.note_handover(store, index, name, args)
  if name == "gone" then
    local copy = transitions.leaving(store, args[1])
    if copy.number == math.tointeger(args[2]) and copy.first <= copy.last then
      put_handover(store, GONE, index, HANDOVER:pack(copy.first, copy.last, copy.number, copy.to))
    end
  elseif name == "take" then
    local copy = transitions.copy(store)
    if copy.number == math.tointeger(args[1]) and copy.n == math.tointeger(args[2]) and copy.first <= copy.last then
      put_handover(store, TOOK, index, INDEX:pack(copy.number))
    end
  end
end

---When a key first left this group after an entry.
---@param store lunode.store_handle
---@param key string
---@param after integer
---@return integer? index
---@return string? cursor  at which its history continues
function M.departure(store, key, after)
  local slot = keyed.slot(key)
  for row, value in store:scan(GONE .. INDEX:pack(after + 1), keyed.behind(GONE)) do
    local first, last, number, group = HANDOVER:unpack(value)
    if slot >= first and slot <= last then
      return INDEX:unpack(row, #GONE + 1), ("m%d-%s"):format(number, group)
    end
  end
end

---The entry at which this group took over the slots of a migration.
---@param store lunode.store_handle
---@param number integer
---@return integer? index
function M.arrival(store, number)
  for row, value in store:scan(TOOK, keyed.behind(TOOK), { reverse = true }) do
    if INDEX:unpack(value) == number then
      return (INDEX:unpack(row, #TOOK + 1))
    end
  end
end

return M
