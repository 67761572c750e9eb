-- The member list of a custom node. It comes from --cluster-init or, with `self:replicate`, from Raft's configuration.
-- It is stored, so that a member that is restarted without its options cannot take itself for a majority. With
-- `peers:discover` there is no list to store: see discovery.lua.

local collections = require "lunode.util.collections"
local format = require "lunode.node.store_format"
local logger = require "lunode.logger"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"

local M = {}

local FORMAT = 1

M.NOT_BOTH = "a script cannot call both peers:discover and self:replicate, because only Raft may change the members of "
  .. "a replicated machine; give --join the seeds instead"

---The cluster address of each member by id; true for a node without cluster options.
---@alias lunode.node.custom.list table<string, string|true>

---The list as --cluster-init has it.
---@param list lunode.node.custom.list
---@return string
function M.text_of(list)
  local parts = {}
  for i, id in ipairs(sorted.keys(list)) do
    parts[i] = ("%s=%s"):format(id, list[id])
  end
  return table.concat(parts, ",")
end

---@return lunode.node.custom.list? list
---@return boolean? is_replicated
local function stored(storage)
  local bytes, err = storage.handle:get(format.MEMBERS)
  local row = bytes and format.decode(bytes) or err and error(err, 0)
  if row and row[1] == FORMAT then
    return row[2], row[3]
  end
end

---The list with which a member starts. It is empty while the member waits to be added to a Raft cluster.
---@param options lunode.node.custom.options
---@param storage lunode.node.custom.storage
---@return lunode.node.custom.list? list
---@return string? err
function M.initial(options, storage)
  local cluster, id = options.cluster, options.id
  local list, is_replicated = stored(storage)
  if cluster then
    return is_replicated and list or cluster.init or list or {}
  elseif list and #sorted.keys(list) > 1 then
    return nil, ("%s belongs to a member of the cluster %s; give --id %s and --cluster-listen, or make it the only "
      .. "member with --cluster-init %s=%s"):format(options.dir, M.text_of(list), id, id, list[id] or "HOST:PORT")
  end
  return { [id] = true }
end

---Why a member cannot run with this list.
---@param member lunode.node.custom.member
---@param list lunode.node.custom.list
---@return string? err
function M.fault(member, list)
  local cluster = member.options.cluster
  if member.cluster or not cluster then
    return nil
  end
  local option
  if cluster.join then
    option = "--join"
  elseif cluster.address and not member.cluster_name then
    option = "--cluster-address"
  elseif cluster.election_timeout then
    option = "--election-timeout"
  elseif cluster.heartbeat then
    option = "--heartbeat-interval"
  elseif cluster.replace_slow_leader ~= nil then
    option = "--replace-slow-leader"
  end
  if option then
    local remedy = member.cluster_name and "peers:discover takes the seeds" or "--cluster-init lists the members"
    return ("%s has no effect, because start does not call self:replicate; %s"):format(option, remedy)
  elseif not list[member.id] then
    return "a member needs --cluster-init, with the ids and addresses of all members, including its own"
  end
end

---Makes a list the one that the script sees. Until `commit`, nothing else depends on it, so it can be taken back.
---@param member lunode.node.custom.member
---@param list lunode.node.custom.list
function M.show(member, list)
  member.is_member, member.ids, member.self.members = list, sorted.keys(list), sorted.keys(list)
end

---Takes the arguments of `peers:discover`. Those of a `start` take effect when it has succeeded.
---@param member lunode.node.custom.member
---@param name string
---@param seeds string[]
---@return string? err
function M.discover(member, name, seeds)
  local staged, starting = member.staged, member.starting
  if member.replicated then
    return M.NOT_BOTH
  elseif seeds[1] and not member.options.cluster then
    return "only a cluster member can have seeds; give --id NAME and --cluster-listen HOST:PORT"
  elseif staged and not (member.code or member.cluster_name) then
    member.cluster_name = name
    M.show(member, { [member.id] = true })
  elseif name ~= member.cluster_name and starting and member.code then
    starting.obstacle = "ERESTART"
    return ("the cluster '%s' is new in this version, which requires a restart"):format(name)
  elseif name ~= member.cluster_name then
    return "the first call must be in start, and later ones must name the same cluster"
  end
  if staged then
    staged.discover = seeds
  elseif member.links.discovery then
    member.links.discovery.seeds:set(seeds)
  end
end

local function commit_seeds(member, seeds)
  local links, cluster = member.links, assert(member.options.cluster)
  local listed
  if links.discovery then
    listed = member.options.settings:option(member.code.settings, "cluster_init")
  else
    links.discovery = require("lunode.node.discovery").start(member, member.cluster_name)
    listed = not cluster.is_init_implied and cluster.init
  end
  links.discovery:set_listed(listed or {})
  links.discovery.seeds:set(seeds)
end

---Stores the list that the script sees and, if it has changed, connects to its members and notifies the script.
---@param member lunode.node.custom.member
---@param seeds string[]?  of a `start` that has called `peers:discover`
function M.commit(member, seeds)
  if seeds then
    return member.options.cluster and commit_seeds(member, seeds)
  end
  local list, is_replicated = member.is_member, member.cluster ~= nil
  local previous, was_replicated = stored(member.storage)
  if not (member.options.cluster and member.ids[1])
    or was_replicated == is_replicated and collections.equal(previous, list) then
    return
  end
  member.storage:write(format.MEMBERS, msgpack.encode { FORMAT, list, is_replicated })
  member.links:set_members(list)
  if previous and not collections.equal(previous, list) then
    logger.info("the member list has changed from %s to %s", M.text_of(previous), M.text_of(list))
    member.links:emit("on_members", sorted.keys(list), sorted.keys(previous))
  end
end

return M
