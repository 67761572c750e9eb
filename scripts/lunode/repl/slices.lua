-- Lets long work at the prompt give the loop its turns.

local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

local SLICE = 0.002 -- seconds

---Returns a function to call often. It waits when a slice of time is over, if the caller can wait.
---@param rest? number  seconds between two slices (default: one iteration of the loop)
---@return fun()
function M.new(rest)
  local ends = loop.clock() + SLICE
  return function()
    local current = loop.clock() >= ends and task.current() --[[@as table]]
    if current and current.thread == coroutine.running() and coroutine.isyieldable() then
      task.sleep(rest or 0)
      ends = loop.clock() + SLICE
    end
  end
end

return M
