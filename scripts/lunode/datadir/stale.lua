-- Refuses a backup or an export that may lack acknowledged writes. A scheduled backup has only its exit code to tell
-- that it stores the same old data every night. Functions raise errors.

local configs = require "lunode.raft.core.config"
local core = require "lunode.raft.core"
local directory = require "lunode.datadir.directory"
local log = require "lunode.log"
local parts = require "lunode.datadir.parts"

local M = {}

---@param reason string  why the member may not be current
function M.refuse(reason)
  error(reason .. ", so the copy could lack acknowledged writes; use a running member that reaches a majority, or give "
    .. "--stale to copy this member's data as they are", 0)
end

---@param source lunode.datadir.directory  of a member
---@return lunode.raft.config? config  the newest one; nil if the log is damaged
local function last_config(source)
  local text = assert(source.member).meta.config
  local report = log.check(source.dir .. "/log", function(record)
    if record.kind == "entry" and record.type == core.CONFIG then
      text = record.payload
    end
  end)
  if report and report.ok then
    return configs.decode(text)
  end
end

---Accepts a standalone node, a backup, and the only voter of a cluster, because no write can have passed them by.
---@param dir string  that no process has open
function M.refuse_stopped_member(dir)
  local store, raft = parts.source(dir)
  local source <close> = directory.open(raft or store)
  if not source.member then
    return
  end
  local config = last_config(source)
  if not config then
    M.refuse(("the log in %s is damaged"):format(dir))
  elseif #config.voters ~= 1 or config.voters[1] ~= source.member.id then
    M.refuse(("%s belongs to a member that is not running"):format(dir))
  end
end

return M
