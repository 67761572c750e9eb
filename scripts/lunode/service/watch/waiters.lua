-- Parks the calls whose handlers have used ctx:wait, and runs them again when rows under their prefixes change.
--
-- Reads are parked on the member that was asked, and all of them run again after a committed change. Writes are parked
-- on the leader, which observes its pending rows, so no change falls between a handler's run and its parking. They run
-- again one at a time, oldest first, and only while the rows differ from those that they saw: once a waiter has deleted
-- a new job, the queue is as the others left it, and they stay parked.
--
-- After a write, the waiters of its prefix have a turn before any other call, or a newcomer could always take what they
-- wait for. The turn pauses when MAX_MISSES of them have waited again, so that each write of a pipeline does not cost a
-- run of each waiter. It continues to its end after the calls that were queued already.

local buggify = require "lunode.buggify"
local errors = require "lunode.rpc.errors"
local list = require "lunode.task.list"
local loop = require "lunode.loop"
local prefix_map = require "lunode.util.prefix_map"
local wait = require "lunode.service.path.wait"

local M = {}

M.limits = { waiters = 100000 } -- on one member; specs lower it
-- Of one queue. More are merged, which costs needless runs and misses none.
local MAX_COHORTS = buggify.value("service waiter cohorts", 8, 2)
-- Of the old rows that a cohort remembers. Above it the cohort counts as changed.
local MAX_BYTES = buggify.value("service cohort bytes", 1 << 20, 1)
local ROW_OVERHEAD = 64
local MAX_MISSES = 64
local MAX_COMPARED = 16 -- queues whose oldest waiters are compared; those of one row are adjacent in `turns`

---Waiters that saw the same rows: a list (lunode.task.list). A waiter has one link for each prefix.
---@class lunode.service.cohort
---@field first table|false
---@field last table|false
---@field seen table<string, string|false>?  the values that they saw of rows written since; nil: too many to compare
---@field bytes integer

---The waiters of one prefix. For writes it is also the job that continues a paused turn.
---@class lunode.service.wait_queue: lunode.service.job
---@field owner lunode.service.waiters
---@field map lunode.prefix_map
---@field prefix string
---@field key string?  in a sharded service
---@field cohorts lunode.service.cohort[]
---@field places table  a list with a place for each link, oldest first
---@field hint table|false  the place after the last one that was removed
---@field turn table|false  the place whose turn is next
---@field misses integer  waiters that have waited again or were skipped, since its job last found none to wake
---@field is_scheduled boolean
---@field is_in_turns boolean

---@class lunode.service.waiters
---@field member lunode.service.member
---@field reads lunode.prefix_map
---@field writes lunode.prefix_map
---@field by_id table<string, table[]>  a retry may be parked beside an attempt whose connection is lost
---@field pending lunode.service.pending?  whose writes are observed
---@field count integer
---@field wakeups integer
---@field tickets integer  the last one that a call has got
---@field turns lunode.service.wait_queue[]  those that may have a `turn`
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.waiters" }

---@param member lunode.service.member
---@return lunode.service.waiters
function M.new(member)
  return setmetatable({
    member = member, reads = prefix_map.new(), writes = prefix_map.new(), by_id = {}, pending = nil, count = 0,
    wakeups = 0, tickets = 0, turns = {},
  }, metatable)
end

-- ---------------------------------------------------------------- waking

local function unpark(self, waiter)
  local request = waiter.call.request
  waiter.timer:close()
  request.wait.on_cancel, self.count = nil, self.count - 1
  local twins = self.by_id[request.id]
  for i = 1, twins and #twins or 0 do
    if twins[i] == waiter then
      table.remove(twins, i)
      self.by_id[request.id] = twins[1] and twins or nil
      break
    end
  end
  for _, link in ipairs(waiter) do
    local queue, place = link.queue, link.place
    queue.hint = place.next
    if queue.turn == place then
      queue.turn = place.next
    end
    list.remove(link)
    list.remove(place)
    if not queue.places.first then
      queue.map:set(queue.prefix, nil)
    end
  end
  if self.pending and not self.writes.lengths[1] then
    self.pending.put, self.pending = nil, nil
  end
end

