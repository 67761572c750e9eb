-- The time that requests in progress get at a reload or a shutdown.

local loop = require "lunode.loop"

local M = {}

M.DEFAULT = 2 -- seconds
M.reload = nil ---@type number?  --reload-grace, which replaces the default of each kind of node
M.shutdown = nil ---@type number?  --shutdown-grace, which replaces DEFAULT at a shutdown

local shutdown_ends ---@type number?  when --shutdown-grace is over

---Starts the time of --shutdown-grace, unless it is running.
function M.begin_shutdown()
  shutdown_ends = shutdown_ends or loop.now() + (M.shutdown or 0)
end

---The seconds for a step of the shutdown: the rest of --shutdown-grace. If the earlier steps have used that up, the
---step still gets the time that it has without the option.
---@param default number
---@return number
function M.left(default)
  if not M.shutdown then
    return default
  end
  M.begin_shutdown()
  return math.max(shutdown_ends - loop.now(), math.min(default, M.shutdown))
end

return M
