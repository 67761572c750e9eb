-- Calls of read operations. All that arrive in one loop iteration share one read index (Raft thesis, 6.4), and then run
-- on this member's committed rows.

local calls = require "lunode.service.calls"
local errors = require "lunode.rpc.errors"
local executors = require "lunode.service.executor"
local loop = require "lunode.loop"
local operations = require "lunode.service.operations"

local M = {}

local BEHIND = errors.definite("ENOLEADER", "this member is behind the leader; try another one")

---@class lunode.service.reads
---@field member lunode.service.member
---@field waiting lunode.service.call[]  for a read index
---@field asked { calls: lunode.service.call[], deadline: number }[]  for which one was asked, oldest first
---@field ready lunode.service.call[]
---@field head integer  the next one of `ready`; those before it have run
---@field resumes_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.reads" }

---@param member lunode.service.member
---@return lunode.service.reads
function M.new(member)
  return setmetatable({ member = member, waiting = {}, asked = {}, ready = {}, head = 1, resumes_at = 0 }, metatable)
end

---@param call lunode.service.call
function methods:add(call)
  local list = call.request.stale and self.ready or self.waiting
  local count = #list
  list[count + 1] = call
  if count == 0 then
    self.member:wake()
  end
end

local function make_ready(self, list)
  if self.ready[1] then
    table.move(list, 1, #list, #self.ready + 1, self.ready)
  else
    self.ready = list
  end
end

local function retry(self, list, err)
  self.resumes_at = loop.now() + calls.BACKOFF
  for _, call in ipairs(list) do
    if calls.may_retry(call, err, self.member.patience) then
      self.waiting[#self.waiting + 1] = call
    else
      call.refusal = err
      self.member:finish(call)
    end
  end
end

local function ask(self, list)
  local question = { calls = list, deadline = loop.now() + self.member.patience }
  self.asked[#self.asked + 1] = question
  self.member.driver:read(function(ok, err)
    local asked = question.calls
    question.calls = {}
    if not ok then
      return retry(self, asked, err)
    end
    make_ready(self, asked)
    self.member:wake()
  end)
end

-- The driver waits without a deadline for entries that this member cannot apply, as on a full disk.
local function expire(self)
  local asked = self.asked
  while asked[1] and (not asked[1].calls[1] or loop.now() >= asked[1].deadline) do
    local question = table.remove(asked, 1)
    local list = question.calls
    question.calls = {}
    for _, call in ipairs(list) do
      call.refusal = BEHIND
      self.member:finish(call)
    end
  end
end

---Asks for a read index.
---@return boolean may_run  calls are ready
function methods:prepare()
  expire(self)
  if self.member.health.refusal then
    self:close(assert(self.member:unsound()))
  end
  local list, driver = self.waiting, self.member.driver
  if list[1] and loop.now() >= self.resumes_at then
    self.waiting = {}
    if driver:is_current() then
      make_ready(self, list)
    else
      ask(self, list)
    end
  end
  return self.ready[self.head] ~= nil
end

---Runs calls until the time slice is over. REQUIRES: called in the executor.
function methods:run()
  local member, ready = self.member, self.ready
  local machine, op, runner = member.machine, member.executor.op, member.executor.runner
  op.rows, op.is_writable, op.now, op.ids = machine.store, false, machine:now() / 1000, machine.ids
  op.prefix = machine:prefix(nil)
  local read, head, executor, slice = operations.read, self.head, member.executor, member.executor.slices
  repeat
    read(ready[head], member)
    head = head + 1
    self.head = head
    -- After a suspension `op.now` is out of date: the next call may have arrived since.
  until not ready[head] or executor.slices ~= slice or head % executors.BETWEEN_CHECKS == 0 and runner:is_due()
end

---Ends the calls that have run. REQUIRES: no handler is suspended.
function methods:complete()
  local member, ready, count = self.member, self.ready, self.head - 1
  if count == 0 then
    return
  end
  self.ready, self.head = table.move(ready, count + 1, #ready, 1, {}), 1
  local finish = member.finish
  for i = 1, count do
    finish(member, ready[i])
  end
  if self.ready[1] then
    member:wake()
  end
end

---Another member leads, or a connection is back.
function methods:retry_now()
  self.resumes_at = 0
end

---@param err lunode.rpc.error
function methods:close(err)
  local lists = { self.ready, self.waiting }
  self.ready, self.waiting, self.head = {}, {}, 1
  for _, list in ipairs(lists) do
    for _, call in ipairs(list) do
      call.refusal = err
      self.member:finish(call)
    end
  end
end

return M
