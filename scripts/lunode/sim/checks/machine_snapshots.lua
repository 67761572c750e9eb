-- The checks of machines.lua for a machine with `snapshot` and `restore`, whose state shows only in its snapshots.
--
-- Two snapshots of equal states may differ, for example in a header with the member's id. So when they differ, the
-- member restores each and takes a new snapshot. If those differ too, the states do. Otherwise `restore` ignores the
-- difference: it is a header if members had it from the beginning, and else a part of the state that `restore` loses.

local difference = require "lunode.sim.report.difference"
local errors = require "lunode.sim.lua.errors"

local M = {}

local BYTES = 4 << 10 -- of snapshot for each entry, on average: a larger state is read less often
local MIN_PIECE = 8 -- bytes; the driver's pieces are no shorter

-- With a fixed clock and the sorted order of `pairs`, most snapshots of equal states have equal bytes.
local function call_fixed(self, fn, ...)
  local node = self.node
  local order, wall = node.pairs_seed, node.wall
  node.pairs_seed, node.wall = nil, { at = 0, value = self.clock / 1000, rate = 0 }
  local ok, result = errors.pcall(fn, ...)
  node.pairs_seed, node.wall = order, wall
  if not ok then
    error(result, 0)
  end
  return result
end

-- Takes a snapshot and reads its first piece, as the driver does at once. Returns a function that reads the rest.
local function begin_read(self)
  local parts = call_fixed(self, self.machine.snapshot)
  self.is_lazy = type(parts) == "function"
  assert(self.is_lazy or type(parts) == "string", "it returns neither a string nor a function")
  if not self.is_lazy then
    return function() return parts end
  end
  local list, part = {}, call_fixed(self, parts)
  return function()
    while part do
      list[#list + 1], part = part, call_fixed(self, parts)
    end
    return table.concat(list)
  end
end

local function read(self)
  return begin_read(self)()
end

local function restore(self, text, size)
  local at = 1 - size
  self.step = "restore"
  self.machine.restore(function()
    at = at + size
    return at <= #text and text:sub(at, at + size - 1) or nil
  end)
  self.step = "snapshot"
end

local function differences(self, a, b)
  local list = {}
  for _, found in ipairs(difference.of_bytes(a, b, self.machine.decode_table)) do
    list[#list + 1] = not self.traits.ignored[found.path] and found or nil
  end
  return list
end

-- Returns a difference between the states of two snapshots. REQUIRES: `own` is the current state.
local function compare(self, own, other, may_be_header)
  local traits, found = self.traits, differences(self, own, other)
  if not found[1] or self.machine.decode_table then
    return found[1]
  end
  call_fixed(self, restore, self, other, #other)
  local theirs = read(self)
  call_fixed(self, restore, self, own, #own)
  local ours = read(self)
  for _, one in ipairs(differences(self, ours, read(self))) do -- such as a count of the snapshots
    traits.ignored[one.path] = true
  end
  local confirmed = differences(self, ours, theirs)[1]
  if confirmed or difference.is_permutation(own, other) then
    return confirmed
  end
  for _, one in ipairs(may_be_header and found or {}) do
    traits.has_header, traits.ignored[one.path] = one.path == "", one.path ~= "" or traits.ignored[one.path]
  end
  return not traits.has_header and differences(self, own, other)[1] or nil
end

local function subject(self)
  return self.machine.decode_table and "the state" or "the snapshot"
end

---@param self lunode.sim.machine_check
---@param entry lunode.raft.applied_entry
function M.before(self, entry)
  if not self.text and entry["is_absent"] and self.machine.decode_table then
    read(self) -- the last entries of a large table may have added something that a snapshot cannot hold
  end
  local text = self.text and read(self)
  local found = text and compare(self, text, self.text, true)
  if found then
    self:fail_outside(entry, found, subject(self))
  elseif text and self.is_lazy and entry.index % 2 == 0 and not entry["is_absent"] then
    self.text, self.finish_read = text, begin_read(self)
  end
end

---@param self lunode.sim.machine_check
---@param first lunode.sim.applied  what another member had after the entry
---@return boolean
function M.can_copy(self, first)
  return first.text ~= nil and self.traits.is_compared == true and not self.finish_read
end

---@param self lunode.sim.machine_check
---@param first lunode.sim.applied
function M.copy(self, _, first)
  self.text = nil
  restore(self, first.text, math.max(MIN_PIECE, #first.text // 3))
end

---@param self lunode.sim.machine_check
---@param entry lunode.raft.applied_entry
function M.check_iterator(self, entry)
  local finish = self.finish_read
  self.finish_read = nil
  local found = finish and differences(self, finish(), self.text)[1]
  if found then
    self:fail("a snapshot that began before entry %d shows that entry: %s; let `snapshot` copy the state", entry.index,
      difference.describe(found, "the snapshot", "now", "before"))
  end
end

---@param self lunode.sim.machine_check
---@param entry lunode.raft.applied_entry
---@param own lunode.sim.applied
---@param first lunode.sim.applied
function M.after(self, entry, own, first)
  self.clock = entry.clock
  self.text = entry.index % self.stride == 0 and read(self) or nil
  if not self.text then
    return
  end
  self.stride, own.text = 1 << math.ceil(math.log(#self.text // BYTES + 1, 2)), self.text
  if first.text and first ~= own then
    local has_restored = self.traits.is_compared and (own.restored or first.restored)
    local found = compare(self, own.text, first.text, not has_restored)
    self.traits.is_compared = self.traits.is_compared or own.name ~= first.name
    if found then
      self:fail_diverged(entry, found, subject(self), own, first)
    end
  end
end

return M
