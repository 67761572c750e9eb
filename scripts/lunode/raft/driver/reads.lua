-- Linearizable reads. Those of one loop iteration share a read index, and wait until it is applied. A read that the
-- core refuses, as it does at each change of leader, is asked again until its deadline.
--
-- Lists of reads are flat, to save a table for each: callback, deadline, callback, … A single attempt has `false`.

local errors = require "lunode.rpc.errors"
local loop = require "lunode.loop"
local requests = require "lunode.raft.driver.requests"
local sorted = require "lunode.sorted"

local M = {}

local PATIENCE = 5 -- election timeouts: enough to miss a leader, and for a split vote
local call = requests.call

---@class lunode.raft.reads
---@field fresh any[]  for the end of this iteration
---@field control lunode.raft.control
---@field health lunode.raft.health
---@field applier lunode.raft.applier
---@field patience number  seconds for which a read waits for a leader
---@field asked table<integer, any[]>  by the id that the core has
---@field confirmed table[]  lists with the `index` that they wait for
---@field refused any[]  to be asked again
---@field last_id integer
---@field answered integer  the read index of the callbacks that are being called
---@field timer lunode.timer?  while any read waits
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.reads" }

---@param control lunode.raft.control
---@param health lunode.raft.health
---@param applier lunode.raft.applier
---@return lunode.raft.reads
function M.new(control, health, applier)
  return setmetatable({
    control = control, health = health, applier = applier, fresh = {}, asked = {}, confirmed = {}, refused = {},
    last_id = 0, answered = 0, timer = nil, patience = PATIENCE * control.options.election_timeout,
  }, metatable)
end

local function append(list, more)
  return table.move(more, 1, #more, #list + 1, list)
end

-- Removes and fails the reads that are due by `time`, and with `fails_single` the single attempts.
local function fail(list, err, time, fails_single)
  local due, kept = {}, 0
  for i = 1, #list, 2 do
    local fn, deadline = list[i], list[i + 1]
    list[i], list[i + 1] = nil, nil
    if deadline and deadline <= time or not deadline and fails_single then
      due[#due + 1] = fn
    else
      list[kept + 1], list[kept + 2], kept = fn, deadline, kept + 2
    end
  end
  for i = 1, #due do
    call(due[i], nil, err)
  end
end

local function all_lists(self)
  local lists = append({}, self.confirmed)
  for _, id in ipairs(sorted.keys(self.asked)) do
    lists[#lists + 1] = self.asked[id]
  end
  return append(lists, { self.refused, self.fresh })
end

local function fail_all(self, ...)
  for _, list in ipairs(all_lists(self)) do
    fail(list, ...)
  end
end

-- Time in which this process was paused or busy does not count as waiting for a leader.
local function extend(self, seconds)
  for _, list in ipairs(all_lists(self)) do
    for i = 2, #list, 2 do
      list[i] = list[i] and list[i] + seconds
    end
  end
end

-- A sound member that has a read index will get there, however long it takes to catch up. Another one may not.
local function watch(self)
  local options = self.control.options
  local due = loop.now() + options.heartbeat
  self.timer = loop.unowned_timer(options.heartbeat, function()
    if loop.now() - due > options.election_timeout then
      extend(self, loop.now() - due)
    end
    local health, not_running = self.health, requests.not_running(self.control)
    if health.state ~= "ok" then
      local refusal = self.control.refusal()
      local reason = refusal or ("the state of this member is '%s'; try another one"):format(health.state)
      fail_all(self, errors.definite("ENOLEADER", reason), refusal and math.huge or loop.now())
    elseif not_running then
      fail_all(self, not_running, loop.now())
    end
    self:retry()
    self:answer(self.applier.applied)
    self.timer = nil
    if not self.control.closed and (self.fresh[1] or self.confirmed[1] or next(self.asked)) then
      watch(self)
    end
  end)
end

---@param deadline number|false  false: a single attempt, for which the member's data need not be sound
---@param fn fun(ok: true?, err: lunode.rpc.error?)
function methods:add(deadline, fn)
  local control, health, fresh = self.control, self.health, self.fresh
  if type(fn) ~= "function" then
    error("read needs a function", 3)
  elseif control.closed or not (deadline or control.core) then
    return requests.later(fn, requests.not_running(control))
  elseif health.state ~= "ok" and (deadline or health.is_halted) and control.refusal() then
    return requests.later(fn, errors.definite("ENOLEADER", assert(control.refusal())))
  end
  local count = #fresh
  fresh[count + 1], fresh[count + 2] = fn, deadline
  if count == 0 then
    control.wake()
  end
  if deadline and not self.timer then
    watch(self)
  end
end

---As `add`, but `fn` gets the read index.
---@param deadline number
---@param fn fun(index: integer?, err: lunode.rpc.error?)
function methods:add_indexed(deadline, fn)
  self:add(deadline, function(ok, err) fn(ok and self.answered, err) end)
end

---Calls `fn` once an index that is known to be committed is applied.
---@param index integer
---@param fn fun(ok: true?, err: lunode.rpc.error?)
function methods:add_confirmed(index, fn)
  self.confirmed[#self.confirmed + 1] = { fn, false, index = index }
end

function methods:submit()
  self.last_id = self.last_id + 1
  self.asked[self.last_id], self.fresh = self.fresh, {}
  self.control.step { type = "read", id = self.last_id }
end

---Asks for the refused reads again.
function methods:retry()
  if self.refused[1] then
    self.fresh, self.refused = append(self.refused, self.fresh), {}
  end
end

---@param refusal { id: integer, reason: string }  its `leader` may be the one that was just lost
function methods:was_refused(refusal)
  local list = self.asked[refusal.id]
  fail(list, requests.refusal("EREFUSED", refusal.reason, self.control.core.leader), loop.now(), true)
  self.asked[refusal.id] = nil
  append(self.refused, list)
end

---@param indexes { id: integer, index: integer }[]
function methods:were_confirmed(indexes)
  for _, read in ipairs(indexes) do
    local list = self.asked[read.id] --[[@as table]]
    self.asked[read.id], self.confirmed[#self.confirmed + 1], list.index = nil, list, read.index
  end
  self:answer(self.applier.applied)
end

---@param applied integer
function methods:answer(applied)
  local lists = self.confirmed
  if not lists[1] then
    return
  end
  self.confirmed = {}
  for _, list in ipairs(lists) do
    if self.control.closed then -- by a callback
      fail(list, requests.not_running(self.control), math.huge, true)
    elseif self.health.refusal then
      fail(list, errors.definite("ENOLEADER", self.health.refusal), math.huge)
    end
    if list.index <= applied then
      for i = 1, #list, 2 do
        self.answered = list.index
        call(list[i], true)
      end
    elseif list[1] then
      self.confirmed[#self.confirmed + 1] = list
    end
  end
end

---@param reason string
function methods:close(reason)
  if self.timer then
    self.timer:close()
  end
  fail_all(self, errors.definite("ECANCELED", reason), math.huge, true)
end

return M
