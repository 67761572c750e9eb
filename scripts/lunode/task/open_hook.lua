-- Tells lunode.task.owner what the I/O modules open. A script that uses only callbacks need not load that module, or
-- the scheduler, until a request sets a timer.

local loop = require "lunode.loop"

local M = {}

---Is called for each listening socket that is opened.
---@type fun()
M.on_listen = function() end

---Gives an object and its callbacks to their owner. lunode.task.owner sets it.
---@type (fun(object: any, callbacks: any, source: any): any)?
M.assign = nil

local function on_open(object, callbacks, source)
  if not callbacks then
    M.on_listen()
  elseif not M.assign and loop.is_serving() then
    require "lunode.task.owner"
  end
  if M.assign then
    return M.assign(object, callbacks, source)
  end
  return callbacks
end

---Makes the I/O modules report what they open from now on.
function M.install()
  loop.on_open(on_open)
end

return M
