-- The process has one counter of executed lines (lunode.probe). Coverage and mutation tests use it for long, and the
-- simulator's prompt borrows it meanwhile.

-- luacheck: read globals debug.sethook

local probe = require "lunode.probe"

local M = {}

local is_counting, listener = false, nil
local earlier = {} -- the counts from before it was borrowed

local function collect()
  for name, lines in pairs(probe.stop_coverage()) do
    local sums = earlier[name] or {}
    earlier[name] = sums
    for line, count in pairs(lines) do
      sums[line] = (sums[line] or 0) + count
    end
  end
end

---@param on_line? fun(file: string, line: integer)  as for probe.start_coverage
function M.start(on_line)
  is_counting, listener = true, on_line
  probe.start_coverage(on_line)
end

---@return table<string, table<integer, integer>> counts  by file and line
function M.stop()
  collect()
  local counts = earlier
  is_counting, earlier = false, {}
  return counts
end

---Until the result is closed, calls `on_line` in another coroutine before a line runs for the first time, or for the
---first time since it has last returned true. It sees only coroutines that have no hook of debug.sethook.
---@param on_line fun(file: string, line: integer): boolean?
---@return table
function M.borrow(on_line)
  local function notify(file, line)
    if on_line(file, line) then
      probe.stop_coverage()
      probe.start_coverage(notify)
      debug.sethook() -- `start_coverage` has hooked this coroutine
    end
  end
  coroutine.wrap(function() -- the caller keeps its own hook
    collect()
    probe.start_coverage(notify)
  end)()
  return setmetatable({}, { __close = coroutine.wrap(function()
    probe.stop_coverage()
    if is_counting then
      probe.start_coverage(listener)
    end
  end) })
end

return M
