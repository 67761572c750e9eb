-- Has the timers of a service run, each once in its time for the whole cluster. The leader runs the operation as a job.
-- Each run has a number, so a new leader does not repeat one that the leader before has just committed.
--
-- A run stores its time, from which the next one is computed. Until all members know that row, each member counts an
-- interval from when it saw the last run, and timers with a calendar do not run.
--
--   "l" name → time:i64be schedule:i64be    of the last run, or when the timer was first seen; a hash of its calendar

local calendar = require "lunode.service.jobs.calendar"
local deferred = require "lunode.service.state.deferred"
local hash = require "lunode.hash"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local starts = require "lunode.service.jobs.starts"
local suggest = require "lunode.errors.suggest"
local write_set = require "lunode.service.state.write_set"

local M = {}

local ROW, PAST, LAST = "l", "m", ">i8i8"
local MAX_SLEEP = 10 -- seconds; the clock may be set forward meanwhile
local PAUSE = 1 -- seconds until a timer that could not run is tried again

---@class lunode.service.timers
---@field private member lunode.service.member
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.timers" }

---@param member lunode.service.member
---@return lunode.service.timers
function M.new(member)
  return setmetatable({ member = member, seen = {}, armed = {}, leads = false, started = loop.now() }, metatable)
end

local function id_of(schedule)
  return type(schedule) == "table" and hash.of(0, schedule.text) or 0
end

-- When it has to run again, in milliseconds; and its last time, if that is not stored yet.
local function due(self, view, name, schedule)
  local machine = self.member.machine
  local value, now = view:get(ROW .. name), machine:now()
  local last, id = LAST:unpack(value or LAST:pack(0, 0))
  local is_stored = value ~= nil and id == id_of(schedule)
  if type(schedule) == "table" then
    return is_stored and calendar.next(schedule, last // 1000) * 1000 or math.huge, not is_stored and now or nil
  end
  last = is_stored and last or now - math.ceil((loop.now() - (self.seen[name] or self.started)) * 1000)
  return last + schedule * 1000.0, not is_stored and last or nil
end

-- A timer that has used up its starts is kept as a failed call. It stays stopped while this code has that record.
local function may_run(job, writer)
  local member, pending = job.timers.member, writer.pending
  local id = ("timer-%016x"):format(hash.of(writer.machine.code_id, job.name))
  job.verdict = not deferred.get(pending, deferred.unsharded_row(id))
    and member.starts:admit(writer, "t" .. job.name, writer.machine.code_id)
  if job.verdict == "fail" then
    starts.forget(pending, "t" .. job.name)
    job.calls, job.failures = 0, {}
    member.scheduler:fail(job, { id = id, name = job.name, args = deferred.NO_ARGUMENTS }, starts.ERROR)
  end
  return job.verdict == "run"
end

-- The next run of a calendar may be far away, so its last failure is kept for a retry.
local function run_by_calendar(job, time)
  local record = {
    id = ("timer-%016x-run"):format(hash.of(0, job.name)), name = job.name, args = msgpack.encode { time // 1000 },
  }
  job.calls, job.failures = 0, {}
  job.timers.member.scheduler:call(job, record)
  return job.failures[1] and record.error
end

local function run(job, writer)
  job.verdict, job.is_early = nil, false
  local name, machine, pending = job.name, writer.machine, writer.pending
  local schedule = machine.code and machine.code.definition.timers[name]
  if not schedule then
    return
  end
  local time, unstored = due(job.timers, pending, name, schedule)
  if unstored then
    pending:put(ROW .. name, LAST:pack(unstored, id_of(schedule)))
  end
  if time > writer.time or job.number ~= machine:count(name, pending) + 1 or not may_run(job, writer) then
    job.is_early = time > writer.time
    return
  end
  local failure
  if type(schedule) == "table" then
    failure = run_by_calendar(job, time)
  else
    failure = (select(3, writer:execute(machine.code.definition.deferrable[name], { n = 0 }, nil)) or {}).message
  end
  if failure then
    logger.error("the timer %s failed: %s", name, failure)
  end
  pending:put("t" .. name, tostring(job.number))
  pending:put(ROW .. name, LAST:pack(writer.time, id_of(schedule)))
  local effects = writer:effects(true)
  effects.timers = effects.timers or {}
  table.insert(effects.timers, name)
end

local look

local function arm(self, name, seconds)
  self.armed[name] = loop.unowned_timer(seconds, function()
    look(self, name)
  end)
end

-- One timer each, which is armed again when its run has come back through the log, or has been refused.
function look(self, name)
  local machine, timer = self.member.machine, self.armed[name]
  local schedule = self.member:definition().timers[name] or math.huge
  local time, unstored = due(self, machine.store, name, schedule)
  local seconds = (time - machine:now()) / 1000
  if seconds > 0 and not (unstored and machine.code and machine.format >= write_set.WORKFLOWS) then
    return arm(self, name, math.min(seconds, unstored and PAUSE or MAX_SLEEP))
  end
  local number = machine:count(name) + 1
  self.member.writer:add {
    timers = self, name = name, number = number, run = run, frees = true,
    done = function(job)
      local verdict = not job.refusal and job.verdict
      if verdict == "run" and self.armed[name] == timer then
        self.member.starts:finish("t" .. name)
      elseif verdict == "fail" then
        logger.error("the timer %s is stopped; see service.failures: %s", name, starts.ERROR)
      end
      if self.armed[name] == timer then
        local is_idle = job.refusal or verdict ~= "count" and not job.is_early and machine:count(name) < number
        arm(self, name, is_idle and math.min(type(schedule) == "number" and schedule or PAUSE, PAUSE) or 0)
      end
    end,
  }
end

-- A timer that is defined again later starts afresh.
local function forget_removed(_, writer)
  local code = writer.machine.code
  for row in writer.pending:scan(ROW, PAST) do
    if code and not code.definition.timers[row:sub(#ROW + 1)] then
      writer.pending:delete(row)
    end
  end
end

---A run has come to pass.
---@param name string
function methods:was_run(name)
  self.seen[name] = loop.now()
end

local function disarm(self, name)
  self.armed[name]:close()
  self.armed[name] = nil
end

---Other code runs: it may have other timers.
function methods:renew()
  local wanted = self.member:definition().timers
  for _, name in ipairs(suggest.names(self.armed)) do
    disarm(self, name)
  end
  for _, name in ipairs(self.leads and suggest.names(wanted) or {}) do
    arm(self, name, 0)
  end
  if self.leads and self.member.machine.format >= write_set.WORKFLOWS then
    self.member.writer:add { run = forget_removed, frees = true, done = function() end }
  end
end

---Whether this member leads decides whether it proposes.
---@param leads boolean
function methods:role_changed(leads)
  if leads ~= self.leads then
    self.leads = leads
    self:renew()
  end
end

return M
