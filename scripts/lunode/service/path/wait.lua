-- The deadline of a call that has used ctx:wait. It travels with the request, to the leader and to other groups.
--
-- The first attempt of a call has none, and is refused with EWAIT and the handler's timeout. The caller (our client, or
-- the member that a plain client is connected to) then repeats the call with the time that is left, and that attempt is
-- parked. So each hop knows how long an answer may take, and a failover does not restart the timeout.

local codes = require "lunode.errors.codes"
local errors = require "lunode.rpc.errors"
local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

M.CODE = "EWAIT"
M.MAX_SECONDS = 300 -- a retry is recognized for this long (requests.lua)
M.FOREVER = 1e9 -- seconds; a session recognizes a retry for as long as it lasts
-- Raised by ctx:wait. The prompt's errors() leaves out signals.
M.SIGNAL = setmetatable({ code = M.CODE, message = "only a client's call can use ctx:wait" },
  { __signal = "waits" })
M.CANCELLED = errors.definite("ECLOSING",
  "the call was waiting, and its caller has cancelled it or this member is stopping; try another one")

---@class lunode.service.wait
---@field ends number  as loop.now() counts
---@field is_cancelled boolean
---@field refused_at number
---@field call lunode.service.call?  on the member that its client is connected to
---@field revoked lunode.rpc.error?  why that member has cancelled it
---@field watcher lunode.service.watcher?  if it is the wait of a relayed watch
---@field on_cancel fun()?  set by whatever holds the call now
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.wait" }

---@param seconds number  as `left` returns them
---@return lunode.service.wait
function M.new(seconds)
  return setmetatable({
    ends = loop.now() + seconds, is_cancelled = seconds < 0, on_cancel = nil,
    refused_at = -math.huge,
  }, metatable)
end

---@return number seconds  negative if it is cancelled
function methods:left()
  return self.is_cancelled and -1 or math.max(self.ends - loop.now(), 0)
end

---Notes that an attempt was refused.
---@return boolean  it had been parked rather than refused at once, so the time for retries starts again
function methods:was_interrupted()
  local before = self.refused_at
  self.refused_at = loop.now()
  return self.refused_at > before + 1 and before < self.ends
end

---Ends the call if it is parked, or when it would be. An attempt that is running keeps its outcome.
function methods:cancel()
  local fn = self.on_cancel
  self.is_cancelled, self.on_cancel = true, nil
  if fn then
    fn()
  end
end

---Runs a function that asks another group, and interrupts it if the wait is cancelled. In a task.
---@param fn fun(...): any, lunode.rpc.error?
---@return any result
---@return lunode.rpc.error? err
function methods:run(fn, ...)
  if self.is_cancelled then
    return nil, errors.indefinite(M.CANCELLED.code, M.CANCELLED.message)
  end
  local done = task.completion()
  local child = task.spawn(function(...)
    done:resolve(fn(...))
  end, ...)
  function self.on_cancel()
    if not done:is_resolved() then
      child:cancel()
      done:resolve(nil, errors.indefinite(M.CANCELLED.code, M.CANCELLED.message))
    end
  end
  return done:wait()
end

---The refusal of a first attempt. The timeout is in the message, because only code and message pass through every hop.
---@param seconds number
---@return lunode.rpc.error
function M.refusal(seconds)
  return errors.definite(M.CODE, ("the operation waits for up to %.3f s, which needs a newer client"):format(seconds))
end

---@param refusal lunode.rpc.error
---@return lunode.service.wait
function M.of(refusal)
  return M.new(tonumber(codes.cause(refusal.message, "wait")) or 0)
end

return M
