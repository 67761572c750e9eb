-- Decides what the clients of a weaker model do in each turn, and on which key.
--
-- Some turns to read are saved up for a sweep, which reads one key through all members. Sweeps show when a write has
-- reached every member. The statistics need that, and so does the pause after the last fault: a new write could carry
-- an old one that the fault has lost, so the clients only read until the members have caught up by themselves.

local collections = require "lunode.util.collections"
local kinds = require "lunode.sim.kinds"

local M = {}

local KEY_SECONDS = 1
local MIN_WRITES, MAX_WRITES = 6, 40 -- of a key; a counter has one bit for each write
local SWEEP_SHARE = 0.4 -- of the reads
local ALL_READS, FEWER_READS = 20, 3 -- seconds; see omits_read
local REACH = 1.25 -- times the longest delay; see key_to_sweep
local LEAD = 0.25 -- seconds before the end of a fault, so that no write is in flight then

---@class lunode.sim.workload.key
---@field name string
---@field began number
---@field turns integer  to write
---@field state table  the model's
---@field writes lunode.sim.history.call[]
---@field sweeps lunode.sim.workload.sweep[]

---@class lunode.sim.workload.sweep
---@field key string
---@field views lunode.sim.history.view[]  of the members that have answered
---@field reads lunode.sim.history.call[]  the last call of each view
---@field is_partial boolean?  a member that should answer has not

---@class lunode.sim.workload.turns
---@field keys lunode.sim.workload.key[]
---@field omitted number[]  the times of the reads that were left out
---@field private paused_at number?  since when the clients do not write
---@field private world lunode.sim.world
---@field private plan table
---@field private rng lunode.sim.random
---@field private by_name table<string, lunode.sim.workload.key>
---@field private unsettled lunode.sim.workload.key[]  those with a write that some member may lack, oldest first
---@field private boots table<lunode.sim.node, integer|false>  at the last turn; false if the member was not running
---@field private longest number  the highest age at which a sweep has missed a write
---@field private saved integer  turns for the next sweep
local methods = {}
local metatable = { __index = methods }

