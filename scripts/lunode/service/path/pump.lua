-- The work of a member in each loop iteration, after the sockets were read and before the Raft driver submits: calls
-- are dispatched, handlers run for one time slice, their write set is appended, and finished calls are answered.
--
-- While a handler is suspended no entry is applied, so the rows under it do not change. Raft itself continues.

local abandonment = require "lunode.service.path.abandonment"
local calls = require "lunode.service.path.calls"
local collections = require "lunode.util.collections"
local executors = require "lunode.service.path.executor"
local forwarding = require "lunode.service.path.forwarding"
local loop = require "lunode.loop"
local reads = require "lunode.service.path.reads"
local writers = require "lunode.service.path.writer"

local M = {}

local BETWEEN_SLICES = 0.001 -- seconds, if nothing else wakes the loop

---All that the stages know of their member. The functions and `parking` are supplied by the layers above.
---@class lunode.service.path_options
---@field driver lunode.raft.driver
---@field machine lunode.service.machine
---@field ledger lunode.service.ledger
---@field limits lunode.service.limits?
---@field patience number  seconds for which a call looks for a leader
---@field key_window number  seconds for which an idempotency key is remembered
---@field is_clustered boolean
---@field parking { add: function, release: function, turns: table, next_turn: function, run: function }  holds the
---  calls that have used ctx:wait
---@field adopt_wait fun(from: string, call: table, seconds: number)  lets a follower cancel its call
---@field authorize fun(call: lunode.service.call): lunode.rpc.error?

---@class lunode.service.stage: lunode.service.path_options
---@field health lunode.raft.health
---@field wake fun()

---@class lunode.service.pump
---@field driver lunode.raft.driver
---@field machine lunode.service.machine
---@field ledger lunode.service.ledger
---@field abandonment lunode.service.abandonment
---@field calls lunode.service.calls
---@field forwarding lunode.service.forwarding
---@field reads lunode.service.reads
---@field writer lunode.service.writer
---@field executor lunode.service.executor
---@field has_reads boolean  to run in this slice
---@field has_writes boolean
---@field is_apply_due boolean  the driver waits to be told to continue
---@field failures integer  of the store, before this iteration's handlers
---@field ended number  when the last iteration's work ended
---@field is_woken boolean
---@field hook lunode.hook?
---@field timer lunode.timer?
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.pump" }

---Creates and connects the stages.
---@param given lunode.service.path_options
---@return lunode.service.pump
function M.new(given)
  local self = setmetatable({
    driver = given.driver, machine = given.machine, ledger = given.ledger, has_reads = false, has_writes = false,
    is_apply_due = false, ended = -math.huge, is_woken = false, hook = nil, timer = nil, failures = 0,
  }, metatable)
  local stage = collections.merge({
    health = given.driver:get_health(),
    wake = function()
      return self:wake()
    end,
  }, given)
  local function end_job(job)
    return self.calls:end_job(job)
  end
  self.executor = executors.new(given.machine, given.limits, function()
    if self.has_reads then
      self.reads:run()
    end
    if self.has_writes then
      self.writer:run()
    end
  end)
  self.abandonment = abandonment.new(given.is_clustered and given.driver or nil, given.ledger)
  self.reads, self.writer = reads.new(stage, self.executor), writers.new(stage, self.executor, end_job)
  self.forwarding = forwarding.new(stage, self.writer, end_job)
  self.calls = calls.new(stage, self.writer, self.forwarding, self.abandonment)
  return self
end

local function nothing() end

---There is work. If this iteration's is over, or in progress, the loop must not sleep before the next one.
function methods:wake()
  if not self.is_woken and loop.now() <= self.ended then
    self.is_woken = true
    loop.unowned_defer(nothing)
  end
end

---The `apply` of the driver's state machine.
---@param entry lunode.raft.applied_entry
---@return table? later
function methods:apply(entry)
  local later = self.executor.is_suspended and self.driver.LATER or self.machine:apply(entry)
  if later then
    self.is_apply_due = true
    self:wake()
  end
  return later
end

local function work(self)
  local executor = self.executor
  if self.is_apply_due and not executor.is_suspended then
    self.is_apply_due = false
    self.driver:go_on()
  end
  if self.ledger.closed then
    return
  end
  self.failures = self.driver.store:failures()
  self.writer:complete()
  self.calls:dispatch()
  if not executor.is_suspended then
    local has_reads, writer = self.reads:prepare(), self.writer
    local may_run = (has_reads or writer.queue[writer.head] ~= nil) and not self.machine.applying
      and not self.driver:get_clock():is_checking()
    self.has_reads, self.has_writes = has_reads and may_run, may_run and writer:prepare()
  end
  if executor.is_suspended or self.has_reads or self.has_writes then
    executor:resume()
  end
  if self.ledger.closed then
    return
  elseif self.driver.store:failures() ~= self.failures then
    error("the store has failed", 0)
  elseif executor.is_suspended then
    if executor.copying then
      self.driver:announce(executor.copying)
    end
    self.timer = self.timer or loop.unowned_timer(BETWEEN_SLICES, nothing)
    self.timer:again(BETWEEN_SLICES)
  else
    self.writer:flush()
    self.reads:complete()
    if self.is_apply_due then
      self:wake()
    end
  end
  self.forwarding:flush()
  self.writer.shedding:stamp(self.writer.queue, self.writer.head)
  self.reads.shedding:stamp(self.reads.ready, self.reads.head)
end

---REQUIRES: called before the driver has registered its own hook, which then submits what this one proposes.
function methods:start()
  self.machine.clock = self.driver:get_clock()
  self.hook = loop.before_sleep(function()
    self.ended, self.is_woken = math.huge, false
    local ok, err = xpcall(work, debug.traceback, self)
    self.ended = loop.now()
    if not (ok or self.driver:halt_if_failed(self.failures)) then
      self.driver:fail(tostring(err))
    elseif not (ok or self.ledger.closed) then -- the handlers' results do not count; their calls go elsewhere
      self.writer:was_replaced()
      self.reads:close(assert(calls.unsound(self.driver:get_health())))
    end
  end)
end

function methods:close()
  for _, name in ipairs { "hook", "timer", "executor" } do
    if self[name] then
      self[name]:close()
    end
  end
end

return M
