-- What each strategy of world:explore contributes. A run has one strategy, so a search without a strategy is the
-- recorded search without those runs. The futures of their seeds stay, and the time that is saved buys no further runs.

local sorted = require "lunode.sorted"

local M = {}

-- Returns the CPU time until the first find, if there is one.
local function time_without(runs, strategy)
  local spent = 0
  for _, run in ipairs(runs) do
    if run.strategy ~= strategy then
      spent = spent + run.cpu
      if run.error then
        return spent
      end
    end
  end
end

---Prints a table. A strategy pays if the searches find less without it, or take longer.
---@param searches {strategy: string, cpu: number, error: string?}[][]
---@param budget number  CPU seconds that a search without a find counts as
function M.report(searches, budget)
  local cpu, total = {}, 0
  for _, runs in ipairs(searches) do
    for _, run in ipairs(runs) do
      cpu[run.strategy], total = (cpu[run.strategy] or 0) + run.cpu, total + run.cpu
    end
  end
  print(("\n| without | its share of the CPU | finds in %d searches | CPU s |\n|---|--:|--:|--:|"):format(#searches))
  for _, strategy in ipairs { "nothing", table.unpack(sorted.keys(cpu)) } do
    local finds, spent = 0, 0
    for _, runs in ipairs(searches) do
      local seconds = time_without(runs, strategy)
      finds, spent = finds + (seconds and 1 or 0), spent + (seconds or budget)
    end
    print(("| %s | %.0f %% | %d | %.0f |"):format(strategy, 100 * (cpu[strategy] or 0) / total, finds, spent))
  end
end

return M
