-- The layout of a `lunode up` cluster: its nodes, their ports and command lines, and the manifest that records the
-- layout in the data directory. Starts nothing.
local files = require "lunode.command.files"
local file = require "lunode.file"
local fs = require "lunode.util.fs"
local json = require "lunode.json"
local posix = require "lunode.posix"

local M = {}

local MANIFEST = "cluster.json"
local FORMAT, WITH_FOUNDERS = 1, 2

M.MAX_NODES = 100

-- Each kind of port has a block of its own, whose size is the number of nodes rounded up to tens.
local BLOCKS = { listen = 0, members = 1, redis = 2, status = 3, http = 4, etcd = 5 }

---The options that the layout sets, or that would contradict it.
M.RESERVED = {
  "listen", "data", "id", "cluster-listen", "cluster-address", "cluster-init", "join", "announce", "topology",
  "cluster", "group", "redirect-port", "redis-listen", "http-listen", "http", "tls-http", "tls-port", "console",
}

---@class lunode.cli.up.layout
---@field service string?  its name; nil for kv
---@field custom string?  the name of a custom node
---@field members integer  of each group
---@field groups integer   1: not sharded
---@field host string
---@field port integer
---@field has_founders boolean?  the first member of each group starts it from a restored backup, and the others join

---@class lunode.cli.up.node
---@field id string
---@field group string?  nil: not sharded
---@field is_first boolean  in its group
---@field listen string
---@field members string  the address for the other members
---@field redis string?   kv: for cluster-aware clients; service: for Redis clients
---@field status string
---@field http string?    of a service
---@field dir string?

---@param layout lunode.cli.up.layout
---@param block string
---@param index integer  from 1
---@return integer
local function port_of(layout, block, index)
  local size = (layout.members * layout.groups + 9) // 10 * 10
  return layout.port + BLOCKS[block] * size + index - 1
end

---@param layout lunode.cli.up.layout
---@param block string
---@param index integer
---@return string
local function address_of(layout, block, index)
  return ("%s:%d"):format(layout.host, port_of(layout, block, index))
end

---@param layout lunode.cli.up.layout
---@return string  the name of the sharded deployment
function M.name(layout)
  return layout.service or layout.custom or "kv"
end

---@param layout lunode.cli.up.layout
---@return string? url  nil if the cluster needs no etcd
function M.etcd(layout)
  return layout.groups > 1 and "http://" .. address_of(layout, "etcd", 1) or nil
end

---@param layout lunode.cli.up.layout
---@return lunode.cli.up.node[]
function M.nodes(layout)
  local nodes = {}
  for i = 1, layout.members * layout.groups do
    nodes[i] = {
      id = "n" .. i, group = layout.groups > 1 and "g" .. (i - 1) // layout.members + 1 or nil,
      is_first = (i - 1) % layout.members == 0,
      listen = address_of(layout, "listen", i), members = address_of(layout, "members", i),
      redis = (layout.service or layout.groups > 1) and address_of(layout, "redis", i) or nil,
      status = address_of(layout, "status", i), http = layout.service and address_of(layout, "http", i),
    }
  end
  return nodes
end

