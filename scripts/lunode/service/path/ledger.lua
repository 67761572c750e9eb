-- Numbers and counts the calls of a member's clients, and delivers their replies. Every stage ends its calls here.

local keyed = require "lunode.service.state.keyed"
local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

---@class lunode.service.ledger
---@field origin integer  makes this member's ids unique
---@field order integer  the number of the last call
---@field users_changed_at integer  the last call that was authorized before the users changed
---@field active integer  calls in progress
---@field count { done: integer, failed: integer, refused: integer }
---@field closed boolean  nothing is retried any more
---@field ending lunode.task.event?
---@field follow fun(call: lunode.service.call)  continues a call whose key has moved to another group
---@field repeat_call fun(call: lunode.service.call)  continues a call whose handler wants to wait
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.ledger" }

---@param follow fun(call: lunode.service.call)
---@param repeat_call fun(call: lunode.service.call)
---@return lunode.service.ledger
function M.new(follow, repeat_call)
  return setmetatable({
    order = 0, users_changed_at = 0, active = 0, count = { done = 0, failed = 0, refused = 0 }, closed = false,
    ending = nil, follow = follow, repeat_call = repeat_call, origin = loop.random(math.mininteger, math.maxinteger),
  }, metatable)
end

---@param count integer  of calls that start
---@return integer order  of the last one
function methods:begin(count)
  self.active, self.order = self.active + count, self.order + count
  return self.order
end

---Waits, in a task, until no call is in progress.
---@param seconds number
---@return boolean is_idle
function methods:drain(seconds)
  self.ending = task.completion()
  if self.active > 0 then
    self.ending:wait(seconds)
  end
  return self.active == 0
end

local function deliver(self, list, first, last)
  local count = last - first + 1
  self.active, self.count.done = self.active - count, self.count.done + count
  if self.ending and self.active == 0 then
    self.ending:resolve()
  end
  local ok, err = pcall(list[first].reply, list, first, last) -- it may go on to the client's next requests
  if not ok then
    loop.report(tostring(err))
  end
end

---Ends jobs in order. Consecutive calls of a connection that have succeeded are answered together.
---@param list table[]
---@param last integer
---@param settle? fun(job: any)  decides about any other job (default: `finish`)
function methods:finish_all(list, last, settle)
  local first = 1
  while first <= last do
    local job, stop = list[first], first - 1
    local reply, conn = not job.is_internal and job.reply, job.conn
    for i = first, reply and last or 0 do
      local call = list[i]
      if call.reply ~= reply or call.conn ~= conn or call.refusal or call.err then
        break
      end
      stop = i
    end
    if stop >= first then
      deliver(self, list, first, stop)
    elseif settle then
      settle(job)
    else
      self:finish(job)
    end
    first = (stop < first and first or stop) + 1
  end
end

---A call has its outcome, or a refusal.
---@param call lunode.service.call
function methods:finish(call)
  local refusal, count = call.refusal, self.count
  if call.is_internal then
    return call.reply({ call }, 1, 1)
  elseif refusal and refusal.code == keyed.MOVED and not call.is_routed then
    return self.follow(call)
  elseif refusal and refusal.code == "EWAIT" then
    if not call.repeats then
      return self.repeat_call(call)
    end
    count.done = count.done - 1 -- its next attempt is counted
  elseif refusal then
    count.refused = count.refused + 1
  elseif call.err then
    count.failed = count.failed + 1
  end
  return deliver(self, { call }, 1, 1)
end

return M
