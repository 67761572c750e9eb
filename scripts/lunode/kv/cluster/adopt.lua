-- Makes the data directory of a node by itself that of a cluster's first member, who founds it alone; the others join.
-- So a cluster comes back from a backup, and a node with data becomes one. How: raft/admin/adopt.lua.
local adopt = require "lunode.raft.admin.adopt"
local keys = require "lunode.kv.keys"
local logger = require "lunode.logger"
local stores = require "lunode.store"

local M = {}

-- Rows about the members of the cluster that a backup is of.
local OF_MEMBERS = { "\xFFdeclared/", "\xFFmember/", "\xFFwatch/" }

---Whether the directory holds keys of a node by itself, and the member is to found a cluster alone.
---@param options lunode.kv.options
---@return boolean
function M.is_due(options)
  if not adopt.founds_alone(options.id, options.cluster.init) or not stores.inspect(options.dir) then
    return false
  end
  local handle = stores.open(options.dir, { create = false, cache = 1 << 20, for_node = true })
  if not handle then
    return false -- opening it as a member's will say why
  end
  -- The backup of a node that was killed early has all its keys in the log.
  local due = (handle:get(keys.FORMAT_ROW) or handle:get(keys.SAVED_ROW)) ~= nil and handle:get "identity" == nil
  handle:close()
  return due
end

---Why these data cannot become those of a shard, if they cannot.
---@param db lunode.kv.db
---@param dir string
---@return string?
function M.shard_refusal(db, dir)
  local number = db:find_further()
  return number and ("%s has keys in database %d, but a shard has only database 0; start the node as before and move "
    .. "them there (MOVE, COPY … DB 0), or delete them (FLUSHDB)"):format(dir, number)
end

---Does it.
---@param node lunode.kv.node  by itself, with all that its log has applied; it is of no use afterwards
---@param options lunode.kv.options
---@param name string  of the cluster, where the options give none
---@return boolean? ok
---@return string? err, lunode.code? code
function M.run(node, options, name)
  local refusal = options.cluster.groups and M.shard_refusal(node.db, options.dir)
  if refusal then
    return nil, refusal, "EINVAL"
  end
  local rows = node.replica.store
  local of_group = options.cluster.groups and require("lunode.groups.restored").marks(rows) or nil
  local left = { table.unpack(of_group and require("lunode.groups.restored").LEFT or {}) }
  logger.info("cluster: %s bootstraps a cluster from the %d keys in %s", options.id, node.db.keys, options.dir)
  local ok, err, code = rows:commit(true)
  if not ok then
    return nil, err, code
  end
  return adopt.run {
    rows = rows, log = node.replica.log, dir = options.dir, index = math.max(rows:applied(), 1),
    cluster = options.cluster.name or name, id = options.id,
    address = options.cluster.init[options.id], left = table.move(OF_MEMBERS, 1, #OF_MEMBERS, #left + 1, left),
    more = of_group,
  }
end

return M