---All ports that the cluster listens on, in ascending order.
---@param layout lunode.cli.up.layout
---@return integer[]
function M.ports(layout)
  local ports = layout.groups > 1 and { port_of(layout, "etcd", 1), port_of(layout, "etcd", 2) } or {}
  for i, node in ipairs(M.nodes(layout)) do
    for block in pairs(BLOCKS) do
      ports[#ports + 1] = node[block] and port_of(layout, block, i) or nil
    end
  end
  table.sort(ports)
  return ports
end

---@param layout lunode.cli.up.layout
---@param node lunode.cli.up.node
---@param dir string  of the cluster
---@param is_restoring boolean?  the cluster has not been ready since its restore. Later, a first member that has lost
---  its data must not found a second cluster, so it joins like the others
---@return string[] options
function M.node_options(layout, node, dir, is_restoring)
  local initial, others = {}, {}
  for _, other in ipairs(M.nodes(layout)) do
    if other.group == node.group then
      initial[#initial + 1] = other.id .. "=" .. other.members
      others[#others + 1] = other.id ~= node.id and other.members or nil
    end
  end
  local words = {}
  local function add(name, value)
    if value then
      table.move({ name, value }, 1, 2, #words + 1, words)
    end
  end
  add("--id", node.id)
  add("--listen", node.listen)
  add("--data", dir .. "/" .. node.id)
  add("--cluster-listen", node.members)
  if not (layout.has_founders and others[1]) then
    add("--cluster-init", table.concat(initial, ","))
  elseif is_restoring and node.is_first then
    add("--cluster-init", initial[1])
  else
    add("--join", table.concat(others, ","))
  end
  add("--http", node.status)
  add("--http-listen", node.http)
  add("--redis-listen", layout.service and node.redis)
  add("--redirect-port", not layout.service and node.redis and node.redis:match "%d+$")
  add("--topology", node.group and M.etcd(layout))
  add("--group", node.group)
  return words
end

---@param layout lunode.cli.up.layout
---@param dir string
---@return string[] command
function M.etcd_command(layout, dir)
  local clients, peers = assert(M.etcd(layout)), "http://" .. address_of(layout, "etcd", 2)
  return {
    "etcd", "--data-dir", dir .. "/etcd", "--listen-client-urls", clients, "--advertise-client-urls", clients,
    "--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers, "--initial-cluster", "default=" .. peers,
    "--logger", "zap", "--log-level", "error", "--auto-compaction-retention", "1",
    "--heartbeat-interval", "20", "--election-timeout", "200", -- its only member waits for one election at its start
  }
end

---Reads a file in the format of the manifest. Runs in a task.
---@param path string
---@return lunode.cli.up.layout? layout
---@return string? err, lunode.code? code
function M.read_file(path)
  local text, err, code = file.read(path)
  if not text then
    return nil, err, code
  end
  local layout = M.check(json.decode(text))
  return layout, not layout and ("%s is corrupt or from a newer release; choose another --data"):format(path) or nil
end

---Reads the manifest. Runs in a task.
---@param dir string
---@return lunode.cli.up.layout? layout  nil without an error: the directory is missing or empty
---@return string? err
function M.read(dir)
  local layout, err, code = M.read_file(dir .. "/" .. MANIFEST)
  if code ~= "ENOENT" then
    return layout, err
  end
  local names = fs.names(dir)
  if names and names[1] then
    return nil, ("%s is not empty, and neither `lunode up` nor a restore of its backup has created it; choose another "
      .. "--data"):format(dir)
  end
end

---The layout of a directory, if it belongs to `lunode up`. Runs in a task.
---@param dir string
---@return lunode.cli.up.layout?
function M.find(dir)
  return files.exists(dir .. "/" .. MANIFEST) and M.read(dir) or nil
end

---The members in a directory of `lunode up`, each with its `dir`. Runs in a task.
---@param dir string
---@return lunode.cli.up.node[]? nodes  nil for any other directory
---@return lunode.cli.up.layout? layout
function M.members(dir)
  local layout = not files.exists(dir .. "/store") and M.find(dir) or nil -- a custom node accepts any directory
  local nodes = layout and M.nodes(layout)
  for _, node in ipairs(nodes or {}) do
    node.dir = dir:gsub("/+$", "") .. "/" .. node.id
  end
  return nodes, layout
end

---A member that has all acknowledged writes of its group, or can ask for them. A stopped member may be behind.
---@param nodes lunode.cli.up.node[]  from `members`
---@return lunode.cli.up.node? node
---@return string? err
function M.up_to_date(nodes)
  for _, node in ipairs(nodes) do
    if not nodes[2] or (require("lunode.store").inspect(node.dir) or {}).locked then
      return node
    end
  end
  return nil, ("no member is running, and a stopped one may lack recent writes; run `lunode up` first, or give "
    .. "--stale and the directory of one member, such as %s"):format(nodes[1].dir)
end

---@param stored any  a decoded manifest
---@return lunode.cli.up.layout?
function M.check(stored)
  local function is_between(field, low, high)
    return math.type(stored[field]) == "integer" and stored[field] >= low and stored[field] <= high
  end
  if not (type(stored) == "table" and is_between("format", FORMAT, WITH_FOUNDERS)
    and is_between("members", 1, M.MAX_NODES) and is_between("groups", 1, M.MAX_NODES)
    and is_between("port", 1, 65535) and type(stored.host) == "string"
    and type(stored.service or stored.custom or "") == "string") then
    return nil
  end
  return { service = stored.service, custom = stored.custom, members = stored.members, groups = stored.groups,
    host = stored.host, port = stored.port, has_founders = stored.format == WITH_FOUNDERS }
end

---Writes a file in the format of the manifest. Runs in a task.
---@param path string
---@param layout lunode.cli.up.layout
---@return string? err
function M.write_file(path, layout)
  return select(2, file.write(path, json.encode({
    format = layout.has_founders and WITH_FOUNDERS or FORMAT, service = layout.service, members = layout.members,
    groups = layout.groups, host = layout.host, port = layout.port, custom = layout.custom,
  }, "  ") .. "\n"))
end

---Creates the directory with its manifest. Runs in a task.
---@param dir string
---@param layout lunode.cli.up.layout
---@return string? err
function M.create(dir, layout)
  local ok, err = fs.make_directories(dir)
  if not ok then
    return err
  end
  return M.write_file(dir .. "/" .. MANIFEST, layout)
end

---Undoes `create` after a failed first start, so that the next run may choose another layout. Keeps everything if a
---node has created its directory, because that node may have acknowledged writes.
---@param dir string
---@param layout lunode.cli.up.layout
function M.discard_unused(dir, layout)
  for _, node in ipairs(M.nodes(layout)) do
    if files.exists(dir .. "/" .. node.id) then
      return
    end
  end
  if posix.remove_tree(dir .. "/etcd") then
    os.remove(dir .. "/secret")
    os.remove(dir .. "/" .. MANIFEST)
  end
end

return M
