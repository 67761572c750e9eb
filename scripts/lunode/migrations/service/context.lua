-- `ctx` for entries of format 1: time, random numbers and ids follow from the entry. Like rows.lua, it must not change.

local keyed = require "lunode.service.state.keyed"
local rows = require "lunode.migrations.service.rows"

local M = {}

local ID = "%011x%012x%04x%05x"

---@class lunode.service.legacy_context
---@field store lunode.service.legacy_store
---@field now number       seconds since the epoch: the time of the whole service, which never goes back
---@field private machine lunode.service.machine?  nil: the service is not spread
---@field private spreads boolean  the rows have no keys yet: it is to give them some
---@field private index integer
---@field private seed integer
---@field private ids integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.context" }

---@param store lunode.service.legacy_store
---@return lunode.service.legacy_context
function M.new(store)
  return setmetatable({
    store = store, machine = nil, spreads = false, now = 0.0, index = 0, seed = 0, ids = 0,
  }, metatable)
end

---@param milliseconds integer
---@param seed integer
---@param index integer
function methods:begin(milliseconds, seed, index)
  self.now, self.seed, self.index, self.ids, self.spreads = milliseconds / 1000, seed, index, 0, false
  self.store.now = self.now
end

-- SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014).
local function draw(self)
  self.seed = self.seed + 0x9E3779B97F4A7C15
  local z = self.seed
  z = (z ~ (z >> 30)) * 0xBF58476D1CE4E5B9
  z = (z ~ (z >> 27)) * 0x94D049BB133111EB
  return (z ~ (z >> 31)) & math.maxinteger
end

---A uniformly distributed integer from low to high.
---@param low integer
---@param high integer
---@return integer
function methods:random(low, high)
  local range = math.type(low) == "integer" and math.type(high) == "integer" and high - low + 1 or 0
  if range <= 0 then
    error(("ctx:random: two integers are needed, the lower one first, got %s and %s"):format(low, high), 2)
  end
  local most = range * (math.maxinteger // range) -- what is above would favour some
  local value
  repeat
    value = draw(self)
  until value < most
  return low + value % range
end

---A new id, that nothing else in this service has or will have: sixteen hexadecimal digits; 32 in one that is spread.
---Later ones are greater, so rows under them are in the order of their making.
---@return string
function methods:id()
  self.ids = self.ids + 1
  if self.machine then -- where a key has moved to, entries have other numbers, but the time goes on
    return ID:format(math.floor(self.now * 1000 + 0.5), self.index, self.ids, self.machine:number())
  end
  return ("%012x%04x"):format(self.index, self.ids)
end

-- The released version has no such method, so the call fails there, too.
function methods.wait()
  error { code = "ENOTSUP", message = "there is no ctx:wait until all members are upgraded" }
end

---The keys that this group has, for an operation without a key, a timer, or `migrate`: `for key in ctx:keys() do`. As
---long as it is at one, `ctx.store` has the rows of that.
---@return fun(): string?
function methods:keys()
  if not self.machine then
    error("ctx:keys: a service has keys where its definition says `spread = true`", 2)
  end
  local store, from, past = self.store, "\0", "\x40"
  return function()
    local key, prefix
    repeat
      key, prefix = keyed.next_key(self.machine.store, from, past)
      from = prefix and keyed.behind(prefix)
    until not key or self.machine:has(key)
    store.prefix = prefix
    return key
  end
end

---For `migrate`, where `spread = true` is new: the rows of a key, to put there what belongs to it.
---@param key string|number
---@return lunode.service.legacy_store
function methods:at(key)
  if not self.spreads then
    error("ctx:at is for `migrate`, where the service was not spread before", 2)
  end
  local text, err = keyed.key({ 1 }, "ctx:at", { key })
  if not text then
    error(err.message, 2)
  end
  return rows.beside(self.store, keyed.prefix(text))
end

return M
