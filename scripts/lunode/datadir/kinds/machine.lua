-- The state machine of `self:replicate` or of a bare driver: a lunode.datadir.kind. Only its script understands its
-- rows and commands.

local core = require "lunode.raft.core"
local files = require "lunode.command.files"
local machine_backup = require "lunode.raft.admin.machine_backup"
local member_log = require "lunode.datadir.member_log"
local scan = require "lunode.datadir.kinds.scan"
local show = require "lunode.datadir.show"

local M = {}

M.noun = "a state machine"
M.row = show.row

---@param entry lunode.log_finding
---@param describe? fun(command: string): string
---@return string
function M.entry(entry, describe)
  local head = core.HEAD:packsize()
  if #entry.payload < head then
    return show.entry(entry, nil, "it is too short for its header")
  end
  return show.entry(entry, (describe or show.quote)(entry.payload:sub(head + 1)))
end

local function count_row(self)
  self.report.keys = self.report.keys + 1
end

---@type lunode.datadir.check_rows
function M.check(rows, explain, yield)
  return scan.run({ store = rows, check_row = count_row }, explain, yield)
end

---The stored state of a stopped member, for a backup. Only the script can apply the entries after that state, so the
---backup carries them. Raises an error if a part is missing.
---@param source lunode.datadir.directory
---@param own table  a snapshot of the node's own store
---@return table snapshot  see machine_backup.combine
function M.snapshot(source, own)
  local rows, meta = source.root.store, assert(source.member, source.dir .. " has no member's identity").meta
  local objection = rows:get "outvoted" or rows:get "outdated"
  if objection then
    error("its data are not the cluster's: " .. objection, 0)
  elseif meta.data and not source.state then
    error(("%s/%s is missing"):format(source.dir, meta.data), 0)
  end
  local state -- a store that a machine is about to move into is not its state yet
  if meta.data or meta.name == "" then
    state = source.state and source.state.store
  end
  local log = assert(member_log.read(source.dir, meta, state and state:applied() or meta.index))
  if log.has_two_releases then -- a restore would give them all to one
    error("this member has stopped while it changed its code; start it once, or back up another member", 0)
  end
  local failed = math.tointeger((rows:get "note/failed entry" or ""):match "^%d+")
  if failed and failed > log.index then
    files.complain(("warning: `apply` has failed at entry %d on this member; if others have applied that entry, back "
      .. "up one of them, because a correction after the restore can change acknowledged writes"):format(failed))
  end
  local place = { index = log.index, time = log.time, version = log.version, release = log.release, entries = {} }
  for n, entry in ipairs(log.entries) do
    place.entries[n] = entry.type == core.COMMAND and entry.payload or ""
  end
  return machine_backup.combine(own, state and assert(state:snapshot()), source:pieces(), place)
end

return M
