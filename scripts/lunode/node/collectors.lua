-- The functions that scripts pass to `metrics.collect`. A reload registers them again, and equal series are summed, so
-- replaced code must not write a metric that newer code writes. It keeps its other metrics, because a script may
-- register a function only at its first start.

local task = require "lunode.task"

local M = {}

local collectors = {} ---@type { set: any, fn: function, is_replaced: boolean? }[]  newest first

local function run(collector, is_old, writer, written_by)
  local filter, is_used, is_replaced = {}, false, false
  for _, method in ipairs { "put", "put_histogram" } do
    filter[method] = function(_, name, ...)
      if is_old and (written_by[name] or collector.set) ~= collector.set then
        is_replaced = true
      else
        is_used, written_by[name] = true, collector.set
        writer[method](writer, name, ...)
      end
    end
  end
  collector.fn(filter)
  collector.is_replaced = is_replaced and not is_used
end

local function run_all(writer)
  local written_by, failures = {}, {}
  for _, is_old in ipairs { false, true } do
    for _, collector in ipairs(collectors) do
      if (collector.set.is_retired or collector.set.is_closed) == is_old then
        local ok, err = pcall(run, collector, is_old, writer, written_by)
        if task.is_interrupt(err) then
          error(err, 0)
        elseif not ok then
          failures[#failures + 1] = tostring(err)
        end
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
  table.insert(collectors, 1, { set = set, fn = fn })
end

return M
