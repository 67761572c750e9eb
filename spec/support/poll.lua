-- wait.till for a condition that is expensive to check, because it opens connections or starts a process. wait.till
-- checks after every event of the loop, which includes those that the check itself causes.
--
--   poll(function() return member:status() end, 20, "a status")

local loop = require "lunode.loop"
local wait = require "lunode.test.wait"

local DEFAULT_INTERVAL = 0.05

---@param condition fun(): any
---@param seconds number  the timeout
---@param what string
---@param interval? number  seconds between two checks
---@return any
return function(condition, seconds, what, interval)
  local due = 0
  return wait.till(function()
    if loop.now() < due then
      return nil
    end
    local value = condition()
    due = loop.now() + (interval or DEFAULT_INTERVAL)
    return value
  end, seconds, what)
end
