-- The entries that a stopped member's log has after its stored state. The member does not know which of them are
-- committed, but any of them may have been acknowledged, so a backup takes them all. Changes nothing.

local configs = require "lunode.raft.core.config"
local core = require "lunode.raft.core"
local log = require "lunode.log"

local M = {}

local HEAD_BYTES = core.HEAD:packsize()

---@class lunode.datadir.member_log
---@field index integer  of the last entry in the state
---@field time integer  of that entry
---@field version integer  of that entry
---@field entries lunode.log_finding[]  the later ones
---@field release lunode.raft.release?  that the log names for all of their commands, if there is one
---@field has_two_releases boolean?  their commands belong to different code
local methods = {}
local metatable = { __index = methods, __name = "lunode.datadir.member_log" }

local function release_in(config)
  return (configs.decode(config) or {}).release or false
end

local function release_of_commands(meta, found, applied, last)
  local current, owner = release_in(meta.config), nil
  for index = meta.index + 1, last do
    local entry = found[index]
    if entry.type == core.CONFIG then
      current = release_in(entry.payload)
    elseif entry.type == core.COMMAND and index > applied then
      if owner ~= nil and (owner and owner.name) ~= (current and current.name) then
        return nil, true
      end
      owner = current
    end
  end
  if owner == nil then
    owner = current
  end
  return owner or nil
end

---@param dir string  of the member
---@param meta lunode.raft.snapshot_meta  its row "snapshot"
---@param applied integer  the last entry in its state
---@param limit? integer  the last entry to include
---@return lunode.datadir.member_log?
---@return string? err
function M.read(dir, meta, applied, limit)
  local found = {}
  local report, err = log.check(dir .. "/log", function(record)
    if record.kind == "entry" and record.index > meta.index then -- a later record replaces a truncated one
      local is_needed = record.index > applied or record.type == core.CONFIG
      record.payload = is_needed and record.payload or record.payload:sub(1, HEAD_BYTES)
      found[record.index] = record
    end
  end)
  if not (report and report.ok and report.first <= meta.index + 1 and applied >= meta.index) then
    return nil, err or ("%s is damaged"):format(dir)
  end
  local self = setmetatable({ index = applied, time = meta.time, version = meta.version or 1, entries = {} }, metatable)
  for index = meta.index + 1, math.max(applied, math.min(report.last, limit or report.last)) do
    local entry = found[index]
    if not entry then
      return nil, ("the log in %s lacks entry %d"):format(dir, index)
    elseif index > applied then
      self.entries[index - applied] = entry
    elseif entry.type == core.COMMAND then
      local clock, _, format = core.HEAD:unpack(entry.payload)
      self.time, self.version = math.max(self.time, clock), math.max(self.version, format)
    end
  end
  self.release, self.has_two_releases = release_of_commands(meta, found, applied, self:commit_index())
  return self
end

---The entries that a backup has with a state machine.
---@param place { index: integer, time: integer, version: integer, entries: string[] }  see machine_backup.combine
---@return lunode.datadir.member_log
function M.of(place)
  local self = { index = place.index, time = place.time, version = place.version, entries = {} }
  for n, payload in ipairs(place.entries) do
    self.entries[n] = { index = place.index + n, type = payload ~= "" and core.COMMAND or nil, payload = payload }
  end
  return setmetatable(self, metatable)
end

---Iterates over the commands from an index on, as the driver's method of this name does.
---@param from integer
---@return fun(): { index: integer, term: integer, bytes: string, at: integer }?
function methods:committed(from)
  local at = from - self.index - 1
  return function()
    repeat
      at = at + 1
    until not self.entries[at] or self.entries[at].type == core.COMMAND
    local entry = self.entries[at]
    return entry and { index = entry.index, term = entry.term, bytes = entry.payload, at = HEAD_BYTES + 1 }
  end
end

---@return integer
function methods:commit_index()
  return self.index + #self.entries
end

---The entries in the form that a standalone node replays, as in a continuous backup.
---@param translate fun(entry: table, time: integer): table, integer
---@return lunode.datadir.log_tail
function methods:tail(translate)
  local function copy(_, to)
    local bytes, time = 0, self.time
    for _, entry in ipairs(self.entries) do
      entry, time = translate(entry, time)
      assert(to:append(entry.type, entry.payload, 0))
      bytes = bytes + #entry.payload
    end
    return bytes
  end
  return { last = self:commit_index(), copy = copy }
end

return M