local function wake(self, waiter, is_urgent)
  local call, writer = waiter.call, self.member.writer
  unpark(self, waiter)
  self.wakeups = self.wakeups + 1
  if waiter[1].queue.map == self.reads then
    return self.member.reads:add(call)
  elseif not is_urgent then
    writer:add(call)
  end
  local twins = self.by_id[call.request.id]
  if twins then -- they get the outcome of this one
    wake(self, twins[1])
  end
  if is_urgent then
    writer:run_woken(call)
  end
end

---Runs a parked write at once. REQUIRES: called by the writer, between two handlers.
---@param waiter table
function methods:run(waiter)
  wake(self, waiter, true)
end

local function wake_all(queue)
  while queue.places.first do
    wake(queue.owner, queue.places.first.link.waiter)
  end
end

local function has_changed(cohort, pending)
  if not cohort.seen then
    return true
  end
  for row, value in pairs(cohort.seen) do -- the result does not depend on the order
    if (pending:get(row) or false) ~= value then
      return true
    end
  end
  cohort.seen, cohort.bytes = {}, 0
  return false
end

local function merge(cohorts, at)
  local later = table.remove(cohorts, at + 1)
  while later.first do
    list.append(cohorts[at], list.take(later))
  end
end

local function schedule(queue)
  if not queue.is_scheduled then
    queue.owner.member.writer:add(queue)
    queue.is_scheduled = true
  end
end

-- Also merges the cohorts before it, which have seen the same rows.
local function first_changed(queue)
  local cohorts, at = queue.cohorts, 1
  while cohorts[at] do
    if not cohorts[at].first then
      table.remove(cohorts, at)
    elseif has_changed(cohorts[at], queue.owner.pending) then
      return cohorts[at]
    elseif at > 1 then
      merge(cohorts, at - 1)
    else
      at = at + 1
    end
  end
end

local function begin_turn(queue)
  schedule(queue)
  queue.turn = queue.places.first
  if not queue.is_in_turns then
    table.insert(queue.owner.turns, queue)
    queue.is_in_turns = true
  end
end

local function continue_turn(queue)
  queue.is_scheduled = false
  if first_changed(queue) then
    queue.misses = math.mininteger -- no pause, or steady writes would keep it from reaching the youngest
    begin_turn(queue)
  else
    queue.misses = 0
  end
end

local function find_turn(queue)
  while queue.turn and queue.misses < MAX_MISSES and first_changed(queue) do
    if has_changed(queue.turn.link.list, queue.owner.pending) then
      return queue.turn
    end
    queue.turn = queue.turn.next
    queue.misses = queue.misses + 1
  end
end

---Returns the parked write that must run before any other call, if there is one.
---@return { call: lunode.service.call }? waiter
function methods:next_turn()
  local turns, oldest = self.turns, nil
  for i = #turns, 1, -1 do
    local place = find_turn(turns[i])
    if not place then
      local queue = table.remove(turns, i)
      queue.is_in_turns = false
      queue.misses = math.max(queue.misses, 0)
    elseif not oldest or place.ticket < oldest.ticket then
      oldest = place
    end
    if #turns - i >= MAX_COMPARED then
      break
    end
  end
  return oldest and oldest.link.waiter
end

-- Runs inside of the handler that writes, which a limit may end at any instruction.
local function before_write(queue, row, pending)
  begin_turn(queue)
  queue.misses = math.min(queue.misses, MAX_MISSES - 1) -- the oldest one always gets its turn
  for _, cohort in ipairs(queue.cohorts) do
    if cohort.seen and cohort.seen[row] == nil then
      local value = pending:get(row) or false
      cohort.seen[row], cohort.bytes = value, cohort.bytes + ROW_OVERHEAD + #row + (value and #value or 0)
      cohort.seen = cohort.bytes <= MAX_BYTES and cohort.seen or nil
    end
  end
end

-- Shadows the method only while calls are parked, so other services pay nothing.
local function observe(self, pending)
  local writes = self.writes
  self.pending = pending
  function pending.put(_, row, value)
    writes:match(row, before_write, pending)
    return getmetatable(pending).__index.put(pending, row, value)
  end
end

---Rows have been committed.
---@param rows any[]  row, value, row, …
function methods:was_written(rows)
  for i = 1, self.reads.lengths[1] and #rows or 0, 2 do
    self.reads:match(rows[i], wake_all)
  end
end

