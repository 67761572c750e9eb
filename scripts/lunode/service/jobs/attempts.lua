-- The attempts of effects and sends on the leader: each is a task, followed by a job that records its outcome.
-- A new leader repeats the attempts whose outcome is not committed, as often as starts.lua permits.

local backoff = require "lunode.util.backoff"
local blame = require "lunode.errors.blame"
local buggify = require "lunode.buggify"
local deferred = require "lunode.service.state.deferred"
local executors = require "lunode.service.path.executor"
local http_wire = require "lunode.http.wire"
local lanes = require "lunode.service.jobs.lanes"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local sends = require "lunode.service.path.sends"
local task = require "lunode.task"
local sorted = require "lunode.sorted"

local M = {}

local MAX_RUNNING = buggify.value("service running attempts", 2048, 2, 4) -- of all lanes
local FIRST_BACKOFF, MAX_BACKOFF = 1000, 300000 -- milliseconds
local MAX_MISSES = 5 -- doublings of the backoff of a send that gets no answer
local MAX_RETRY_AFTER = 86400 -- seconds
local PAUSE = 1 -- seconds until an outcome is submitted again after a refusal

---@class lunode.service.attempts
---@field scheduler lunode.service.scheduler
---@field tasks table<string, lunode.task>  by mark
---@field running integer
---@field lanes lunode.service.lanes
---@field counts table<string, { started: integer, failed: integer }>  by kind and name, since this member started
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.attempts" }

---@param scheduler lunode.service.scheduler
---@return lunode.service.attempts
function M.new(scheduler)
  return setmetatable({ scheduler = scheduler, tasks = {}, running = 0, lanes = lanes.new(), counts = {} }, metatable)
end

---How many more may start.
---@return integer
function methods:free()
  return MAX_RUNNING - self.running
end

---@class lunode.service.attempt_job: lunode.service.deferred_job
---@field scheduler lunode.service.scheduler
---@field mark string
---@field task lunode.task  of the attempt
---@field round? integer  of a send
---@field error? string  why the attempt failed
---@field cause? { code: string?, message: string }  the same, for the operation `failed`
---@field retry_after? integer  milliseconds
---@field is_permanent? boolean  the effect wants no further attempt
---@field verdict? "keep"|"rejected"|"unknown"  keep it as failed; its receiver has refused it; or has not answered
---@field since? integer  the time of a send's receiver
---@field args? string  for the operation `done`

-- An effect may pass on the header Retry-After, which has seconds or a date.
local function seconds_until(retry_after)
  local time = type(retry_after) == "string" and http_wire.parse_date(retry_after)
  return time and math.max(0, time - loop.time()) or tonumber(retry_after)
end

---Notes a failure in the job. Raises if the error has no text.
---@param job lunode.service.attempt_job
---@param err any
---@param code any
local function describe(job, err, code)
  local seconds = type(err) == "table" and seconds_until(err.retry_after)
  if seconds and seconds >= 0 then
    job.retry_after = math.ceil(math.min(seconds, MAX_RETRY_AFTER) * 1000)
  end
  if type(err) == "table" then
    job.is_permanent, code = err.permanent == true, err.code or code
  end
  local message = executors.clip(blame.message(err)
    or err.retry_after and "it asked to be retried later" or "it failed")
  job.cause = { code = blame.code(code), message = message }
  job.error = job.cause.code and executors.clip(job.cause.code .. ": " .. message) or message
end

-- The arguments of `done` or `failed`: the effect's own, then its result or its error.
local function with_result(record, result)
  if not msgpack.encode_within(deferred.MAX_BYTES, { result }) then
    error(("it is larger than %d bytes"):format(deferred.MAX_BYTES), 0)
  end
  local args = deferred.arguments(record)
  args.n = args.n + 1
  args[args.n] = result
  return msgpack.encode(msgpack.array(args))
end

-- In a task of its own, so that the attempt ends in time whatever the function does with its cancellation.
local function call_in_time(record, ...)
  local child <close> = task.spawn(pcall, ...)
  return child:join(record.effect.timeout)
end

local function succeed(job, record, result)
  local ok, args = pcall(with_result, record, result)
  if ok then
    job.args = args
  else
    job.verdict = "keep"
    describe(job, "it has run, but its result cannot be stored: " .. tostring(args):gsub("^.-%.lua:%d+: ", ""))
  end
end

-- Calls the effect, and notes its outcome in the job.
local function perform(job, record, script)
  local fn, _ <close> = script.definition.effects[record.name], script.resources:borrow() -- a reload may replace it
  if not fn then
    job.verdict = "keep"
    return describe(job, ("the effect %s no longer exists"):format(record.name), "ENOMETHOD")
  end
  local args = deferred.arguments(record)
  local ok, result, err, code = call_in_time(record, fn, record.id, table.unpack(args, 1, args.n))
  if ok == nil then
    describe(job, result, err)
  elseif not ok or not result and err ~= nil then
    if not pcall(describe, job, ok and err or result, code) then
      describe(job, "it failed with an error value that cannot be converted to a string")
    end
  elseif record.effect.done then
    succeed(job, record, result)
  end
end

