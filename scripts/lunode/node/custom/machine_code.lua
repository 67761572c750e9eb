-- Records which code has applied which entries of `self:replicate`, and reports entries that two scripts have applied,
-- until the members have found their states equal. It also tells them of a version that a reload has changed.
-- See docs/internals/deploys.md.

local facts = require "lunode.raft.links.facts"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local machine_hash = require "lunode.node.custom.machine_hash"
local msgpack = require "lunode.msgpack"

local M = {}

local NOTE, WORD, COMPARE = "code", "lunode.code", "lunode.compare"
local QUIET, AGAIN = 10, 300 -- seconds before the states are compared, and after an attempt that has failed

---The entries that one script has applied on one member.
---@class lunode.node.custom.span
---@field id string
---@field version integer
---@field first integer?  nil: none
---@field last integer?
---@field is_named boolean?  it is a release, and has applied only entries at whose index the log names it
---@field verified integer?  all members had the same state after this entry

---One member's part of a comparison of the states.
---@class lunode.node.custom.probe
---@field index integer
---@field has_started boolean?
---@field is_mixed boolean
---@field sum integer?
---@field digest integer?

---@class lunode.node.custom.machine_code
---@field private driver lunode.raft.driver
---@field private facts lunode.raft.facts
---@field private current lunode.node.custom.span
---@field private previous lunode.node.custom.span?  the last one before it that has entries
---@field private unconfirmed lunode.node.custom.span?  code on trial with a higher version, which is not announced yet
---@field private probe lunode.node.custom.probe?
---@field private compares_at number?  on the leader
---@field private last_before integer?  the entry before the one that `will_apply` has announced
---@field private is_mixed boolean
---@field private is_unequal boolean?  the last comparison has found different states
---@field private logged string?
---@field private skipped integer?  see halt.lua
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.machine_code" }

---@param version integer  of a script's machine
---@param needed integer
---@return string? refusal
function M.version_error(version, needed)
  if version < needed then
    return ("the cluster uses version %d of the state machine, but this script has version %d; a version cannot be "
      .. "lowered, so run the newer script"):format(needed, version)
  end
end

---@param driver lunode.raft.driver
---@return boolean  whether any code has started on its directory; a restored one has no such record
function M.has_run(driver)
  return driver:note(NOTE) ~= nil
end

---REQUIRES: the driver has applied no entry yet, and `switch` is called before it does.
---@param driver lunode.raft.driver
---@param id string  of the code that starts
---@return lunode.node.custom.machine_code
function M.new(driver, id)
  local note = driver:note(NOTE)
  local kept = note and msgpack.decode(note) or { current = { id = id }, has_stopped = true }
  local span = kept.current
  if not kept.has_stopped and span.id == id then
    span.last = driver.applied
  elseif not kept.has_stopped then -- before the crash, it may have applied the whole log
    span.first, span.last = span.first or driver.applied + 1, driver:log():last()
  end
  local self = setmetatable({
    driver = driver, current = span, previous = kept.previous, is_mixed = false, probe = nil, compares_at = nil,
    logged = nil, unconfirmed = nil,
  }, metatable)
  self.facts = facts.listen(driver, WORD, function() return self:fact_of(driver.id) end, function(from, told)
    driver:set_format(from, told.current.version)
  end)
  driver:listen({ was_told = function(_, _, what) self:ask_for_hash(what[2]) end }, COMPARE)
  return self
end

---@param id string
---@return table?  what a member has last told of itself
function methods:fact_of(id)
  return id == self.driver.id and {
    current = self.current, previous = self.previous, probe = self.probe, is_mixed = self.is_mixed,
    skipped = self.skipped,
  } or self.facts.told[id]
end

---Tells the other members which releases this one has given up.
---@param generation integer
function methods:set_skipped(generation)
  if generation >= 0 then
    self.skipped = generation
    self.facts:tell_all()
  end
end

---@param index integer  of the entry after which the leader wants the states compared
function methods:ask_for_hash(index)
  local driver = self.driver
  self.probe = driver.applied <= index and (self.current.last or 0) <= index
    and { index = index, is_mixed = self.is_mixed } or nil
  self.facts:tell_all()
end

-- REQUIRES: the machine has applied the entries up to `index`, and none after it.
local function hash_if_due(self, index)
  local probe = self.probe
  if probe and not probe.has_started and probe.index <= index then
    local function is_wanted()
      return self.probe == probe and not self.driver.closed
    end
    probe.has_started = true
    self.facts:tell_all()
    machine_hash.start(self.driver, is_wanted, function(sum, digest)
      if is_wanted() then
        probe.sum, probe.digest = sum, digest
        self.probe = sum and probe
        self.facts:tell_all()
      end
    end)
  end
end

---Stores the spans.
---@param has_stopped? boolean  no further entry will be applied
function methods:keep(has_stopped)
  local kept = { current = self.current, previous = self.previous, has_stopped = has_stopped }
  self.driver:keep_note(NOTE, msgpack.encode(kept))
end

