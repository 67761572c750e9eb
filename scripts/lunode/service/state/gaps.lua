-- The ranges of keys in which an overlay (pending.lua, staged.lua) has deleted every row. Scans jump over them, so a
-- loop that finds the first row and deletes it takes linear time.
--
-- A limit can end a handler at any instruction of this module. Each step may forget a range, but never invents one.

local buggify = require "lunode.buggify"

local M = {}

local MIN_RUN = buggify.value("service deleted run", 8, 1, 2) -- deleted rows in a row that are worth a range

---@class lunode.service.gaps
---@field [integer] { low: string, past: string }  disjoint and sorted
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.gaps" }

---@return lunode.service.gaps
function M.new()
  return setmetatable({}, metatable)
end

-- The position of the first range that ends after the key, and that range if it contains the key.
local function locate(self, key)
  local low, high = 1, #self + 1
  while low < high do
    local middle = (low + high) // 2
    if self[middle].past <= key then
      low = middle + 1
    else
      high = middle
    end
  end
  return low, self[low] and self[low].low <= key and self[low] or nil
end

local function add(self, low, past)
  local at = locate(self, low)
  while self[at] and self[at].low <= past do
    local gap = table.remove(self, at)
    low, past = gap.low < low and gap.low or low, gap.past > past and gap.past or past
  end
  table.insert(self, at, { low = low, past = past })
end

---A row has been written.
---@param key string
function methods:fill(key)
  local at, gap = locate(self, key)
  if gap then
    local past = gap.past
    gap.past = key
    table.insert(self, at + 1, { low = key .. "\0", past = past })
  end
end

---Scans an overlay without its deleted rows.
---@param view { gaps: fun(view: any): lunode.service.gaps }  `gaps` returns them with all writes so far filled in
---@param merge fun(view: any, from: string, to: string, options: table?): fun(): string?, any  a scan that returns the
---  deleted rows too, without a value
---@param from string
---@param to string
---@param options? table
---@return fun(): string?, string?
function M.scan(view, merge, from, to, options)
  local step, reverse = merge(view, from, to, options), options and options.reverse
  return function()
    local key, value = step()
    if value or not key then
      return key, value
    end
    local self, first, last, run = view:gaps(), key, key, 0
    while key and not value do
      local _, gap = locate(self, key)
      if gap and reverse then
        step = merge(view, from, gap.low > from and gap.low or from, options)
      elseif gap then
        step = merge(view, gap.past < to and gap.past or to, to, options)
      end
      last, run = key, run + (gap and MIN_RUN or 1)
      key, value = step()
    end
    if run >= MIN_RUN then
      add(self, reverse and last or first, (reverse and first or last) .. "\0")
    end
    return key, value
  end
end

return M