local function deliver(job, record)
  local ok, status, detail = call_in_time(record, sends.attempt, function(...)
    return job.scheduler.member:invoke(...)
  end, record)
  job.round = record.effect.send.round
  if not (ok and status) then
    job.verdict, job.since = "unknown", ok and detail.since or nil
    describe(job, ok and detail or status, detail)
  elseif status == "rejected" or status == "crashed" then
    job.verdict = status == "rejected" and status or nil
    describe(job, detail)
  elseif record.effect.done then
    succeed(job, record, executors.value_of(nil, detail))
  end
end

local function pause_after(tries)
  local longest = math.floor(backoff.double(FIRST_BACKOFF, MAX_BACKOFF, tries - 1))
  return loop.random(longest // 2, longest) -- effects that failed together do not retry together
end

local function retry(job, writer, record, pause)
  -- Never at the same time: the mark identifies the attempt.
  record.due, record.error, record.starts = math.max(writer.time + pause, record.due + 1), job.error, nil
  deferred.put(writer.machine, writer.pending, record)
end

-- If the operation fails, it is kept as a call: a retry does not repeat the effect.
local function conclude(job, writer, record, name, args)
  deferred.dequeue(writer.machine, writer.pending, record, writer.time)
  if name then
    job.scheduler:call(job, { id = record.id, key = record.key, due = record.due, name = name, args = args })
  end
end

---@param job lunode.service.attempt_job
---@param writer lunode.service.writer
local function record_outcome(job, writer)
  local pending, machine = writer.pending --[[@as lunode.service.pending]], writer.machine
  local record = deferred.get(pending, deferred.row_of(job.mark))
  local effect = record and record.effect
  local send = effect and effect.send
  job.calls, job.failures = 0, {}
  if not machine.code then
    job.refusal = job.scheduler.member:without_code()
    return
  elseif job.scheduler.attempts.tasks[job.mark] ~= job.task then
    return -- it is from an earlier term; the next member of a queue would start beside the repeated attempt
  elseif not record or not effect or not deferred.is_served(machine, record)
    or (job.error or send) and deferred.mark(record) ~= job.mark or send and send.round ~= job.round then
    return -- it was cancelled, its slot has moved, or another leader has recorded an outcome
  end
  deferred.delete(pending, record)
  if send and job.verdict == "unknown" then -- it may have run, so it cannot fail
    send.misses, send.since = (send.misses or 0) + 1, math.max(send.since, writer.time, job.since or 0)
    return retry(job, writer, record, pause_after(math.min(send.misses, MAX_MISSES)))
  elseif send and job.verdict ~= "keep" then -- else it has run, and a retry must find its receipt
    sends.end_round(writer, record)
  end
  record.tries = (record.tries or 0) + 1
  if not job.error then
    conclude(job, writer, record, effect.done, job.args)
  elseif not job.verdict and not job.is_permanent and record.tries < effect.attempts then
    local is_hasty = job.retry_after == 0 and record.tries > 1 -- "at once" would use up the attempts in an instant
    retry(job, writer, record, not is_hasty and job.retry_after or pause_after(record.tries))
  elseif effect.failed and job.verdict ~= "keep" then
    conclude(job, writer, record, effect.failed, with_result(record, job.cause))
  else
    job.scheduler:fail(job, record, job.error)
  end
end

local function attempt(self, mark, record, lane, code)
  local scheduler = self.scheduler
  local ended ---@type lunode.task.event
  local job = { scheduler = scheduler, mark = mark, task = task.current(), run = record_outcome, done = function(job)
    if not job.refusal then
      scheduler:report(job)
    end
    ended:resolve()
  end }
  local kind = deferred.kind(record)
  local count = self.counts[kind .. " " .. record.name] or { started = 0, failed = 0 }
  self.counts[kind .. " " .. record.name], count.started = count, count.started + 1
  if record.effect.send then
    deliver(job, record)
  else
    scheduler.member.serving:wait() -- an effect may use what `serve` sets up
    perform(job, record, scheduler.member.machine.code or code)
  end
  if job.error and job.verdict ~= "rejected" then
    count.failed = count.failed + 1
    logger.warn("attempt %d of the %s %s (%s) failed: %s", (record.tries or 0) + 1, kind, record.name, record.id,
      job.error)
  end
  repeat
    if job.refusal then
      task.sleep(PAUSE)
    end
    ended = task.event()
    scheduler.member.writer:add(job)
    ended:wait()
  until not job.refusal
  if self.tasks[mark] == task.current() then
    self.tasks[mark], self.running = nil, self.running - 1
    self.lanes:finish(lane)
    scheduler.member.starts:release(mark)
    scheduler:wake()
  end
end

---Starts an attempt, unless one is in progress or the effect has been cancelled.
---@param mark string  committed
function methods:start(mark)
  local machine = self.scheduler.member.machine
  local record = not self.tasks[mark] and deferred.find(machine.store, mark)
  if record and machine.code then
    local lane = lanes.of(machine, record)
    self.running = self.running + 1
    self.lanes:start(lane, record.effect)
    self.tasks[mark] = task.spawn(attempt, self, mark, record, lane, machine.code)
  elseif not self.tasks[mark] then
    self.scheduler.member.starts:release(mark)
  end
end

---Cancels all attempts: only the leader can record their outcomes.
function methods:cancel()
  local tasks = self.tasks
  self.tasks, self.running, self.lanes = {}, 0, lanes.new()
  for _, mark in ipairs(sorted.keys(tasks)) do
    tasks[mark]:cancel "this member is no longer the leader"
  end
end

return M
