-- Interrupts a handler, or the function that streams its response, when the client disconnects. Otherwise code that
-- waits for its next event would hold a connection slot forever.

local scheduler = require "lunode.task.scheduler"

local M = {}

---@class lunode.http.disconnect
---@field task table
---@field scope lunode.task.scope
---@field interrupt table
---@field stream table  the lunode.task.stream, whose private state is watched
local methods = {}
local metatable = { __index = methods, __name = "lunode.http.disconnect" }

---Watches the stream on behalf of the task's innermost `with_timeout` or `with_deadline`, which then returns nil. The
---caller resets `stream.on_left` after that scope.
---@param stream lunode.task.stream
---@return lunode.http.disconnect
function M.watch(stream)
  local current = assert(scheduler.current())
  local self = setmetatable({
    task = current, scope = current.scope, stream = stream,
    interrupt = scheduler.interrupt_error("the client has left", "ECANCELED"),
  }, metatable)
  self:resume()
  return self
end

---Holds the interrupt back until the result is closed. A client that has only shut down its sending side looks like
---one that has left, so reads and writes on the connection must go ahead: they fail by themselves if it has left.
---@return lunode.http.disconnect? guard  nil in another task, which is not interrupted anyway
function methods:suspend()
  if scheduler.current() ~= self.task then
    return nil
  end
  self.stream.on_left = false
  if self.scope.expired == self.interrupt then
    self.scope.expired = false
  end
  return self
end

---Starts or continues watching.
function methods:resume()
  local stream = self.stream
  function stream.on_left()
    self.scope.expired = self.scope.expired or self.interrupt
    scheduler.interrupt(self.task)
  end
  if stream.ended or stream.gone then
    stream.on_left()
  end
end

metatable.__close = methods.resume

return M
