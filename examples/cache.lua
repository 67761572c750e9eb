-- A sharded cache: run several instances, standalone or as clusters, and let service.shards choose one by the key:
--
--   lunode run examples/cache.lua --data a --listen 127.0.0.1:7001
--   lunode run examples/cache.lua --data b --listen 127.0.0.1:7002
--
--   local cache = service.shards { a = { "127.0.0.1:7001" }, b = { "127.0.0.1:7002" } }
--   cache:set("user:1", { name = "Ada" }, 60)
--
-- It holds at most SLOTS entries. A key's hash selects its slot, and the previous entry in that slot is evicted.
local hash = require "lunode.hash"
local service = require "lunode.service"

local SLOTS, SECONDS = 100000, 3600

local function slot(key)
  if type(key) ~= "string" then error { code = "EINVAL", message = "the key must be a string" } end
  return ("%x"):format((hash.of(0, key) & math.maxinteger) % SLOTS)
end

local function find(ctx, key)
  local entry = ctx.store:get(slot(key))
  return entry and entry.key == key and entry or nil
end

return service.define {
  name = "cache",
  write = {
    set = function(ctx, key, value, seconds)
      ctx.store:put(slot(key), { key = key, value = value }, tonumber(seconds) or SECONDS)
      return true
    end,
    delete = function(ctx, key)
      if not find(ctx, key) then return false end
      ctx.store:delete(slot(key))
      return true
    end,
  },
  read = {
    get = function(ctx, key) return (find(ctx, key) or {}).value end,
  },
}
