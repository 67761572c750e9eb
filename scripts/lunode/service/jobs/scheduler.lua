-- Has the leader run deferred work (deferred.lua) when it is due. Keeps one timer and a cursor for each index, so
-- pending work costs no memory and no time until then.
--
-- One job of the writer at a time takes the marks that are due. It runs each scheduled call in the write set that
-- deletes its record, so the call runs once. It finds committed marks only; a write set announces the earliest time
-- among its marks, which moves the cursors back if they have passed it.
--
-- The cursor of the effects also passes those whose lane is at its limit (lanes.lua), so that they delay no others.
-- Such a lane has a backlog: a cursor of its own, from which the index is searched again when the lane is ready.

local attempts = require "lunode.service.jobs.attempts"
local buggify = require "lunode.buggify"
local census = require "lunode.service.jobs.census"
local collections = require "lunode.util.collections"
local deferred = require "lunode.service.state.deferred"
local keyed = require "lunode.service.state.keyed"
local lanes = require "lunode.service.jobs.lanes"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local secrets = require "lunode.util.secrets"
local sorted = require "lunode.sorted"
local starts = require "lunode.service.jobs.starts"

local M = {}

local CALLS, EFFECTS, FAILED = deferred.CALLS, deferred.EFFECTS, deferred.FAILED
local INDEXES = { CALLS, EFFECTS, FAILED }
local BATCH = buggify.value("service scheduler batch", 1000, 1, 2) -- marks of each index that one job takes
local MAX_SLEEP = 10 -- seconds; the clock may be set forward meanwhile
local PAUSE = 1 -- seconds after a refusal, as on a full disk

---@class lunode.service.scheduler
---@field member lunode.service.member
---@field attempts lunode.service.attempts
---@field count { calls: integer }  on this member, since it started
---@field census lunode.service.census
---@field backlogs table<string, { from: string, effect: lunode.service.effect }>  by lane; `effect` is the first's
---@field leads boolean
---@field cursors table<string, string>  by index: no mark before it needs attention
---@field announced integer  the earliest time that was announced since the job ran
---@field wakes_at integer  the time for which the timer is set
---@field has_job boolean
---@field held integer?  the earliest time of work that the cursors have passed, and that waits to run alone
---@field are_calls_held boolean  a scheduled call is among it, and later ones must not overtake it
---@field timer lunode.timer?
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.scheduler" }

---@param member lunode.service.member
---@return lunode.service.scheduler
function M.new(member)
  local self = setmetatable({
    member = member, attempts = nil, count = { calls = 0 }, leads = false,
    cursors = { [CALLS] = CALLS, [EFFECTS] = EFFECTS, [FAILED] = FAILED }, announced = math.maxinteger,
    wakes_at = math.maxinteger, has_job = false, held = nil, are_calls_held = false, timer = nil,
    census = census.new(member), backlogs = {},
  }, metatable)
  self.attempts = attempts.new(self)
  return self
end

-- ---------------------------------------------------------------- jobs

---A job that runs deferred work. It is counted and logged when it has committed.
---@class lunode.service.deferred_job: lunode.service.job
---@field calls integer
---@field failures lunode.service.deferred[]

