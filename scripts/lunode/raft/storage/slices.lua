-- Runs a long computation in slices, one in each loop iteration. A slice is an amount of work, and not of time, so that
-- a simulation repeats it.

local buggify = require "lunode.buggify"
local loop = require "lunode.loop"

local M = {}

local SLICE = buggify.value("raft table slice", 10000, 20, 200) -- fields

---The first slice runs at once, so `fn` may be called before this returns.
---@param work fun(spend: lunode.spend): any
---@param fn fun(result: any, err: string?)  gets the error that `work` has raised
---@return fun() finish  does the remaining work at once; `fn` is still called in a later iteration
function M.run(work, fn)
  local thread, left = coroutine.create(work), 0
  local ok, result
  local function spend(fields)
    left = left - fields
    if left < 0 then
      coroutine.yield()
    end
  end
  local function resume(fields)
    if coroutine.status(thread) ~= "dead" then
      left = fields
      ok, result = coroutine.resume(thread, spend)
    end
  end
  local function step()
    resume(SLICE)
    if coroutine.status(thread) ~= "dead" then
      loop.unowned_defer(step)
    elseif ok then
      fn(result)
    else
      fn(nil, tostring(result))
    end
  end
  step()
  return function()
    resume(math.maxinteger)
  end
end

return M
