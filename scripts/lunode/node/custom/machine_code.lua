-- Records which code has applied which entries of `self:replicate`, and reports entries that two scripts have applied.
-- It also tells the other members of a version that a reload has changed. See docs/internals/deploys.md.

local facts = require "lunode.raft.links.facts"
local logger = require "lunode.logger"
local msgpack = require "lunode.msgpack"

local M = {}

local NOTE, WORD = "code", "lunode.code"

---The entries that one script has applied on one member.
---@class lunode.node.custom.span
---@field id string
---@field version integer
---@field first integer?  nil: none
---@field last integer?

---@class lunode.node.custom.machine_code
---@field private driver lunode.raft.driver
---@field private facts lunode.raft.facts
---@field private current lunode.node.custom.span
---@field private previous lunode.node.custom.span?  the last one before it that has entries
---@field private logged string?
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.machine_code" }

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
  local self = setmetatable({ driver = driver, current = span, previous = kept.previous, logged = nil }, metatable)
  self.facts = facts.new(driver, WORD, function()
    return { current = self.current, previous = self.previous }
  end)
  driver:listen(self, WORD)
  return self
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
function methods:switch(id, version)
  if id ~= self.current.id then
    self.previous, self.current = self.current.first and self.current or self.previous, { id = id, version = version }
  end
  self.current.version = version
  self.driver:set_format(self.driver.id, version)
  self:keep()
  self.facts:tell_all()
end

---@param index integer
function methods:will_apply(index)
  local span = self.current
  span.last = index
  if not span.first or index < span.first then
    span.first = index
    self:keep()
  end
end

---Another member's snapshot has replaced the state, so nothing remains of the entries that were applied here.
function methods:forget()
  self.previous, self.current.first = nil, nil
  self:keep()
  self.facts:tell_all()
end

---@param from string
---@param what any[]
---@param answer fun(what: any)
function methods:was_told(from, what, answer)
  self.facts:was_told(from, what[2], answer)
  self.driver:set_format(from, what[2].current.version)
end

---@param from string
function methods:was_answered(from)
  self.facts:was_answered(from)
end

---@param id string
---@param up boolean
function methods:link_changed(id, up)
  self.facts:link_changed(id, up)
end

-- Scripts with different versions agree on an entry, because `apply` follows the entry's version.
local function overlap(own, other)
  if own.first and other and other.id ~= own.id and other.version == own.version then
    local first = math.max(own.first, other.first)
    return first <= math.min(own.last, other.last) and first or nil
  end
end

---@return lunode.code_report
function methods:report()
  local driver, own = self.driver, self.current
  local report = { running = ("version %d (%s)"):format(own.version, own.id) }
  for _, id in ipairs(driver:config().ids) do
    local told = id == driver.id and { current = own, previous = self.previous } or self.facts.told[id]
    local first = told and overlap(own, told.previous)
    if first then
      report.deploy, report.reason = "mixed", ("%s may have applied entries %d to %d with other code (%s) of the same "
        .. "version; if `apply` has changed, the members' states may differ: compare them, and use `lunode cluster "
        .. "rebuild`"):format(id, first, told.previous.last, told.previous.id)
      break
    elseif told and told.current.id ~= own.id then
      report.deploy, report.reason = "pending", ("%s runs a different script (%s)"):format(id, told.current.id)
    end
  end
  return report
end

---To be called several times a second.
function methods:tick()
  self.facts:tick()
  local reason = self:report().reason
  if reason and reason ~= self.logged then
    logger.warn("replicate: %s", reason)
  end
  self.logged = reason
end

return M
