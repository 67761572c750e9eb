-- Checks the contract of a script's state machine. Members that apply the same entry must have the same state, also
-- after a restart or a restore, and the state must not change between entries. Each member has its own order of `pairs`
-- in `apply`. machine_snapshots.lua and machine_stores.lua read and compare the two kinds of state.

local difference = require "lunode.sim.report.difference"
local errors = require "lunode.sim.lua.errors"
local hash = require "lunode.hash"
local msgpack = require "lunode.msgpack"
local snapshots = require "lunode.sim.checks.machine_snapshots"
local stores = require "lunode.sim.checks.machine_stores"
local warnings = require "lunode.sim.warnings"

local M = {}

local HIDDEN_STATE = warnings.declare {
  scope = "one seed", severity = "defect", text = "apply may depend on data outside its state: at entry %d, %s",
}
local SNAPSHOT_FAILS = warnings.declare {
  scope = "one seed", severity = "defect", text = "snapshot fails at entry %d: %s",
}

local CHOSEN = 0.2 -- the share of a follower's entries that `explore` disturbs in each way
local MAX_COPIES = 20 -- in one life, because `restore` and `attach` may read a large state
local JUMP = 3600 -- seconds; as much as the fault "clock_jump"

---What a member had after an entry.
---@class lunode.sim.applied
---@field name string
---@field traits lunode.sim.machine_traits
---@field restored integer?  the entry after which it last got its state from a snapshot or a store
---@field text string?  its snapshot
---@field result string?  encoded
---@field second integer  of its wall clock
---@field mirror lunode.sim.mirror?
---@field update lunode.sim.mirror_update?
---@field sum integer?
---@field has_changes boolean?  `update` has the rows that the entry changed

---What the members have shown of one script of one cluster.
---@class lunode.sim.machine_traits
---@field ignored table<string, true>  the paths in its snapshots that are not state
---@field has_header boolean?  its snapshots have no fields, and differ between members
---@field is_compared boolean?  two members' snapshots were
---@field local_results table<string, true>?  the paths in its results that depend on the member

---@class lunode.sim.machine_check
---@field node lunode.sim.node
---@field replicas lunode.sim.replicas
---@field machine lunode.raft.machine  of the code that runs
---@field traits lunode.sim.machine_traits
---@field restored integer?
---@field text string?  the snapshot after the last entry
---@field clock integer  that snapshots see
---@field stride integer  entries between two snapshots
---@field is_lazy boolean?  `snapshot` returns an iterator
---@field finish_read (fun(): string)?  of a snapshot that began before the current entry
---@field step string  the machine's function that a check calls
---@field apply fun(entry: lunode.raft.applied_entry): any  for the applier, in place of the machine's
---@field applier any  its lunode.raft.applier
---@field package loop table  of the node's life that has this machine
---@field package applied integer
---@field package copies integer
---@field package is_broken boolean?  its snapshot fails
---@field store lunode.store_handle?
---@field mirror lunode.sim.mirror?  of that store
---@field digest integer?  of the store after the last entry
---@field package pending function?  finishes the checks of an entry once the store has advanced
---@field second number  of the wall clock as the last `apply` saw it, which may include a jump
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.machine_check" }

function methods:fail(...)
  self.replicas:fail(self.node, string.format(...))
end

---@param entry lunode.raft.applied_entry
---@param found lunode.sim.difference
---@param subject string
function methods:fail_outside(entry, found, subject)
  self:fail("the state has changed outside apply, %s: %s",
    entry["is_absent"] and "after entry " .. entry.index - 1 or "before entry " .. entry.index,
    difference.describe(found, subject, "now", "after the previous entry"))
end

local function describe(found, subject, own, first)
  local text = difference.describe(found, subject, "on " .. own.name, "on " .. first.name)
  local member = own.restored and own or first
  if member.restored then
    return ("%s; %s has restored its state after entry %d"):format(text, member.name, member.restored)
  end
  return text
end

---@param entry lunode.raft.applied_entry
---@param found lunode.sim.difference
---@param subject string
---@param own lunode.sim.applied
---@param first lunode.sim.applied
function methods:fail_diverged(entry, found, subject, own, first)
  self.replicas:fail_diverged(self.node, (" %s entry %d: %s"):format(self.stride > 1 and "at or before" or "at",
    entry.index, describe(found, subject, own, first)))
end

-- ---------------------------------------------------------------- results

-- Only the proposer gets a result, so a result may depend on the member and its clock. One that begins to differ after
-- a restore points to state that the snapshot or the store lacks.
local function compare_results(self, entry, own, first)
  if not (own.result and first.result) or own.name == first.name or own.traits ~= first.traits
    or own.second ~= first.second then
    return
  end
  local traits, list = self.traits, self.node.world.warnings
  local is_local = not (traits.local_results and (own.restored or first.restored))
  traits.local_results = traits.local_results or {}
  if own.result == first.result or difference.is_permutation(own.result, first.result) then
    return
  end
  for _, found in ipairs(difference.of_values((msgpack.decode(own.result)), (msgpack.decode(first.result)))) do
    local subject = "result" .. found.path
    if is_local then
      traits.local_results[found.path] = true
      list:remove(HIDDEN_STATE, subject)
    elseif not traits.local_results[found.path] then
      if not list:has(HIDDEN_STATE, subject) then
        list:add(HIDDEN_STATE, subject, entry.index, describe(found, "its result", own, first))
      end
      return
    end
  end
end

-- ---------------------------------------------------------------- entries

