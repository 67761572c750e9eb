-- Gives luacov the lines that its hook cannot see. A service's script runs under limits, whose own hook displaces any
-- other, but counts lines for lunode.probe.

local coverage = require "lunode.test.runner.coverage"

local M = {}

---@param runner table  luacov's
---@param path string
---@param lines table  counts by line
local function add(runner, path, lines)
  local stats = runner.data[path] or { max = 0, max_hits = 0 }
  for line, count in pairs(lines) do
    if math.type(line) == "integer" then
      stats[line] = (stats[line] or 0) + count
      stats.max, stats.max_hits = math.max(stats.max, line), math.max(stats.max_hits, stats[line])
    end
  end
  runner.data[path] = stats
end

---Counts those lines until busted exits, if luacov is running.
---@param busted table  its core
function M.attach(busted)
  local runner = package.loaded["luacov.runner"]
  if not (runner and runner.initialized) then
    return
  end
  local stop, path_of_name = coverage.record()
  busted.subscribe({ "exit" }, function()
    for name, path in pairs(path_of_name) do -- luacov has the script's other lines under a name without its directory
      if name ~= path and runner.data[name] then
        add(runner, path, runner.data[name])
        runner.data[name] = nil
      end
    end
    for path, lines in pairs(stop()) do
      path = path:gsub("^%./", "")
      if runner.file_included(path) then
        add(runner, path, lines)
      end
    end
    return nil, true
  end)
end

return M