---Runs parked calls again, because something other than their rows has changed.
---@param which "reads"|"writes"
---@param only_moved? boolean  only those whose keys this group does not serve any more
function methods:release(which, only_moved)
  for _, queue in ipairs(self[which]:list()) do
    if not only_moved or queue.key and not self.member.machine:has(queue.key) then
      wake_all(queue)
    end
  end
end

-- ---------------------------------------------------------------- parking

local function nothing() end

local function cohort_of(self, queue)
  local cohorts = queue.cohorts
  local last = cohorts[#cohorts]
  if last and (queue.map == self.reads or not has_changed(last, self.pending)) then
    return last
  elseif #cohorts == MAX_COHORTS then
    merge(cohorts, 1)
    cohorts[1].seen = nil
    schedule(queue)
  end
  cohorts[#cohorts + 1] = { first = false, last = false, seen = {}, bytes = 0 }
  return cohorts[#cohorts]
end

-- A call that waits again returns to its place, which is normally just before the hint.
local function insert_place(queue, place)
  local last = queue.places.last
  if not last or last.ticket <= place.ticket then
    return list.append(queue.places, place)
  end
  local younger = queue.hint or last
  while younger.ticket <= place.ticket do
    younger = younger.next
  end
  while younger.prev and younger.prev.ticket > place.ticket do
    younger = younger.prev
  end
  list.insert(place, younger)
end

local function enqueue(self, map, waiter, prefix, key)
  local queue = map.values[prefix] or {
    owner = self, map = map, prefix = prefix, key = key, cohorts = {}, places = { first = false, last = false },
    hint = false, turn = false, misses = 0, is_scheduled = false, is_in_turns = false,
    run = continue_turn, done = nothing, frees = true,
  }
  local link = { waiter = waiter, queue = queue, list = false, prev = false, next = false }
  link.place = { link = link, ticket = waiter.ticket, list = false, prev = false, next = false }
  map:set(prefix, queue)
  list.append(cohort_of(self, queue), link)
  insert_place(queue, link.place)
  if waiter.call.ticket then
    queue.misses = queue.misses + 1
  end
  waiter[#waiter + 1] = link
end

local function park(self, map, call, wanted, key)
  local member, request = self.member, call.request
  self.tickets = self.tickets + 1
  local waiter = { call = call, ticket = call.ticket or self.tickets, timer = false }
  if map == self.writes and not self.pending then
    observe(self, member.writer.pending)
  end
  for _, prefix in ipairs(wanted) do
    enqueue(self, map, waiter, member.machine:prefix(key) .. prefix, key)
  end
  call.ticket = waiter.ticket
  self.count = self.count + 1
  if map == self.writes and request.id then
    self.by_id[request.id] = self.by_id[request.id] or {}
    table.insert(self.by_id[request.id], waiter)
  end
  waiter.timer = loop.unowned_timer(request.wait:left(), function()
    request.wait.ends = -math.huge
    wake(self, waiter)
  end)
  function request.wait.on_cancel()
    unpark(self, waiter)
    call.refusal = wait.CANCELLED
    if map == self.reads then
      return member.ledger:finish(call)
    end
    return member.calls:end_job(call)
  end
end

---A handler has failed with EWAIT. Parks its call, refuses it, or gives it the result nil if its time is over.
---@param which "reads"|"writes"
---@param call lunode.service.call
---@param key string?
---@return boolean is_parked  the caller must not end the call
function methods:add(which, call, key)
  local machine, op, own = self.member.machine, self.member.executor.op, call.request.wait
  local wanted, seconds = op.wait_prefixes, op.wait_seconds or 0
  op.wait_prefixes = nil
  if not wanted then -- the handler's own error has that code
    return false
  end
  call.err, call.is_repeated = nil, true
  if machine.is_spread and not key then
    call.err = errors.definite("EINVAL", ("%s has no key, so it cannot wait in a sharded service"):format(call.name))
  elseif seconds == 0 or own and own:left() == 0 then
    return false
  elseif not own then
    call.refusal = wait.refusal(seconds)
  elseif own.is_cancelled then
    call.refusal = wait.CANCELLED
  elseif self.count >= M.limits.waiters then
    call.refusal = errors.definite("EBUSY", ("%d calls are waiting on this member, which is the limit"):format(
      self.count))
  else
    park(self, self[which], call, wanted, key)
    return true
  end
  return false
end

return M
