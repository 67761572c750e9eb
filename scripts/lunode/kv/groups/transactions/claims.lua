-- Gives contended slots to the oldest transaction. Otherwise a coordinator that locks again right after its commit
-- would starve the others.
--
-- A retried transaction that finds a slot locked claims its slots, and younger transactions of other coordinators get
-- BUSY until it returns. Claims are in one member's memory and are checked before an entry is proposed. They affect
-- only who goes first: the locks in the log provide the isolation.
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local parts = require "lunode.kv.groups.transactions.parts"

local M = {}

local LIFETIME = 0.25 -- seconds: much longer than the pause before a retry

---@class lunode.kv.claims
---@field private groups lunode.kv.groups
---@field private by_slot table<integer, {origin: string, since: integer, expires: number}>
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.claims" }

---@param groups lunode.kv.groups
---@return lunode.kv.claims
function M.new(groups)
  return setmetatable({ groups = groups, by_slot = {} }, metatable)
end

---Returns BUSY if a request for slots has to wait.
---@param args string[]  of part_lock or part_decide
---@return lunode.resp.raw?
function methods:refusal(args)
  local conditions, origin, now = msgpack.decode(args[3]), args[1]:sub(1, parts.ORIGIN_BYTES), loop.now()
  local slots, since = conditions[1], conditions[6]
  for at in parts.each_slot(slots) do
    local claim = self.by_slot[at]
    if claim and claim.expires > now and claim.origin ~= origin and claim.since < (since or math.huge) then
      return parts.BUSY
    end
  end
  local is_busy = parts.find_others(self.groups, slots) == parts.BUSY
  local claim = is_busy and since and { origin = origin, since = since, expires = now + LIFETIME } or nil
  for at in parts.each_slot(slots) do
    self.by_slot[at] = claim
  end
  return is_busy and parts.BUSY or nil
end

return M
