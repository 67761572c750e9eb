-- The functions that scripts pass to `metrics.collect`. A reload registers them again, and equal series are summed, so
-- replaced code must not write a metric that newer code writes. It keeps its other metrics, because a script may
-- register a function only at its first start.

local task = require "lunode.task"

local M = {}

---@type { set: any, fn: function, names: table<string, true>, is_replaced: boolean? }[]  newest first
local collectors = {}

local function run(collector, is_old, writer, written_by)
  local function is_taken(name)
    return is_old and (written_by[name] or collector.set) ~= collector.set
  end
  local filter, names = {}, {}
  for _, method in ipairs { "put", "put_histogram" } do
    filter[method] = function(_, name, ...)
      names[name], collector.names[name] = true, true
      if not is_taken(name) then
        written_by[name] = collector.set
        writer[method](writer, name, ...)
      end
    end
  end
  local ok, err = pcall(collector.fn, filter)
  if task.is_interrupt(err) then
    error(err, 0)
  elseif ok then -- one that fails is judged by what it wrote before
    collector.names = names
  end
  collector.is_replaced = next(collector.names) ~= nil or is_old and not ok and collectors[1].set ~= collector.set
  for name in pairs(collector.names) do -- in any order
    collector.is_replaced = collector.is_replaced and is_taken(name)
  end
  return not ok and tostring(err) or nil
end

local function run_all(writer)
  local written_by, failures = {}, {}
  for _, is_old in ipairs { false, true } do
    for _, collector in ipairs(collectors) do
      if (collector.set.is_retired or collector.set.is_closed) == is_old then
        failures[#failures + 1] = run(collector, is_old, writer, written_by)
      end
    end
  end
  local kept = {} -- a new list, because a concurrent scrape may be waiting inside the old one
  for _, collector in ipairs(collectors) do
    kept[#kept + 1] = not collector.is_replaced and collector or nil
  end
  collectors = kept
  if failures[1] then
    error(table.concat(failures, "; "), 0)
  end
end

---@param set lunode.node.resources
---@param collect function  metrics.collect
---@param fn fun(writer: lunode.metrics.writer)
function M.add(set, collect, fn)
  if not collectors[1] then
    collect(run_all)
  end
  table.insert(collectors, 1, { set = set, fn = fn, names = {} })
end

return M
