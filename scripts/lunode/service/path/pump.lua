-- The work of a member in each loop iteration, after the sockets were read and before the Raft driver submits: calls
-- are dispatched, handlers run for one time slice, their write set is appended, and finished calls are answered.
--
-- While a handler is suspended no entry is applied, so the rows under it do not change. Raft itself continues.

local driver_effects = require "lunode.raft.driver.effects"
local executors = require "lunode.service.path.executor"
local loop = require "lunode.loop"

local M = {}

local BETWEEN_SLICES = 0.001 -- seconds, if nothing else wakes the loop

---@class lunode.service.pump
---@field member lunode.service.member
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

---@param member lunode.service.member
---@param limits lunode.service.limits?
---@return lunode.service.pump
function M.new(member, limits)
  local self = setmetatable({
    member = member, executor = nil, has_reads = false, has_writes = false, is_apply_due = false, ended = -math.huge,
    is_woken = false, hook = nil, timer = nil, failures = 0,
  }, metatable)
  self.executor = executors.new(member.machine, limits, function()
    if self.has_reads then
      member.reads:run()
    end
    if self.has_writes then
      member.writer:run()
    end
  end)
  return self
end

local function nothing() end

---There is work. If this iteration's is over, or in progress, the loop must not sleep before the next one.
function methods:wake()
  if not self.is_woken and loop.now() <= self.ended then
    self.is_woken = true
    loop.defer(nothing)
  end
end

---The `apply` of the driver's state machine.
---@param entry lunode.raft.applied_entry
---@return table? later
function methods:apply(entry)
  local later = self.executor.is_suspended and driver_effects.LATER or self.member.machine:apply(entry)
  if later then
    self.is_apply_due = true
    self:wake()
  end
  return later
end

local function work(self)
  local member, executor = self.member, self.executor
  if self.is_apply_due and not executor.is_suspended then
    self.is_apply_due = false
    member.driver:go_on()
  end
  if member.closed then
    return
  end
  self.failures = member.driver.store:failures()
  member.writer:complete()
  member.calls:dispatch()
  if not executor.is_suspended then
    local has_reads, writer = member.reads:prepare(), member.writer
    local may_run = (has_reads or writer.queue[writer.head] ~= nil) and not member.machine.applying
      and not member.driver:get_clock():is_checking()
    self.has_reads, self.has_writes = has_reads and may_run, may_run and writer:prepare()
  end
  if executor.is_suspended or self.has_reads or self.has_writes then
    executor:resume()
  end
  if member.closed then
    return
  elseif member.driver.store:failures() ~= self.failures then
    error("the store has failed", 0)
  elseif executor.is_suspended then
    if executor.copying then
      member.driver:announce(executor.copying)
    end
    self.timer = self.timer or loop.timer(BETWEEN_SLICES, nothing)
    self.timer:again(BETWEEN_SLICES)
  else
    member.writer:flush()
    member.reads:complete()
    if self.is_apply_due then
      self:wake()
    end
  end
  member.forwarding:flush()
end

---REQUIRES: called before the driver has registered its own hook, which then submits what this one proposes.
function methods:start()
  self.member.machine.clock = self.member.driver:get_clock()
  self.hook = loop.before_sleep(function()
    self.ended, self.is_woken = math.huge, false
    local ok, err = xpcall(work, debug.traceback, self)
    self.ended = loop.now()
    local member = self.member
    if not (ok or member.driver:halt_if_failed(self.failures)) then
      member.driver:fail(tostring(err))
    elseif not (ok or member.closed) then -- nothing that the handlers have computed counts; their calls go elsewhere
      member.writer:was_replaced()
      member.reads:close(assert(member:unsound()))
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