local function add_key(self)
  local key = { name = "k" .. #self.keys + 1, began = self.world.now, turns = 0, state = {}, writes = {}, sweeps = {} }
  table.insert(self.keys, key)
  table.insert(self.plan.keys, key.name)
  self.by_name[key.name] = key
  return key
end

---@param world lunode.sim.world
---@param plan table  of the workload
---@return lunode.sim.workload.turns
function M.new(world, plan)
  local self = setmetatable({
    world = world, plan = plan, rng = world:stream "workload", keys = {}, by_name = {}, unsettled = {}, boots = {},
    saved = 0, longest = 0, omitted = {}, paused_at = nil,
  }, metatable)
  add_key(self)
  return self
end

-- ---------------------------------------------------------------- the pause

local function notice_restarts(self)
  for _, node in ipairs(self.plan.members) do
    local boot = node.state == "up" and node.boot
    if boot and boot ~= self.boots[node] then
      self.unsettled = table.move(self.keys, 1, #self.keys, 1, {})
      if self.world.seed % 2 == 0 then -- other bugs need a write before the member has caught up
        self.world.traffic.is_recovering = false
      end
    end
    self.boots[node] = boot
  end
end

-- Whether a fault has ended or is about to, and no other keeps the members apart or is planned.
local function is_last_fault_ending(world)
  local is_ending = world.traffic.is_recovering
  for _, fault in ipairs(world.net.active) do
    local duration = fault.duration or math.huge
    if world.now >= fault.began_at + duration - math.min(LEAD, duration / 4) then
      is_ending = true
    elseif kinds.by_name[fault.kind].cuts then
      return false
    end
  end
  for _, entry in ipairs(is_ending and world.schedule or {}) do
    if entry.at > world.now then
      return false
    end
  end
  return is_ending
end

---@return boolean  whether the clients must not write now
function methods:is_paused()
  if not self.plan.model.checker.lacks then
    return false
  end
  notice_restarts(self)
  if not self.unsettled[1] then
    self.world.traffic.is_recovering = false
  end
  if is_last_fault_ending(self.world) then
    self.paused_at = self.paused_at or self.world.now
  else
    self.paused_at = nil
  end
  return self.paused_at ~= nil
end

-- ---------------------------------------------------------------- turns

local function key_to_write(self)
  local key, model = self.keys[#self.keys], self.plan.model
  local is_old = self.world.now >= key.began + (model.key_seconds or KEY_SECONDS)
  if not model.is_keyless and key.turns >= (is_old and MIN_WRITES or MAX_WRITES) then
    key = add_key(self)
  end
  key.turns = key.turns + 1
  return key.name
end

-- Without keys, a read returns all writes so far. In a long run, reads become rarer as they grow, so that its cost
-- stays linear. The start of a pause needs them all.
local function omits_read(self)
  local now = self.world.now
  local age = now - self.keys[1].began
  if not self.plan.model.is_keyless or age < ALL_READS then
    return false
  elseif self.paused_at and self.rng:chance(LEAD / (LEAD + now - self.paused_at)) then
    return false
  end
  return not self.rng:chance(FEWER_READS / age)
end

---@param is_write boolean  what the client has drawn
---@return string? key  nil: the turn is saved for `begin_sweep`, or left out
---@return boolean? is_write
function methods:next(is_write)
  local model, is_paused = self.plan.model, self:is_paused()
  if is_write and not is_paused then
    return key_to_write(self), true
  elseif model.checker.lacks and (is_paused or model.is_keyless or self.rng:chance(SWEEP_SHARE)) then
    if omits_read(self) then
      table.insert(self.omitted, self.world.now)
    else
      self.saved = self.saved + 1
    end
    return nil
  end
  return self.keys[#self.keys].name, false
end

---Lets the model make the calls that stand for a write or a read.
---@param record fun(name: string, key: any, value: any): any, table  makes a call; returns its error and its operation
---@param address string
---@param name string  of the key
---@param is_write boolean
---@param sweep? lunode.sim.workload.sweep  to which the read belongs
---@return any err
function methods:take(record, address, name, is_write, sweep)
  local model, key = self.plan.model, self.by_name[name]
  local turn, err = { key = name, member = address, state = key.state, rng = self.rng }, nil
  function turn.unique()
    return "v" .. self.plan.next_serial()
  end
  function turn.call(method, own_key, value)
    local op
    err, op = record(method, own_key, value)
    if is_write then
      table.insert(key.writes, op)
    end
    return not err and op or nil
  end
  if is_write then
    model.update(turn)
    if model.checker.lacks and not collections.index_of(self.unsettled, key) then
      table.insert(self.unsettled, key)
    end
  elseif sweep then
    local view = (model.view or model.query)(turn)
    if not err then
      table.insert(sweep.views, view)
      table.insert(sweep.reads, view[#view])
      self.saved = self.saved - (#view - 1) -- begin_sweep has paid for one call
    elseif self.plan.must_answer(address) then
      sweep.is_partial = true
    end
  else
    model.query(turn)
  end
  return err
end

-- ---------------------------------------------------------------- sweeps

---@param name string  of a key
---@return lunode.sim.workload.sweep
function methods:add_sweep(name)
  local sweep = { key = name, views = {}, reads = {} }
  table.insert(self.by_name[name].sweeps, sweep)
  return sweep
end

-- Recent keys show the usual delay, and one that is about as old as the longest delay shows whether that grows.
local function key_to_sweep(self)
  if self.rng:chance(0.5) then
    for _, key in ipairs(self.unsettled) do
      local last = key.writes[#key.writes]
      if last and last.called_at >= self.world.now - REACH * self.longest then
        return key
      end
    end
  end
  local age = math.floor(self.rng:spread(1, #self.unsettled + 1))
  return self.unsettled[#self.unsettled + 1 - age] or self.keys[#self.keys]
end

---@return lunode.sim.workload.sweep?  nil until enough turns are saved
function methods:begin_sweep()
  local members = #self.plan.addresses
  if self.saved < members then
    return nil
  end
  self.saved = self.saved - members
  return self:add_sweep(key_to_sweep(self).name)
end

---@param sweep lunode.sim.workload.sweep
function methods:end_sweep(sweep)
  local key = self.by_name[sweep.key]
  local position = collections.index_of(self.unsettled, key)
  if not position or sweep.is_partial or not sweep.reads[1] then
    return
  end
  local lacks = self.plan.model.checker.lacks(key.writes, sweep.reads)
  for _, read in ipairs(sweep.reads) do
    for _, write in ipairs(key.writes) do
      if write.status == "ok" and lacks(read, write) then
        self.longest = math.max(self.longest, read.called_at - write.called_at)
        return
      end
    end
  end
  table.remove(self.unsettled, position)
end

return M
