-- Which requests were done, with their results: so a request that is sent again, as nobody knew whether it had arrived,
-- is done once. Part of the replicated state, so that all members know the same.
--
--   "r" index:u64be → id (16 bytes), then the result as MessagePack
--   "f"             → the floor: up to this index, requests are forgotten
--
-- A request says which index was known when it was sent first: what it has done, if anything, lies behind that. Where
-- that is below the floor, nobody can tell any more, and it is refused.

local M = {}

local MOST, MOST_BYTES = 100000, 64 << 20 -- requests that are remembered, and bytes of their results
local KEPT = 0.75 -- of these, when it has become too many: rows are forgotten many at a time, with one marker
local ID = 16

---@class lunode.service.done
---@field floor integer
---@field private store lunode.store_handle
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.done" }

---@param store lunode.store_handle
---@return lunode.service.done
function M.new(store)
  local self = setmetatable({ store = store }, metatable)
  self:load()
  return self
end

local function note(self, index, id, size)
  local n = #self.ids + 1
  self.at[id], self.ids[n], self.indexes[n], self.sizes[n] = index, id, index, size
  self.bytes = self.bytes + size
end

local function row(index)
  return (">c1I8"):pack("r", index)
end

---Reads the rows. `at` has the index of each id, and the lists are in the order of the log.
function methods:load()
  self.at, self.ids, self.indexes, self.sizes, self.bytes = {}, {}, {}, {}, 0
  self.floor = math.tointeger(tonumber(self.store:get "f" or "0"))
  for key, value in self.store:scan("r", "s") do
    note(self, (">I8"):unpack(key, 2), value:sub(1, ID), #value - ID)
  end
end

---@param id string
---@return boolean  false: it was not done, or is forgotten
function methods:has(id)
  return self.at[id] ~= nil
end

local function forget(self)
  local count, bytes, drop = #self.ids, self.bytes, 0
  while count - drop > KEPT * MOST or bytes > KEPT * MOST_BYTES do
    drop = drop + 1
    bytes = bytes - self.sizes[drop]
    self.at[self.ids[drop]] = nil
  end
  self.floor, self.bytes = self.indexes[drop], bytes
  for _, name in ipairs { "ids", "indexes", "sizes" } do
    self[name] = table.move(self[name], drop + 1, count, 1, {})
  end
  self.store:delete_range("r", row(self.floor + 1))
  self.store:put("f", tostring(self.floor))
end

---@param id string
---@param index integer
---@param result string
function methods:remember(id, index, result)
  self.store:put(row(index), id .. result)
  note(self, index, id, #result)
  if #self.ids > MOST or self.bytes > MOST_BYTES then
    forget(self)
  end
end

return M
