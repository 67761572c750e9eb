-- Keeps the node from expiring keys while an import lags behind its source.
--
-- The source may renew a key just before it expires, and the renewal arrives later. So, as on a Redis replica, only the
-- source may expire a key, which it does by replicating DEL. This module remembers the real expiry times. Shortly
-- before a key is due, it postpones the key's expiry on the node, and it restores the real time when the import ends.
--
-- Invariant: if an imported key has an expiry on the node, `times` has its real time. `times` may also have keys that
-- no longer exist or no longer expire; PEXPIREAT … XX leaves those alone. The same holds for the fields of
-- hashes, which the source expires by replicating HDEL.

local collections = require "lunode.util.collections"
local targets = require "lunode.cli.import.target"

local M = {}

local HORIZON = 30 * 1000 -- milliseconds; a key that is due sooner is postponed
local POSTPONEMENT = 30 * 24 * 3600 * 1000 -- milliseconds; finite, so that even a killed import leaves no key forever

---Seconds between calls of `sweep`.
M.SWEEP_INTERVAL = 5

---@class lunode.import.expiries
---@field private target lunode.import.target
---@field private times table<integer, table<string, integer>>  real times by database and key; negative if postponed
---@field private fields table<integer, table<string, table<string, integer>>>  the same by database, key and field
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

---@private
---@param database integer
---@return table<string, table<string, integer>>
function methods:hashes_of(database)
  self.fields[database] = self.fields[database] or {}
  return self.fields[database]
end

---@private
---@param times table<string, integer>
---@param name string  a key or a field
---@param time integer?
---@return integer? time  to set on the node
function methods:record(times, name, time)
  local now = self.target:now()
  if time and time < now + HORIZON then
    times[name] = -math.max(time, 1)
    return now + POSTPONEMENT
  end
  times[name], self.earliest = time, math.min(self.earliest, time or math.huge)
  return time
end

---Records a key's expiry. The caller must queue the command that sets it before it waits for anything.
---@param database integer
---@param key string
---@param time integer?  milliseconds since the Unix epoch; nil if the key no longer expires
---@return integer? time  to set on the node
function methods:set(database, key, time)
  return self:record(self:of(database), key, time)
end

---The same for a field of a hash.
---@param database integer
---@param key string
---@param field string
---@param time integer
---@return integer? time
function methods:set_field(database, key, field, time)
  local hashes = self:hashes_of(database)
  hashes[key] = hashes[key] or {}
  return self:record(hashes[key], field, time)
end

---Records that a key was deleted.
---@param database integer
---@param key string
function methods:forget(database, key)
  self:of(database)[key], self:hashes_of(database)[key] = nil, nil
end

---Records that fields no longer expire.
---@param database integer
---@param key string
---@param list string[]  has the fields from `first` on, at intervals of `step`
---@param first integer
---@param step integer
function methods:forget_fields(database, key, list, first, step)
  local hashes = self:hashes_of(database)
  local times = hashes[key]
  for i = first, times and #list or 0, step do
    times[list[i]] = nil
  end
  hashes[key] = times and next(times) and times or nil
end

---Returns the real expiry times of those fields that have one. Asks the node if any of them may have one.
---@param database integer
---@param key string
---@param fields string[]
---@return table<string, integer>
function methods:field_times(database, key, fields)
  local times, result, is_asking = self:hashes_of(database)[key] or {}, {}, false
  for _, field in ipairs(fields) do
    if times[field] then
      is_asking = true
      self.target:add(database, { "HPEXPIRETIME", key, "FIELDS", 1, field }, function(reply)
        if targets.error_of(reply) then
          error("the node refuses HPEXPIRETIME: " .. reply.err, 0)
        end
        result[field] = reply[1] >= 0 and math.abs(times[field]) or nil
      end)
    end
  end
  if is_asking then
    self.target:flush()
  end
  return result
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
  local fields = self:hashes_of(database)[key]
  self:hashes_of(database)[key] = keep and fields or nil
  self:hashes_of(to_database)[to_key] = fields and collections.merge({}, fields)
end

---Records SWAPDB.
---@param a integer
---@param b integer
function methods:swap(a, b)
  self.times[a], self.times[b] = self.times[b], self.times[a]
  self.fields[a], self.fields[b] = self.fields[b], self.fields[a]
end

---Records FLUSHDB, or FLUSHALL if `database` is nil.
---@param database integer?
function methods:clear(database)
  if database then
    self.times[database], self.fields[database] = nil, nil
  else
    self.times, self.fields = {}, {}
  end
end

-- The key of a recorded field may have become another type.
local function check_field_reply(reply)
  local err = targets.error_of(reply)
  if err and not err:find "^WRONGTYPE" then
    error("the node refuses HPEXPIREAT: " .. err, 0)
  end
end

---Calls `visit` for the keys of each database and for the fields of each hash. `change` queues a new time for one.
---@private
---@param visit fun(times: table<string, integer>, change: fun(name: string, time: integer))
function methods:each(visit)
  local target = self.target
  for database, times in pairs(self.times) do
    visit(times, function(key, time)
      target:add(database, { "PEXPIREAT", key, time, "XX" })
    end)
  end
  for database, hashes in pairs(self.fields) do
    for key, times in pairs(hashes) do
      visit(times, function(field, time)
        target:add(database, { "HPEXPIREAT", key, time, "XX", "FIELDS", 1, field }, check_field_reply)
      end)
    end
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
  self:each(function(times, change)
    for name, time in pairs(times) do
      if time >= now + HORIZON then
        self.earliest = math.min(self.earliest, time)
      elseif time > 0 then
        times[name] = -time
        change(name, now + POSTPONEMENT)
      end
    end
  end)
  target:flush()
  if target:now() >= due then
    error("the import was stalled for so long that the node may have expired keys that the source has renewed", 0)
  end
end

---Restores the real expiry times. No other command may be queued from now on.
function methods:restore()
  self:each(function(times, change)
    for name, time in pairs(times) do
      if time < 0 then
        change(name, -time)
        self.target:throttle()
      end
    end
  end)
  self.target:flush()
end

---@param target lunode.import.target
---@return lunode.import.expiries
function M.new(target)
  return setmetatable({ target = target, times = {}, fields = {}, earliest = math.huge }, metatable)
end

return M
