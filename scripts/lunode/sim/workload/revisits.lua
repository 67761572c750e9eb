-- Sends a few writes of a workload to keys that its clients have left. A node may have evicted such a key, and a read
-- would load it again, so the final reads alone cannot show what a write does to it.
--
-- Only every other key is written again, because a write can repair a replica that has missed an earlier one.

local M = {}

local IDLE = 10 -- seconds
local MIN_KEYS = 3 -- then the clients have left the first one

---@class lunode.sim.workload.revisits
---@field private world lunode.sim.world
---@field private keys string[]  of the workload, oldest first
---@field private used_at table<string, number>
---@field private index integer  of the next key to return to
---@field private is_last_chance boolean
local methods = {}
local metatable = { __index = methods }

---@param world lunode.sim.world
---@param keys string[]
---@return lunode.sim.workload.revisits
function M.new(world, keys)
  return setmetatable({ world = world, keys = keys, used_at = {}, index = 1, is_last_chance = false }, metatable)
end

---The workload is about to end. If it was too short for any key to become idle, the next write returns to the first.
function methods:hurry()
  self.is_last_chance = self.index == 1
end

---Returns the key for a write that would otherwise go to `current`.
---@param current string
---@return string
function methods:redirect(current)
  local now, old = self.world.now, self.keys[self.index]
  self.used_at[current] = now
  if old and now >= (self.used_at[old] or 0) + IDLE or self.is_last_chance and self.keys[MIN_KEYS] then
    self.index, self.is_last_chance = self.index + 2, false
    return old
  end
  return current
end

return M