---This code applies the entries from now on.
---@param id string
---@param version integer
---@param is_trial boolean?  the code may yet be refused
---@param is_release boolean
function methods:switch(id, version, is_trial, is_release)
  self.unconfirmed = nil
  if is_trial and version > self.current.version then -- one entry of that version would prevent the undo
    self.unconfirmed = { id = id, version = version, is_named = is_release }
    return
  end
  if id ~= self.current.id then
    self.previous, self.current = self.current.first and self.current or self.previous, { id = id, version = version }
  end
  if not self.current.first then
    self.current.is_named = is_release
  end
  self.current.version, self.probe = version, nil
  self.driver:set_format(self.driver.id, version)
  self:keep()
  self.facts:tell_all()
end

---The code is committed, so the log may use its version.
function methods:confirm()
  local code = self.unconfirmed
  if code then
    self:switch(code.id, code.version, false, code.is_named)
  end
end

---@param index integer
function methods:will_apply(index)
  local span = self.current
  hash_if_due(self, index - 1)
  if span.last ~= index then -- `apply` may ask for an entry again
    self.last_before, span.last = span.last, index
  end
  if not span.first or index < span.first then
    span.first = index
    self:keep()
  end
end

---The code is about to apply an entry for which the log does not name it.
function methods:note_unnamed()
  if self.current.is_named then
    self.current.is_named = false
    self:keep()
    self.facts:tell_all()
  end
end

---`apply` has raised an error, and the entry is undone.
---@param index integer  of that entry
function methods:stop_before(index)
  local span, earlier = self.current, self.previous
  span.last = math.min(self.last_before or 0, index - 1)
  if span.first == index then
    span.first = nil
  end
  if earlier and earlier.id == span.id then -- after a crash it has the whole log, but that code cannot pass this entry
    earlier.last = math.min(earlier.last, index - 1)
  end
  self:keep(true)
end

---Another member's snapshot has replaced the state, so nothing remains of the entries that were applied here.
function methods:forget()
  self.previous, self.current.first, self.probe = nil, nil, nil
  self:keep()
  self.facts:tell_all()
end

-- Scripts with different versions agree on an entry, because `apply` follows the entry's version. The log names only
-- one release for an entry, even if a span had to be assumed after a crash.
local function overlap(own, other)
  if own.first and other and other.id ~= own.id and other.version == own.version
    and not (own.is_named and other.is_named) then
    local first = math.max(own.first, other.first, (own.verified or 0) + 1)
    return first <= math.min(own.last, other.last) and first or nil
  end
end

---@return lunode.code_report
function methods:report()
  local driver, own = self.driver, self.current
  local running = self.unconfirmed or own
  local report = { running = ("version %d (%s)"):format(running.version, running.id) }
  for _, id in ipairs(driver:config().ids) do
    local told = self:fact_of(id)
    local first = told and overlap(own, told.previous)
    if told and first then
      report.deploy, report.reason = "mixed", ("%s may have applied entries %d to %d with other code (%s) of the same "
        .. "version; if `apply` has changed, the members' states may differ: compare them, and use `lunode cluster "
        .. "rebuild`"):format(id, first, told.previous.last, told.previous.id)
      report.is_unequal = self.is_unequal
      break
    elseif told and told.current.id ~= own.id then
      report.deploy, report.reason = "pending", ("%s runs a different script (%s)"):format(id, told.current.id)
    end
  end
  return report
end

local function have_equal_states(probe, other)
  return probe.sum == other.sum or probe.digest ~= nil and probe.digest == other.digest
end

-- Equal states prove nothing if every member may have applied the entries again, so one that is not mixed must agree.
local function compare(self)
  local driver, own = self.driver, self.probe
  local is_needed, is_possible, has_result, is_hashing, are_equal, has_witness = false, true, true, false, true, false
  for _, id in ipairs(driver:config().ids) do
    local told = self:fact_of(id) or { current = {} }
    local probe = told.probe or {}
    is_needed, has_witness = is_needed or told.is_mixed, has_witness or not probe.is_mixed
    is_possible = is_possible and told.current.id == self.current.id and (id == driver.id or driver:is_connected(id))
    is_hashing = is_hashing or probe.has_started and not probe.sum
    has_result = has_result and own ~= nil and probe.index == own.index and probe.sum ~= nil
    are_equal = are_equal and has_result and have_equal_states(probe, own)
  end
  self.is_unequal = has_result and not are_equal
  if self.is_mixed and own and are_equal and has_witness and self.current.verified ~= own.index then
    logger.info("replicate: all members have the same state after entry %d", own.index)
    self.current.verified = own.index
    self:keep()
  end
  ---@type number?
  self.compares_at = is_needed and is_possible and not has_result and driver:is_leader()
    and (self.compares_at or loop.now() + QUIET) or nil
  if self.compares_at and loop.now() >= self.compares_at and not is_hashing then
    local index = driver:log():last() -- later entries reach the members after this message
    self.compares_at = loop.now() + AGAIN
    for _, id in ipairs(driver:others()) do
      driver:tell(id, { COMPARE, index })
    end
    self:ask_for_hash(index)
  end
end

---To be called several times a second.
function methods:tick()
  self.facts:tick()
  hash_if_due(self, self.driver.applied)
  compare(self)
  local report = self:report()
  local reason = report.reason
  if self.is_mixed ~= (report.deploy == "mixed") then
    self.is_mixed = not self.is_mixed
    self.facts:tell_all()
  end
  if reason and reason ~= self.logged then
    logger.warn("replicate: %s", reason)
  end
  self.logged = reason
end

return M
