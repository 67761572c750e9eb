-- What the commands on lists, sets, sorted sets and hashes share. A small collection is one row, which the boxes of
-- kv.data.db read and write.
local errors = require "lunode.kv.errors"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"

local M = {}

local BAD_COUNT = resp.error("ERR count should be greater than 0")

local function notify_removal(ctx, class, event, key, left)
  ctx:notify(class, event, key)
  if left == 0 then
    ctx:notify("g", "del", key)
  end
end

---A command has taken elements out of a small collection, and tells of it.
---@param ctx lunode.kv.ctx
---@param class string  of the event, and the event: Redis's
---@param event string
---@param key string
---@param left integer  elements
function M.took(ctx, class, event, key, left)
  ctx.db:shrank(left)
  if ctx.notifies then
    notify_removal(ctx, class, event, key, left)
  end
end

---The same for an open collection, whose count is current.
---@param ctx lunode.kv.ctx
---@param c lunode.kv.collection
---@param class string
---@param event string
function M.removed(ctx, c, class, event)
  ctx.db.collections:changed(c)
  if ctx.notifies then
    notify_removal(ctx, class, event, c.key, c.count)
  end
end

---Removes the members or fields that a command names. The whole key goes with the last one.
---@param ctx lunode.kv.ctx
---@param class string
---@param event string
---@param packed lunode.packed
---@param args string[]  the key, then names
---@return integer? removed  nil: it is a large collection, or none of this type
function M.remove(ctx, class, event, packed, args)
  local removed, left = packed:remove(ctx.db.now, args[1], args)
  if removed and removed > 0 then
    M.took(ctx, class, event, args[1], left)
  end
  return removed == false and 0 or removed
end

---Parses `numkeys key… end [COUNT count]` of LMPOP, ZMPOP and their blocking forms. Raises Redis's errors.
---@param args string[]
---@param first integer  the position of numkeys
---@param ends table<string, boolean>  by their names
---@return string[] keys, boolean end, integer count
function M.mpop_options(args, first, ends)
  local count = numbers.at_least(args[first], 1, errors.BAD_NUMKEYS)
  local at = first + math.min(count, #args) + 1
  local chosen, option = ends[(args[at] or ""):upper()], args[at + 1]
  if chosen == nil or option and (option:upper() ~= "COUNT" or not args[at + 2]) then
    error(errors.SYNTAX, 0)
  end
  local limit = option and numbers.at_least(args[at + 2], 1, BAD_COUNT) or 1
  if args[at + 3] then
    error(errors.SYNTAX, 0)
  end
  return table.move(args, first + 1, at - 1, 1, {}), chosen, limit
end

---@param list table  name, value, …
---@return table  { { name, value }, … }
function M.pairs(list)
  local result = {}
  for i = 1, #list, 2 do
    result[#result + 1] = { list[i], list[i + 1] }
  end
  return result
end

return M
