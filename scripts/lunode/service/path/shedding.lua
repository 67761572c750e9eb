-- Refuses the write calls that an overloaded leader would run only after their RPC clients have given up. The leader
-- is overloaded for one timeout after it has seen a call that would end too late. It then refuses a call that has
-- waited for half of its timeout, while the queue holds work for more than the other half. So a queue whose calls end
-- in time is not affected, and neither are calls that have waited for a leader.

local errors = require "lunode.rpc.errors"
local loop = require "lunode.loop"

local M = {}

local MIN_WORK = 0.05 -- seconds of queued work, below which no call is examined; also the time between two looks
local LATE = 0.9 -- share of a timeout; the rest is for the way to the queue, the commit and the reply
local OVERLOADED = errors.definite("EBUSY", "the service is overloaded, so this call would time out; retry it later",
  { overloaded = true })

---@class lunode.service.shedding
---@field private seconds number  that recent jobs have taken
---@field private jobs number  their count
---@field private looked_at number
---@field private overloaded_until number
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.shedding" }

---@return lunode.service.shedding
function M.new()
  return setmetatable({ seconds = 0, jobs = 1, looked_at = -math.huge, overloaded_until = -math.huge }, metatable)
end

---For how long the client waits, if that is known.
---@param call any  a job
---@return number? seconds
function M.timeout_of(call)
  local timeout = call.timeout or call.msgid and call.conn.handler_time
  return timeout and not call.request.wait and timeout or nil
end

---Records a time slice.
---@param jobs integer
---@param seconds number
function methods:note(jobs, seconds)
  self.jobs, self.seconds = self.jobs / 2 + jobs, self.seconds / 2 + seconds
end

---Takes the calls that are refused out of the writer's queue.
---@param queue any[]
---@param head integer
---@return any[]? refused
---@return lunode.rpc.error? refusal
function methods:shed(queue, head)
  local cost, last = self.seconds / self.jobs, #queue
  local work = cost * (last - head + 1)
  if work < MIN_WORK or loop.clock() < self.looked_at + MIN_WORK then
    return nil
  end
  local now, refused, kept = loop.clock(), {}, head - 1
  self.looked_at = now
  for i = head, last do
    local job = queue[i]
    local timeout = M.timeout_of(job)
    job.queued_at, queue[i] = timeout and (job.queued_at or now), nil
    if timeout and now - job.queued_at + cost * (kept - head + 2) > LATE * timeout then
      self.overloaded_until = now + timeout
    end
    if timeout and now < self.overloaded_until and now - job.queued_at > timeout / 2 and work > timeout / 2 then
      refused[#refused + 1], work = job, work - cost
    else
      kept = kept + 1
      queue[kept] = job
    end
  end
  return refused[1] and refused, OVERLOADED
end

return M
