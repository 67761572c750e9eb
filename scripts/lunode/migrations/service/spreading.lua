-- A service that has data already, and whose new code says `spread = true`: its `migrate` says to which key each row
-- belongs. What was asked for before is remembered for a while, so that nothing is done twice then.
--
--   "w" → until when, i64be, in milliseconds: then the rows of done.lua go, and this one

local rows = require "lunode.migrations.service.rows"

local M = {}

local ROW, TIME = "w", ">i8"
local KEPT = 600000 -- milliseconds: clients have given up by then
local FIRST_TIME = 1 << 40 -- what requests say that they knew is a time; below that it is an index, of one from before

---What is run as `migrate`: `ctx.store` has the rows as they were, `ctx:at(key)` those of a key.
---@param store lunode.store_handle
---@param migrate fun(ctx: lunode.service.legacy_context, from: integer): any
---@return fun(ctx: lunode.service.legacy_context, from: integer): any
function M.migration(store, migrate)
  return function(ctx, from)
    store:delete_range("x", "y") -- of rows that end; new ones get their own
    ctx.spreads = true
    local result, message, code = migrate(ctx, from)
    store:delete_range(rows.PREFIX, "e")
    return result, message, code
  end
end

---Requests that were done before.
---@class lunode.service.earlier
---@field private done lunode.service.done
---@field private ends integer?  nil: there are none, or they are forgotten
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.earlier" }

---@param store lunode.store_handle
---@param done lunode.service.done
---@return lunode.service.earlier
function M.new(store, done)
  local row = store:get(ROW)
  return setmetatable({ done = done, store = store, ends = row and TIME:unpack(row) or nil }, metatable)
end

---The service is spread from now on.
---@param now integer
function methods:begin(now)
  self.ends = now + KEPT
  self.store:put(ROW, TIME:pack(self.ends))
end

---@param id string
---@param now integer
---@return boolean
function methods:has(id, now)
  if self.ends and now > self.ends then
    self.store:delete_range("r", "s")
    self.store:delete "f"
    self.store:delete(ROW)
    self.done:load()
    self.ends = nil
  end
  return self.ends ~= nil and self.done:has(id)
end

---Below which `known` nobody can tell whether a request was done.
---@param known integer
---@param floor integer  of its slot
---@return integer
function methods:floor(known, floor)
  return known >= FIRST_TIME and floor or self.ends and self.done.floor or FIRST_TIME
end

return M