---Keeps a record as failed. For jobs.
---@param job lunode.service.deferred_job
---@param record lunode.service.deferred  that has been deleted
---@param message string
function methods:fail(job, record, message)
  local writer = self.member.writer
  deferred.dequeue(writer.machine, writer.pending, record, writer.time)
  record.has_failed, record.error, record.due, record.starts = true, secrets.redact(message), writer.time, nil
  deferred.put(writer.machine, writer.pending, record)
  job.failures[#job.failures + 1] = record
end

---Runs the operation of a record. For jobs.
---@param job lunode.service.deferred_job
---@param record lunode.service.deferred  that has been deleted
function methods:call(job, record)
  local writer = self.member.writer
  local handler = writer.machine.code.definition.deferrable[record.name]
  job.calls = job.calls + 1
  if not handler then
    return self:fail(job, record, ("ENOMETHOD: the operation %s no longer exists"):format(record.name))
  end
  local _, _, err = writer:execute(handler, deferred.arguments(record), record.key, true)
  if err then
    self:fail(job, record, ("%s: %s"):format(err.code, err.message))
  end
end

---@param job lunode.service.deferred_job  that has committed
function methods:report(job)
  local first = job.failures[1]
  self.count.calls = self.count.calls + job.calls
  if first then
    local kind = first.effect and deferred.kind(first) or "scheduled call"
    logger.error("the %s %s (%s)%s failed; see service.failures: %s", kind,
      first.name, first.id, job.failures[2] and (" and %d others"):format(#job.failures - 1) or "", first.error)
  end
end

-- Passes the records between two marks to `take`, until that returns true. Returns the position after the last one, and
-- whether there may be more.
local function each(self, from, past, take)
  local writer, count, cursor = self.member.writer, 0, nil
  local pending = writer.pending --[[@as lunode.service.pending]]
  for mark in pending.store:scan(from, past) do
    local record = deferred.find(pending, mark)
    cursor, count = mark .. "\0", count + 1
    local is_served = record and deferred.is_served(writer.machine, record)
    if not record then
      pending:delete(mark)
    end
    if not is_served then
      self.member.starts:release(mark)
    end
    -- The mark of a slot in transit stays. Each change of ownership moves the cursors back to the start.
    if is_served and take(record, mark) or count == BATCH or writer:is_due() then
      return cursor, true
    end
  end
  return cursor, false
end

local function each_due(self, job, index, take)
  local past = index == FAILED and keyed.behind(FAILED) or deferred.position(index, self.member.writer.time + 1)
  job.cursors[index] = each(self, self.cursors[index], past, take)
end

-- Counts the start of work that an earlier leader may have started, or keeps it as failed.
local function admit(self, job, record, mark, seconds)
  local writer, guard, count = self.member.writer, self.member.starts, record.starts or 0
  local verdict = (record.due > guard:horizon(writer) or deferred.kind(record) == "release") and "run"
    or guard:judge(mark, count, seconds)
  if verdict == "count" then
    record.starts = count + 1
    deferred.update(writer.pending, record)
  elseif verdict == "fail" then
    deferred.delete(writer.pending, record)
    self:fail(job, record, starts.ERROR)
  elseif verdict == "wait" then
    job.held = math.min(job.held or record.due, record.due)
  end
  return verdict
end

-- Adds an effect to those that start after the job, unless it has to wait.
local function take_effect(self, job, record, mark)
  local writer, effect = self.member.writer, record.effect
  if effect.place or self.attempts.tasks[mark] or job.taken[mark] then
    return
  end
  local lane = lanes.of(writer.machine, record)
  local ahead, backlog = job.ahead[lane] or 0, job.backlogs[lane]
  local delay = self.attempts.lanes:delay(lane, effect, ahead)
  local due = effect.queue and self.attempts.lanes:postpone(lane, record, writer.time, delay)
  if delay == 0 and not due then
    -- Scheduled calls run alone first: they are short, and hold up the calls after them.
    local are_calls_first = self.cursors[CALLS] <= deferred.position(CALLS,
      math.max(self.member.starts:horizon(writer), 0))
    local verdict = admit(self, job, record, mark, are_calls_first and 0 or effect.timeout)
    if verdict == "run" or verdict == "count" then
      job.effects[#job.effects + 1], job.taken[mark], job.ahead[lane] = mark, true, ahead + 1
    end
  elseif due then -- there may be any number of queues, so they wait in the index and not in memory
    deferred.delete(writer.pending, record)
    record.due, job.ahead[lane] = due, ahead + 1
    deferred.put(writer.machine, writer.pending, record)
  elseif not backlog or mark < backlog.from then
    job.backlogs[lane] = { from = mark, effect = effect }
  end
end

local function take_effects(self, job, free)
  local past, current = self.cursors[EFFECTS], nil
  local function take(record, mark)
    take_effect(self, job, record, mark)
    return #job.effects == free or job.backlogs[current] ~= nil
  end
  for _, lane in ipairs(sorted.keys(self.backlogs)) do
    local backlog = job.backlogs[lane]
    if #job.effects < free and self.attempts.lanes:delay(lane, backlog.effect, job.ahead[lane] or 0) == 0 then
      current, job.backlogs[lane] = lane, nil
      local cursor, has_more = each(self, backlog.from, backlog.from < past and past or backlog.from, take)
      job.backlogs[lane] = job.backlogs[lane] or has_more and { from = cursor, effect = backlog.effect } or nil
    end
  end
  current = nil
  if #job.effects < free then
    each_due(self, job, EFFECTS, take)
  end
end

local function take_calls(self, job)
  local guard, first_counted = self.member.starts, nil
  each_due(self, job, CALLS, function(record, mark)
    local verdict = admit(self, job, record, mark)
    if verdict == "count" then
      first_counted = first_counted or mark
    elseif verdict == "run" and not first_counted then
      job.counted[#job.counted + 1] = record.starts and mark or nil
      deferred.delete(self.member.writer.pending, record)
      self:call(job, record)
    elseif verdict ~= "fail" then
      job.are_calls_held = verdict == "wait" and not first_counted
      return true
    end
    return guard.alone == mark
  end)
  job.cursors[CALLS] = first_counted or job.cursors[CALLS] -- the next job runs those
end

local function run(job, writer)
  local self = job.scheduler
  job.calls, job.failures, job.effects, job.cursors, self.announced = 0, {}, {}, {}, math.maxinteger
  job.counted, job.held, job.are_calls_held = {}, nil, false
  job.taken, job.ahead, job.backlogs = {}, {}, collections.merge({}, self.backlogs)
  if not writer.machine.code then
    job.refusal = self.member:without_code()
    return
  end
  local free = self.attempts:free()
  if free > 0 then
    take_effects(self, job, free)
  end
  if not self.are_calls_held then
    take_calls(self, job)
  end
  if writer.machine.groups then -- deletes the marks of failures that have left with their slots
    each_due(self, job, FAILED, function() end)
  end
end

-- ---------------------------------------------------------------- the timer

local look

local function sleep(self, seconds)
  if self.timer then
    self.timer:again(seconds)
  else
    self.timer = loop.unowned_timer(seconds, function()
      if not self.member.driver:try_reading(look, self) then
        sleep(self, PAUSE)
      end
    end)
  end
end

local function rewind(self, due)
  for _, index in ipairs { CALLS, EFFECTS } do
    local position = deferred.position(index, due)
    self.cursors[index] = position < self.cursors[index] and position or self.cursors[index]
  end
  self.cursors[FAILED] = due == 0 and FAILED or self.cursors[FAILED]
end

local function done(job)
  local self = job.scheduler
  self.has_job = false
  if job.refusal then
    return self.leads and sleep(self, PAUSE)
  end
  self:report(job)
  self.backlogs = job.backlogs
  for _, index in ipairs(INDEXES) do
    self.cursors[index] = job.cursors[index] or self.cursors[index]
  end
  rewind(self, self.announced)
  self.held = job.held and math.min(job.held, self.held or job.held) or self.held
  self.are_calls_held = self.are_calls_held or job.are_calls_held
  for _, mark in ipairs(job.counted) do
    self.member.starts:release(mark)
  end
  for _, mark in ipairs(self.leads and job.effects or {}) do
    self.attempts:start(mark)
  end
  look(self)
end

-- The time of the first mark from the cursor on.
local function next_due(self, index, now)
  local mark = self.member.machine.store:scan(self.cursors[index], keyed.behind(index))()
  local present = deferred.position(index, now)
  if not self.has_job and self.cursors[index] < present then -- the next search skips the tombstones of this one
    self.cursors[index] = mark and mark < present and mark or present
  end
  return mark and deferred.due_of(mark) or math.maxinteger
end

local function next_effect(self, now)
  local time = next_due(self, EFFECTS, now)
  for lane, backlog in pairs(self.backlogs) do -- in any order
    time = math.min(time, now + self.attempts.lanes:delay(lane, backlog.effect, 0))
  end
  return time
end

function look(self)
  if not self.leads or self.has_job then
    return
  end
  local machine = self.member.machine
  local now = machine:now()
  if self.held and self.member.starts:is_free() then
    rewind(self, self.held)
    self.held, self.are_calls_held = nil, false
  end
  self.wakes_at = math.min(self.are_calls_held and math.maxinteger or next_due(self, CALLS, now),
    self.held and now + starts.RETRY * 1000 or math.maxinteger,
    self.attempts:free() > 0 and next_effect(self, now) or math.maxinteger)
  if self.wakes_at <= now or machine.groups and machine.store:scan(self.cursors[FAILED], keyed.behind(FAILED))() then
    self.has_job = true
    self.member.writer:add { scheduler = self, run = run, done = done }
  elseif self.wakes_at < math.maxinteger then
    sleep(self, math.min((self.wakes_at - now) / 1000, MAX_SLEEP))
  end
end

---Looks for due work in the next loop iteration.
function methods:wake()
  if self.leads then
    sleep(self, 0)
  end
end

---A job has written a mark: its write set announces that.
---@param due integer
function methods:announce(due)
  local effects = self.member.writer:effects(true)
  effects.due = math.min(effects.due or due, due)
end

---Marks from this time on have been committed.
---@param due integer  0: any mark may be new
function methods:was_announced(due)
  if self.leads then
    self.announced = math.min(self.announced, due)
    rewind(self, due)
    if due < self.wakes_at then
      self:wake()
    end
  end
end

---@param leads boolean
function methods:role_changed(leads)
  self.leads = leads
  if leads then
    return self:was_announced(0)
  end
  self.attempts:cancel()
  if self.timer then
    self.timer:close()
    self.timer = nil
  end
end

function methods:close()
  self:role_changed(false)
  self.census:close()
end

---@param writer lunode.metrics.writer
function methods:collect(writer)
  local now, total = self.member.machine:now(), self.census:collect(writer)
  local oldest = self.leads and math.min(now, next_due(self, CALLS, now), next_due(self, EFFECTS, now)) or now
  for _, backlog in pairs(self.leads and self.backlogs or {}) do -- in any order
    oldest = math.min(oldest, deferred.due_of(backlog.from))
  end
  local function put(name, kind, help, value)
    writer:put("lunode_service_" .. name, kind, help, value)
  end
  put("scheduled_calls_total", "counter", "Scheduled calls and effect completions run on this member", self.count.calls)
  put("scheduled_calls_pending", "gauge", "Scheduled calls that have not run yet", total("pending", "call"))
  put("effects_pending", "gauge", "Effects that have neither completed nor failed", total("pending", "effect"))
  put("effect_attempts_total", "counter", "Attempts of effects started here", total("attempts", "effect"))
  put("effect_attempts_failed_total", "counter", "Attempts of effects that have failed",
    total("attempts_failed", "effect"))
  put("effects_running", "gauge", "Attempts of effects and sends in progress", self.attempts.running)
  put("deferred_lag_seconds", "gauge", "Age of the oldest overdue scheduled call or effect", (now - oldest) / 1000)
  put("failures", "gauge", "Failed calls, effects and sends that are kept, up to 1000", total "failed")
end

return M
