-- Deletes the rank rows that emptied sorted sets left behind before keys format 5. A node that has opened data of an
-- older format searches its store once, in small steps, and logs the deletion of what it finds.
local keys = require "lunode.kv.keys"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local zset_ranks = require "lunode.kv.data.zset_ranks"

local M = {}

local INTERVAL, SEEKS = 0.1, 200 -- seconds between two steps, and seeks in each
local ELEMENT = string.char(keys.ELEMENT)

-- A slot that is being copied has incomplete collections.
local function is_orphan(db, prefix)
  return (not db.groups or db.groups:may_expire(prefix)) and zset_ranks.are_orphans(db.store, prefix)
end

-- A member that lacks the rows makes the same write, so that the digests agree.
log_commands.add("drop_orphans", function(ctx, prefixes)
  local db = ctx.db
  for _, prefix in ipairs(prefixes --[[@as table]]) do
    local past = keys.past(prefix)
    if is_orphan(db, prefix) or db.store:count(prefix, past, 1) == 0 then
      db.store:delete_range(prefix, past)
      db:count_change()
    end
  end
end, { variadic = true, touches = false, frees = true })

-- Returns the orphaned prefixes among the next collections, and the row to continue from; nil after the last one.
---@return string[] prefixes, string? next
local function search(db, from)
  local found = {}
  for _ = 1, SEEKS do
    local row = db.store:collect(from, select(2, keys.ranges(keys.DATABASES - 1)), "keys", 1)[1]
    if not row then
      return found, nil
    elseif row:byte(3) == keys.ELEMENT and keys.is_of_users(row) then
      local prefix = row:sub(1, keys.ELEMENT_PREFIX_BYTES)
      found[#found + 1], from = is_orphan(db, prefix) and prefix or nil, keys.past(prefix)
    else
      local home = row:sub(1, 2)
      from = row < home .. ELEMENT and home .. ELEMENT or keys.past(home)
    end
  end
  return found, from
end

---@param node table  a lunode.kv.node, with its db and timers
function M.start(node)
  local from = ""
  node.timers.orphans = not node.db.drops_emptied_ranks and loop.timer(INTERVAL, function(timer)
    if not node.lasting and (node.db.drops_emptied_ranks or not node.cluster) then
      -- It has never had a collection. A search of an empty store would also leave one range of all keys in the cache,
      -- which each write would have to update.
      if node.db.version == 0 then
        return timer:close()
      end
      local found, next_row = search(node.db, from)
      if found[1] then
        node.writes:submit_own("drop_orphans", table.unpack(found)) -- the next step checks the result
      elseif not next_row then
        return timer:close()
      else
        from = next_row
      end
    end
    timer:again(INTERVAL)
  end) or nil
end

return M
