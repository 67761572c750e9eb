-- Keeps the node from expiring keys while an import lags behind its source.
--
-- The source may renew a key just before it expires, and the renewal arrives later. So, as on a Redis replica, only the
-- source may expire a key, which it does by replicating DEL. This module remembers the real expiry times. Shortly
-- before a key is due, it postpones the key's expiry on the node, and it restores the real time when the import ends.
--
-- Invariant: if an imported key has an expiry on the node, `times` has its real time. `times` may also have keys that
-- no longer exist or no longer expire; PEXPIREAT … XX leaves those alone.

local M = {}

local HORIZON = 30 * 1000 -- milliseconds; a key that is due sooner is postponed
local POSTPONEMENT = 30 * 24 * 3600 * 1000 -- milliseconds; finite, so that even a killed import leaves no key forever

---Seconds between calls of `sweep`.
M.SWEEP_INTERVAL = 5

---@class lunode.import.expiries
---@field private target lunode.import.target
---@field private times table<integer, table<string, integer>>  real times by database and key; negative if postponed
---@field private earliest number  a lower bound of the times that are not postponed
local methods = {}
local metatable = { __index = methods, __name = "lunode.import.expiries" }

---@private
---@param database integer
---@return table<string, integer>
function methods:of(database)
  self.times[database] = self.times[database] or {}
  return self.times[database]
end

---Records a key's expiry. The caller must queue the command that sets it before it waits for anything.
---@param database integer
---@param key string
---@param time integer?  milliseconds since the Unix epoch; nil if the key no longer expires
---@return integer? time  to set on the node
function methods:set(database, key, time)
  local times, now = self:of(database), self.target:now()
  if time and time < now + HORIZON then
    times[key] = -math.max(time, 1)
    return now + POSTPONEMENT
  end
  times[key], self.earliest = time, math.min(self.earliest, time or math.huge)
  return time
end

---Records that a key was renamed, moved or copied together with its expiry.
---@param database integer
---@param key string
---@param to_database integer
---@param to_key string
---@param keep boolean  whether the original remains
function methods:transfer(database, key, to_database, to_key, keep)
  local time = self:of(database)[key]
  self:of(database)[key] = keep and time or nil
  self:of(to_database)[to_key] = time
end

---Records SWAPDB.
---@param a integer
---@param b integer
function methods:swap(a, b)
  self.times[a], self.times[b] = self.times[b], self.times[a]
end

---Records FLUSHDB, or FLUSHALL if `database` is nil.
---@param database integer?
function methods:clear(database)
  if database then
    self.times[database] = nil
  else
    self.times = {}
  end
end

---Postpones the keys that are due soon. Raises an error if the node may already have expired one.
function methods:sweep()
  local target, due = self.target, self.earliest
  local now = target:now()
  if due >= now + HORIZON then
    return
  end
  self.earliest = math.huge
  for database, times in pairs(self.times) do
    for key, time in pairs(times) do
      if time >= now + HORIZON then
        self.earliest = math.min(self.earliest, time)
      elseif time > 0 then
        times[key] = -time
        target:add(database, { "PEXPIREAT", key, now + POSTPONEMENT, "XX" })
      end
    end
  end
  target:flush()
  if target:now() >= due then
    error("the import was stalled for so long that the node may have expired keys that the source has renewed", 0)
  end
end

---Restores the real expiry times. No other command may be queued from now on.
function methods:restore()
  for database, times in pairs(self.times) do
    for key, time in pairs(times) do
      if time < 0 then
        self.target:add(database, { "PEXPIREAT", key, -time, "XX" })
        self.target:throttle()
      end
    end
  end
  self.target:flush()
end

---@param target lunode.import.target
---@return lunode.import.expiries
function M.new(target)
  return setmetatable({ target = target, times = {}, earliest = math.huge }, metatable)
end

return M
