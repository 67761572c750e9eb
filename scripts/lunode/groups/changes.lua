-- Reads ranges of a store while commands change them: first all rows, then what has changed since the beginning. No
-- snapshot is needed, which the store would have to flush for: a row that changes while others are read comes again.

local M = {}

---@class lunode.groups.changes
---@field is_drained boolean  `next` has found nothing the last time
---@field private store lunode.store_handle
---@field private scans (fun(): string?, string?)[]  those that are not at their end
---@field private trackers lunode.tracker[]
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.changes" }

---@param store lunode.store_handle
---@param ranges string[][]  from, past
---@return lunode.groups.changes?
---@return string? err
function M.open(store, ranges)
  local self = setmetatable({ store = store, scans = {}, trackers = {}, is_drained = false }, metatable)
  for i, range in ipairs(ranges) do
    local tracker, err = store:track(range[1], range[2])
    if not tracker then
      self:close()
      return nil, err
    end
    self.trackers[i], self.scans[i] = tracker, store:scan(range[1], range[2])
  end
  return self
end

---The next row or change, as lunode.groups.pieces has them; nil: there is none for now. Raises where the store fails.
---@return string? what, string? key, string? value
function methods:next()
  self.is_drained = false
  while self.scans[1] do
    local key, value = self.scans[1]()
    if key then
      return "n", key, value
    end
    table.remove(self.scans, 1)
  end
  for _, tracker in ipairs(self.trackers) do
    local key, to, code = tracker:next()
    if code then
      error(to, 0)
    elseif to then
      return "r", key, to
    elseif key then
      local value, err = self.store:get(key)
      if err then
        error(err, 0)
      end
      return value and "p" or "d", key, value
    end
  end
  self.is_drained = true
end

---How many changes are left, about.
---@return integer?  nil: not all rows are read yet
function methods:count()
  local count = 0
  for _, tracker in ipairs(self.trackers) do
    count = count + tracker:count()
  end
  return not self.scans[1] and count or nil
end

function methods:close()
  for _, tracker in ipairs(self.trackers) do
    tracker:close()
  end
  self.scans = {}
end

return M
