-- The functions that scripts pass to `metrics.collect`. A reload registers them again, and equal series are summed, so
-- replaced code must not write a metric that newer code writes. It keeps its other metrics, because a script may
-- register a function only at its first start.

local M = {}

local collectors = {} ---@type { set: any, fn: function? }[]  newest first; emptied once replaced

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
  if is_replaced and not is_used then
    collector.fn, collector.set = nil, nil
  end
end

local function run_all(writer)
  local written_by, failure = {}, nil
  for _, is_old in ipairs { false, true } do
    for _, collector in ipairs(collectors) do
      if collector.fn and (collector.set.is_retired or collector.set.is_closed) == is_old then
        failure = select(2, pcall(run, collector, is_old, writer, written_by)) or failure
      end
    end
  end
  return failure and error(failure, 0)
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
