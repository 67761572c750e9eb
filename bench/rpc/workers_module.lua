-- The functions that bench/rpc/workers.lua calls.
local M = { cpu = os.clock }

function M.nothing() end

function M.compute(steps)
  local value = 0
  for i = 1, steps do
    value = (value * 31 + i) % 1000003
  end
  return value
end

function M.block(seconds)
  return os.execute("sleep " .. seconds)
end

return M
