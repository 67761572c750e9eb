-- The checks of machines.lua for a machine whose state is a store.

local difference = require "lunode.sim.report.difference"
local mirrors = require "lunode.sim.checks.mirror"
local sorted = require "lunode.sorted"

local M = {}

local function value_of(key, rows, undone)
  if undone[key] == nil then
    return rows[key]
  end
  return undone[key] or nil
end

-- Returns how the first of some rows differs. A row may hold a set in the order of `pairs`.
local function compare(key_sets, rows, others, undone)
  local differing = {}
  for _, set in ipairs(key_sets) do
    for key in next, set do
      differing[key] = rows[key] ~= value_of(key, others, undone) or nil
    end
  end
  for _, key in ipairs(sorted.keys(differing)) do
    local a, b = rows[key], value_of(key, others, undone)
    local found
    if not (a and b) then
      found = difference.of_values(a, b)[1]
    elseif not difference.is_permutation(a, b) then
      found = difference.of_bytes(a, b)[1]
    end
    if found then
      return found, "the row " .. difference.show(key)
    end
  end
end

---A tracker cannot be asked while there are writes that belong to no entry, but the digest shows them.
---@param self lunode.sim.machine_check
---@param entry lunode.raft.applied_entry
function M.before(self, entry)
  local store = self.applier.store
  self.mirror = self.store == store and self.mirror or nil
  local rows = self.mirror and store:digest() ~= self.digest and mirrors.try(store, mirrors.read, store)
  if rows then
    local found, subject = compare({ rows, self.mirror.rows }, rows, self.mirror.rows, {})
    return found and self:fail_outside(entry, found, subject)
  end
end

---@param self lunode.sim.machine_check
---@param first lunode.sim.applied  what another member had after the entry
---@return boolean
function M.can_copy(self, first)
  return self.mirror ~= nil and first.has_changes == true
end

---Writes the rows that the entry has changed on the other member. `after` then attaches the store again.
---@param self lunode.sim.machine_check
---@param first lunode.sim.applied
function M.copy(self, _, first)
  local store, undone = self.applier.store, mirrors.undone(first.update)
  for _, key in ipairs(sorted.keys(first.update.old)) do
    local value = value_of(key, first.mirror.rows, undone)
    if value then
      store:put(key, value)
    else
      store:delete(key)
    end
  end
end

---REQUIRES: the store has advanced to the entry.
---@param self lunode.sim.machine_check
---@param entry lunode.raft.applied_entry
---@param own lunode.sim.applied
---@param first lunode.sim.applied
function M.after(self, entry, own, first)
  local store, has_changes = self.applier.store, self.mirror ~= nil
  local mirror = mirrors.update(self.mirror, store)
  self.store, self.mirror, self.digest = store, mirror, store:digest()
  if mirror then
    own.mirror, own.update, own.sum, own.has_changes = mirror, mirror.last, mirror.sum, has_changes
  end
  if mirror and first.sum and first.sum ~= own.sum then
    local undone = mirrors.undone(first.update)
    local keys = { mirror.rows, first.mirror.rows, undone }
    if has_changes and first.has_changes then
      keys = { own.update.old, first.update.old }
    end
    local found, subject = compare(keys, mirror.rows, first.mirror.rows, undone)
    if found then
      self:fail_diverged(entry, found, subject, own, first)
    end
  end
  if self.restored == entry.index then
    self.applier.integrity:restart_digests() -- it has not made the same writes as the others
    self.machine.attach(store)
  end
end

return M
