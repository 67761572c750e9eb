-- Decides which write calls are dropped because their clients have given up. Such a client may have continued at
-- another member, and the call would overwrite its later writes. A call that was not delayed is kept, because a client
-- may close its connection without waiting for the reply.

local errors = require "lunode.rpc.errors"
local logger = require "lunode.logger"
local loop = require "lunode.loop"

local M = {}

M.REFUSAL = errors.definite("ENOLEADER", "the call was delayed on this member, and its client may have left; retry it")
local CATCH_UP = 0.05 -- seconds after a pause: the end of a connection is read later than its requests

---@class lunode.service.abandonment
---@field driver lunode.raft.driver?
---@field ledger lunode.service.ledger
---@field awake number  when the process was last seen running
---@field catches_up number?  until when calls may have been sent during a pause
---@field paused_order integer  the last such call
---@field late_order integer  the calls up to this one are older than half an election timeout
---@field sampled_order integer
---@field sampled_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.abandonment" }

---@param driver lunode.raft.driver?  nil if the service runs standalone
---@param ledger lunode.service.ledger
---@return lunode.service.abandonment
function M.new(driver, ledger)
  return setmetatable({
    driver = driver, ledger = ledger, awake = math.huge, catches_up = nil, paused_order = 0, late_order = 0,
    sampled_order = 0, sampled_at = 0,
  }, metatable)
end

---Logs the calls of a connection that have not run, because nobody else learns of them.
---@param count integer
---@param address string  of the client
---@param is_delayed boolean?  this module has dropped them
function M.log_dropped(count, address, is_delayed)
  if count == 0 then
    return
  end
  local text = ("dropped %d call%s of the client %s"):format(count, count > 1 and "s" or "", address)
  if is_delayed then
    logger.warn("%s: it has left while this member was delayed, and may have continued at another one", text)
  else
    logger.info("%s: its connection has ended first", text)
  end
end

---Whether the process has just resumed, so that writes must wait. To be called in each loop iteration.
---@return boolean
function methods:is_catching_up()
  local driver, order, now = self.driver, self.ledger.order, loop.clock()
  if not driver then
    return false
  elseif now - self.awake > driver:election_timeout() + driver:heartbeat() then
    self.catches_up = now + CATCH_UP
  elseif self.catches_up and now >= self.catches_up then
    self.catches_up, self.paused_order, self.late_order, self.sampled_order = nil, order, order, order
  elseif now >= self.sampled_at + driver:election_timeout() / 2 then
    self.late_order, self.sampled_order, self.sampled_at = self.sampled_order, order, now
  end
  self.awake = now
  return self.catches_up ~= nil
end

---@param call lunode.service.call
---@return lunode.rpc.error? refusal
function methods:refusal(call)
  local state = call.position and call.conn
  if call.order > self.late_order then
    return nil
  elseif state and (state.has_ended or not state.conn:is_open()) then
    state.is_abandoned = true
  end
  -- lunode.service.client keeps its connection when it gives up, and retries at another member if it has not.
  return (state and state.is_abandoned or call.is_abandoned or call.msgid and call.conn.has_left
    or call.repeats and call.order <= self.paused_order and self.driver:config().ids[2]) and M.REFUSAL or nil
end

return M
