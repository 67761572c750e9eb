-- A data directory that is a backup of a service, or of one of its members: the member that starts from it founds the
-- service anew, alone, and the others join. How: raft/admin/adopt. What it has in its log beside the rows is run first.

local adopt = require "lunode.raft.admin.adopt"
local followed = require "lunode.service.backup.followed"
local logger = require "lunode.logger"
local logs = require "lunode.log"
local lineage = require "lunode.service.state.lineage"
local machines = require "lunode.service.state.machine"
local metadata = require "lunode.raft.storage.metadata"
local store_repair = require "lunode.raft.store_repair" --[[@as lunode.raft.store_repair]]
local stores = require "lunode.store"

local M = {}

local SYSTEM = "\xFF" -- rows about the directory itself begin so

---@class lunode.service.restored
---@field dir string
---@field cluster string  the service's name
---@field id string
---@field founders? table<string, string>
---@field groups? table  it is one of many

local function take_over(rows, options)
  local log
  local ok, err, code = store_repair.give_to_node(options.dir)
  if ok then
    log, err, code = logs.open(options.dir .. "/log")
  end
  if not log then
    return nil, err, code
  end
  if log:last() > rows:applied() then
    ok, err, code = followed.replay(rows, log)
  end
  if not err then
    logger.info("bootstrapping %s from the backup in %s", options.cluster, options.dir)
    local restored = options.groups and require "lunode.groups.restored"
    local marks = restored and restored.marks(rows)
    local more = { lineage.new_era() }
    table.move(marks or {}, 1, marks and #marks or 0, 3, more)
    ok, err, code = adopt.run {
      rows = rows, log = log, dir = options.dir, index = math.max(rows:applied(), 1), cluster = options.cluster,
      id = options.id, address = options.founders[options.id], more = more, left = marks and restored.LEFT,
    }
  end
  log:close()
  return ok, err, code
end

-- Whether the rows are a service's; where there are none yet, the log tells.
local function is_service(rows, dir)
  local is_readable, first = pcall(rows:scan "")
  if not is_readable then
    return false -- opening it as a member's will name the remedy
  elseif rows:get "identity" or first and first < SYSTEM then
    return not rows:get "identity" and rows:get "c" ~= nil
  elseif metadata.has_copy(dir) then
    return false -- a member whose metadata store has lost its rows
  end
  local log = logs.open(dir .. "/log", { create = false })
  local begins = log ~= nil and followed.begins(log)
  if log then
    log:close()
  end
  return begins
end

---Makes such a directory the member's; leaves any other as it is.
---@param options lunode.service.restored
---@return boolean? ok
---@return string? err, lunode.code? code
function M.adopt(options)
  local rows = stores.inspect(options.dir)
    and stores.open(options.dir, { create = false, cache = 1 << 20, for_node = true })
  if not rows then
    return true -- opening it as a member's will say why
  end
  local ok, err, code = true, nil, nil
  if is_service(rows, options.dir) then
    if rows:get "\xFFgroups" and not options.groups then
      ok, err, code = nil, machines.IN_GROUPS, "EINVAL"
    elseif adopt.founds_alone(options.id, options.founders) then
      ok, err, code = take_over(rows, options)
    else
      ok, err, code = nil, ("%s is a backup: bootstrap the cluster from it with a single member (--cluster-init with "
        .. "only %s), and add the others with --join and empty directories"):format(options.dir, options.id), "EINVAL"
    end
  end
  rows:close()
  return ok, err, code
end

return M
