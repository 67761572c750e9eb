-- Calls of read operations. All that arrive in one loop iteration wait for a read index together (node/reads), and then
-- run on this member's committed rows.

local calls = require "lunode.service.calls"
local errors = require "lunode.rpc.errors"
local executors = require "lunode.service.executor"
local loop = require "lunode.loop"
local operations = require "lunode.service.operations"
local queues = require "lunode.node.reads"

local M = {}

local PARKED = { is_internal = true, reply = function() end } ---@type any  takes the place of a read that waits
local BEHIND = errors.definite("ENOLEADER", "this member is behind the leader; try another one")

---@class lunode.service.reads
---@field member lunode.service.member
---@field waiting lunode.service.call[]  not in `queue` yet
---@field queue lunode.node.reads  of lists of calls
---@field ready lunode.service.call[]
---@field head integer  the next one of `ready`; those before it have run
---@field resumes_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.reads" }

---@param call lunode.service.call
---@return lunode.service.call[] waiting  the list that it has joined
function methods:add(call)
  local list = call.request.stale and self.ready or self.waiting
  local count = #list
  list[count + 1] = call
  if count == 0 then
    self.member:wake()
  end
  return list
end

local function make_ready(self, list)
  if self.ready[1] then
    table.move(list, 1, #list, #self.ready + 1, self.ready)
  else
    self.ready = list
  end
end

local function refuse(self, list, err)
  for _, call in ipairs(list) do
    call.refusal = err
    self.member:finish(call)
  end
end

local function retry(self, list, err)
  self.resumes_at = loop.now() + calls.BACKOFF
  for _, call in ipairs(list) do
    if calls.may_retry(call, err, self.member.patience) then
      self.waiting[#self.waiting + 1] = call
    else
      refuse(self, { call }, err)
    end
  end
end

---@param member lunode.service.member
---@return lunode.service.reads
function M.new(member)
  local self = setmetatable({ member = member, waiting = {}, ready = {}, head = 1, resumes_at = 0 }, metatable)
  self.queue = queues.new(function(upto, err)
    self.queue:drain(upto, err and retry or make_ready, self, err)
    member:wake()
  end)
  return self
end

---Asks for a read index.
---@return boolean may_run  calls are ready
function methods:prepare()
  self.queue:expire(loop.now(), true, refuse, self, BEHIND)
  if self.member.health.refusal then
    self:close(assert(self.member:unsound()))
  end
  local list = self.waiting
  if list[1] and loop.now() >= self.resumes_at then
    self.waiting = {}
    if self.member.driver:is_current() then
      make_ready(self, list)
    else
      self.queue:add(list, self.member.patience)
    end
  end
  self.queue:ask(self.member.driver, true)
  return self.ready[self.head] ~= nil
end

---Runs calls until the time slice is over. REQUIRES: called in the executor.
function methods:run()
  local member, ready = self.member, self.ready
  local machine, op, runner = member.machine, member.executor.op, member.executor.runner
  op.rows, op.is_writable, op.now, op.ids = machine.store, false, machine:now() / 1000, machine.ids
  op.prefix = machine:prefix(nil)
  local head, executor, slice, changed_at = self.head, member.executor, member.executor.slices, member.users_changed_at
  local handlers = machine.code and not machine.is_spread and machine.code.definition.read
  local run, between_checks, call = executor.run, executors.BETWEEN_CHECKS, ready[head]
  repeat
    local handler, key = handlers and handlers[call.name], nil
    if not handler or call.args.n or call.order <= changed_at then
      handler, key = operations.prepare_read(call, member)
    end
    if handler then
      local value, bytes, err = run(executor, handler, call.args)
      call.value, call.bytes = value, bytes
      if err then
        call.err = err
        ready[head] = err.code == "EWAIT" and member.waiters:add("reads", call, key) and PARKED or call
      end
    end
    head = head + 1
    self.head, call = head, ready[head]
    -- After a suspension `op.now` is out of date: the next call may have arrived since.
  until not call or executor.slices ~= slice or head % between_checks == 0 and runner:is_due()
end

---Ends the calls that have run. REQUIRES: no handler is suspended.
function methods:complete()
  local member, ready, count = self.member, self.ready, self.head - 1
  if count == 0 then
    return
  end
  self.ready, self.head = table.move(ready, count + 1, #ready, 1, {}), 1
  member:finish_all(ready, count, member.finish)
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
  local ready, waiting = self.ready, self.waiting
  self.ready, self.waiting, self.head = {}, {}, 1
  refuse(self, ready, err)
  self.queue:drain(self.queue.arrived, refuse, self, err)
  refuse(self, waiting, err)
end

return M
