-- `wait.till` for a condition that stays true, and that costs a process to check. Between two attempts it rests for
-- twice as long as the last one took, so most of the CPU time is left to what it waits for.

local loop = require "lunode.loop"
local wait = require "lunode.test.wait"

local MAX_REST = 1 -- seconds

return function(predicate, seconds, what)
  local due = 0
  return wait.till_final(function()
    local began = loop.time()
    if began < due then
      return nil
    end
    local value = predicate()
    due = loop.time() + math.min(MAX_REST, 2 * (loop.time() - began))
    return value
  end, seconds, what)
end
