-- Which requests were done, by slot, with their results: what done.lua is for a service that is not spread. All of it
-- is in the slot's rows, and so moves with the slot.
--
--   slot:u16be "r" id (16 bytes)       → time:i64be, then the result as MessagePack
--   slot:u16be "o" time:i64be id       → size:u32be     the same in the order in which they were done
--   slot:u16be "f"                     → floor:i64be count:u32be bytes:u64be
--                                        up to that time, requests are forgotten; how many there are, and their bytes
--
-- Requests say what time it was for the group when they were sent first, as done.lua's say an index: what they have
-- done, if anything, was done later. That stays so where the slot is taken by another group, whose time is moved on.

local M = {}

local ROW, ORDER, FLOOR = ">I2c1c16", ">I2c1i8c16", ">I2c1"
local TIME, SIZE, COUNTS = ">i8", ">I4", ">i8I4I8"
local MOST, MOST_BYTES = 100000, 64 << 20 -- of a slot
local FEW, FEW_BYTES = 6, 4096 -- so many are kept however old they are …
local KEPT = 60000 -- … and others for so many milliseconds
local AT_ONCE = 100 -- are forgotten by a request

M.NO_SLOT = 16384 -- for requests without a key: they stay with the group

---@class lunode.service.requests
---@field floor integer
---@field private store lunode.store_handle
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.requests" }

---@param store lunode.store_handle
---@return lunode.service.requests
function M.new(store)
  return setmetatable({ store = store, slot = 0, floor = 0, count = 0, bytes = 0 }, metatable)
end

---Turns to a slot.
---@param slot integer
---@return lunode.service.requests  itself
function methods:at(slot)
  self.slot, self.floor, self.count, self.bytes = slot, 0, 0, 0
  local row = self.store:get(FLOOR:pack(slot, "f"))
  if row then
    self.floor, self.count, self.bytes = COUNTS:unpack(row)
  end
  return self
end

---@param id string
---@return boolean  false: it was not done, or is forgotten
function methods:has(id)
  return self.store:get(ROW:pack(self.slot, "r", id)) ~= nil
end

local function is_old(self, time, now)
  return self.count > MOST or self.bytes > MOST_BYTES
    or time < now - KEPT and (self.count > FEW or self.bytes > FEW_BYTES)
end

---@param id string
---@param now integer  the time of its entry
---@param result string
function methods:remember(id, now, result)
  local store, slot = self.store, self.slot
  store:put(ROW:pack(slot, "r", id), TIME:pack(now) .. result)
  store:put(ORDER:pack(slot, "o", now, id), SIZE:pack(#result))
  self.count, self.bytes = self.count + 1, self.bytes + #result
  local forgotten = 0
  for row, size in store:scan(FLOOR:pack(slot, "o"), FLOOR:pack(slot, "p")) do
    local _, _, time, old = ORDER:unpack(row)
    if forgotten == AT_ONCE or old == id or not is_old(self, time, now) then
      break
    end
    store:delete(row)
    store:delete(ROW:pack(slot, "r", old))
    forgotten = forgotten + 1
    -- One past it: what was sent first at that very moment may have been done at it.
    self.floor, self.count, self.bytes = time + 1, self.count - 1, self.bytes - SIZE:unpack(size)
  end
  store:put(FLOOR:pack(slot, "f"), COUNTS:pack(self.floor, self.count, self.bytes))
end

---Deletes the rows of a slot, and calls `fn` for each request that they record.
---@param slot integer
---@param fn fun(id: string, result: string)
---@return integer floor
function methods:drain(slot, fn)
  local store = self.store
  if not store:get(FLOOR:pack(slot, "f")) then
    return 0
  end
  local floor = self:at(slot).floor
  for row, value in store:scan(FLOOR:pack(slot, "o"), FLOOR:pack(slot, "s")) do
    local kind = row:sub(3, 3)
    if kind == "r" then
      fn(row:sub(4), value:sub(9))
    end
    if kind == "r" or kind == "o" then
      store:delete(row)
    end
  end
  store:delete(FLOOR:pack(slot, "f"))
  return floor
end

return M