-- Runs a check that may call the machine. A machine need not support two snapshots at a time.
local function run(self, check, entry, ...)
  if self.applier.store then
    check(self, entry, ...)
    return true
  elseif self.is_broken or not self.applier.state:can_collect() then
    self.text = nil
    return false
  end
  local ok, err = errors.pcall(check, self, entry, ...)
  if not ok and self.step == "restore" then
    self:fail("restore fails on a snapshot at entry %d: %s", entry.index, err)
  elseif not ok then
    self.node.world.warnings:add(SNAPSHOT_FAILS, "snapshot", entry.index, err)
  end
  self.is_broken = not ok
  return ok
end

local function note_gap(self, index)
  if index ~= self.applied + 1 then
    self.text, self.pending, self.restored, self.applied = nil, nil, index - 1, index - 1
  end
end

local function follow_code(self, entry)
  local options, machine, code = self.applier.options, self.applier.machine, nil
  if options.node then
    machine, code = options.node.running()
  end
  note_gap(self, entry.index)
  if machine ~= self.machine then
    self.text, self.restored = nil, self.machine and entry.index - 1 or self.restored
    local all, snapshot = self.replicas.traits, select(2, pcall(string.dump, machine.snapshot, true))
    local key = hash.of(0, options.cluster, code or snapshot, options.format)
    all[key] = all[key] or { ignored = {} }
    self.machine, self.traits, self.is_broken = machine, all[key], false
  end
end

-- Whether a follower is disturbed at this entry. A leader's `apply` often has effects that a spec waits for.
local function is_chosen(self, entry, purpose)
  local world, applier = self.node.world, self.applier
  if world.now >= world.plans.calm_at or applier.applies_on then
    return false
  elseif applier.requests.placed[entry.index] or applier.control.core.role == "leader" then
    return false
  end
  return world:stream(purpose .. " " .. self.node.name):chance(CHOSEN)
end

-- A follower sometimes gets another member's state in place of applying an entry, as it would after a lag.
local function try_copy(self, checks, entry, first)
  if not (self.node.world.conditions.buggify and first and self.copies < MAX_COPIES and checks.can_copy(self, first)
    and is_chosen(self, entry, "copies") and run(self, checks.copy, entry, first)) then
    return false
  end
  self.node:note("print", ("restores the state of %s in place of entry %d"):format(first.name, entry.index))
  self.restored, self.copies = entry.index, self.copies + 1
  return true
end

-- The members' clocks mostly agree to the second, which would hide that `apply` reads one.
local function call_apply(self, entry)
  local node = self.node
  local wall, order = node.wall, node.pairs_seed
  local _ <close> = setmetatable({}, { __close = function()
    node.wall, node.pairs_seed, node.applying = wall, order, nil
  end })
  node.applying = coroutine.running()
  node.pairs_seed = order or hash.of(node.world.seed, node.name)
  if node.may_jump and is_chosen(self, entry, "jumps") then
    node:set_clock(entry.seed % 2 == 0 and JUMP or -JUMP)
  end
  self.second = node:wall_clock(node.world.now) // 1
  return (self.applier.machine.apply(entry))
end

local function apply(self, entry)
  local node, applier = self.node, self.applier
  follow_code(self, entry)
  local checks = applier.store and stores or snapshots
  -- Other code may have another format of snapshots, unless lunode writes them.
  local key = self.traits ---@type any
  if applier.store then
    key = "rows"
  elseif self.machine.decode_table then
    key = "table"
  end
  local record = self.replicas:record(hash.of(entry.index, entry.term, entry.seed, entry.clock))
  if not applier.applies_on then
    run(self, checks.before, entry)
  end
  local is_copied, result = try_copy(self, checks, entry, record[key]), nil
  if not is_copied then
    result = call_apply(self, entry)
  end
  if self.finish_read then
    run(self, snapshots.check_iterator, entry)
  end
  if result == applier.LATER or applier.control.closed or is_copied and not applier.store then
    return result
  end
  local is_encoded, bytes = pcall(msgpack.encode, result)
  local own = { name = node.name, traits = self.traits, restored = self.restored, second = self.second }
  if is_encoded and not is_copied and entry.context == nil then
    own.result = bytes
  end
  local function finish()
    local first = record[key] or own
    run(self, checks.after, entry, own, first)
    compare_results(self, entry, own, first)
    local has_state = first.text or first.sum
    record[key] = has_state and first or own
  end
  self.pending = applier.store and finish or finish() -- the driver may begin a snapshot before `was_applied`
  return result
end

---The applier has finished an entry of any type.
---@param index integer
function methods:was_applied(index)
  note_gap(self, index)
  local pending = self.pending
  self.applied, self.pending = index, nil
  if pending then
    pending()
  end
end

---Looks for a change outside `apply` since the last entry, which no further entry will reveal.
function methods:check_last()
  local applier, entry = self.applier, { index = self.applied + 1, is_absent = true }
  if self.machine and not (self.loop.dead or applier.control.closed or applier.applies_on or applier.health.is_halted
    or applier.snapshots.is_rebuilding) and applier.applied == self.applied then
    follow_code(self, entry)
    run(self, (applier.store and stores or snapshots).before, entry)
  end
end

---@param node lunode.sim.node
---@param applier any  a lunode.raft.applier, which calls `apply` and `was_applied` of the result
---@param replicas lunode.sim.replicas
---@return lunode.sim.machine_check
function M.new(node, applier, replicas)
  local self = {
    node = node, applier = applier, replicas = replicas, applied = 0, clock = 0, stride = 1, copies = 0,
    loop = node.loop,
  }
  function self.apply(entry)
    return apply(self, entry)
  end
  return setmetatable(self, metatable)
end

return M
