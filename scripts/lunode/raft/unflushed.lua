-- How much log may wait for a flush of the store, for members and standalone nodes. A large cache lets the store's
-- overlay grow (core/store/store_budget.c), which gains nothing if the log forces the flush.

local M = {}

local CACHE_STEP = 128 << 20 -- bytes of cache for each multiple of the default
local MAX_FACTOR = 4 -- a recovery takes longer by the same factor

---@param default integer  bytes of log, with the default cache
---@param cache integer?  bytes
---@return number bytes
function M.limit(default, cache)
  return default * math.min(math.max((cache or 0) / CACHE_STEP, 1), MAX_FACTOR)
end

---Whether the log has to force a flush. A flush that is running will shorten the log, and a second one directly after
---it would copy its rows while the engine still holds those of the first. The wait is bounded, because the removal of a
---large range also counts as a running flush.
---@param bytes integer  of log since the last flush ended
---@param limit number
---@param store lunode.store_handle
---@return boolean
function M.is_due(bytes, limit, store)
  if bytes < limit then
    return false
  end
  return bytes >= 2 * limit or store:stats().frozen == 0
end

return M
