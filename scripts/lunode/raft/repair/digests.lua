-- The running digest of what a member has applied, and its recent values by log index. Sends nothing.
--
-- The digest is a sum that is reset when the member starts or installs a snapshot. Members therefore never compare
-- its value, only how much it grew between two indexes that both remember. That needs nothing on disk or in snapshots.

local buggify = require "lunode.buggify"

local M = {}

local RECENT = buggify.value("raft recent digests", 4096, 64) -- the digest is kept for this many last entries,
local STEP = buggify.value("raft digest step", 1024, 16) -- and before those for every STEP-th entry,
local STEPS = 4096 -- this many times
M.STEP = STEP

---@class lunode.raft.digests
---@field first integer  the index at which the digest started
---@field last integer
---@field private store lunode.store_handle
---@field private written integer  the store's digest at `last`
---@field private sum integer  at `last`
---@field private recent integer[]  a ring, as is:
---@field private steps integer[]
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.digests" }

local function sum_at(self, index)
  if math.type(index) ~= "integer" or index < self.first or index > self.last then
    return nil
  elseif index > self.last - RECENT then
    return self.recent[index % RECENT + 1]
  elseif index % STEP == 0 and index > self.last - STEPS * STEP then
    return self.steps[index // STEP % STEPS + 1]
  end
end

---@param store lunode.store_handle
---@param index integer  the last entry applied to the store
---@return lunode.raft.digests
function M.new(store, index)
  return setmetatable({
    store = store, written = store:digest(), first = index, last = index, sum = 0,
    recent = { [index % RECENT + 1] = 0 }, steps = { [index // STEP % STEPS + 1] = 0 },
  }, metatable)
end

---Adds the writes of the entry that was just applied.
---@param index integer
function methods:add(index)
  local written = self.store:digest()
  -- The factor makes the same write in another entry count differently. It is odd, so that no bit is lost.
  local sum = self.sum + (written - self.written) * (2 * index + 1)
  self.written, self.last, self.sum, self.recent[index % RECENT + 1] = written, index, sum, sum
  if index % STEP == 0 then
    self.steps[index // STEP % STEPS + 1] = sum
  end
end

---How much the digest grew from one index to another.
---@param from any
---@param to any
---@return integer? growth  nil if either index is not remembered
function methods:between(from, to)
  local before, after = sum_at(self, from), sum_at(self, to)
  return before and after and after - before
end

---The widest interval within the given one whose ends are remembered.
---@param from integer
---@param to integer
---@return integer from, integer to  empty or reversed if there is none
function methods:narrow(from, to)
  from, to = math.max(from, self.first, self.last - STEPS * STEP + 1), math.min(to, self.last)
  return sum_at(self, from) and from or from + -from % STEP, sum_at(self, to) and to or to - to % STEP
end

return M
