-- Lets long work at the prompt give the loop its turns.

local loop = require "lunode.loop"
local scheduler = require "lunode.task.scheduler"
local task = require "lunode.task"

local M = {}

local SLICE = 0.002 -- seconds

---Returns a function to call often. It waits when a slice of time is over, if the caller can wait.
---@param rest? number  seconds between two slices (default: one iteration of the loop)
---@return fun()
function M.new(rest)
  local began = loop.time() -- loop.clock() stands still for longer than a slice
  return function()
    local is_over = math.abs(loop.time() - began) >= SLICE -- the wall clock can be set back
    local current = is_over and task.current() --[[@as table]]
    if current and scheduler.thread_of(current) == coroutine.running() and coroutine.isyieldable() then
      task.sleep(rest or 0)
      began = loop.time()
    end
  end
end

return M
