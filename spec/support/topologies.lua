-- Deployments of `lunode kv` processes in each topology, behind one interface. They are used only as a client or an
-- operator can use them, so a spec on top of them does not depend on the node's modules.
--
--   local deployment = topologies.start "cluster"      -- or "standalone", "sharded", "cross-slot"
--   deployment:client "follower"     -- a connection to a node in that role; the role matters only in a cluster
--   deployment:term()                -- changes if there was an election
--   deployment:restart()             -- kill -9 of all nodes
--   deployment:restore()             -- takes online backups, stops the nodes, and starts new ones from the backups
--   deployment:stop()                -- raises unless every node exits cleanly

local json = require "lunode.json"
local lunode = require "spec.support.lunode"
local poll = require "spec.support.poll"
local ports = require "lunode.test.ports"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"

local M = {}

local SLOTS, GROUPS, MEMBERS = 16384, 3, 3
local POLL_INTERVAL = 0.1 -- seconds
local ELECTION_TIMEOUT = "1000" -- milliseconds; long, so that a busy machine seldom causes an election

local methods = {}
local metatable = { __index = methods, __name = "spec.deployment" }

local function address()
  return "127.0.0.1:" .. ports.free()
end

local function start_node(self, words)
  return lunode.kv(table.move(self.options, 1, #self.options, #words + 1, words))
end

local function start_member(self, id, listen, dir, ...)
  return start_node(self, { "--id", id, "--cluster-listen", listen, dir = dir, patient = false, ... })
end

-- Each starts the nodes, from the restored data directories `dirs` if they are given.
local starters = {}

function starters.standalone(self, dirs)
  return { start_node(self, { dir = dirs[1] }) }
end

function starters.cluster(self, dirs)
  local nodes, listen, init = {}, {}, {}
  local timeout = self.options.election_timeout or ELECTION_TIMEOUT
  for i = 1, MEMBERS do
    listen[i] = address()
    init[i] = ("n%d=%s"):format(i, listen[i])
  end
  for i = 1, MEMBERS do
    local option, value = "--cluster-init", dirs[1] and init[1] or table.concat(init, ",")
    if dirs[1] and i > 1 then
      option, value = "--join", listen[1]
    end
    nodes[i] = start_member(self, "n" .. i, listen[i], dirs[i], option, value, "--election-timeout", timeout)
  end
  return nodes
end

function starters.sharded(self, dirs)
  local map, nodes, redirect = { name = "matrix", slots = {}, groups = {} }, {}, {}
  for i = 1, GROUPS do
    redirect[i] = tostring(ports.free())
    map.slots[i] = { (i - 1) * SLOTS // GROUPS, i * SLOTS // GROUPS - 1, "g" .. i }
    map.groups["g" .. i] = { number = i - 1, nodes = { ["n" .. i] = "127.0.0.1:" .. redirect[i] } }
  end
  local path = tmp.dir() .. "/groups.json"
  local file <close> = assert(io.open(path, "w"))
  assert(file:write(json.encode(map)):flush())
  for i = 1, GROUPS do
    local listen = address()
    nodes[i] = start_member(self, "n" .. i, listen, dirs[i], "--cluster-init", ("n%d=%s"):format(i, listen),
      "--topology", path, "--group", "g" .. i, "--redirect-port", redirect[i],
      self.topology == "sharded" and "--cross-slot=no" or nil)
  end
  return nodes
end

starters["cross-slot"] = starters.sharded

local function ask(node, ...)
  assert(node.process:is_alive(), node.process:stderr())
  local client = node:client()
  local reply = client:call(...)
  client:close()
  return reply
end

local function raft_status(node)
  local reply, fields = ask(node, "RAFT", "STATUS"), {}
  for i = 1, #reply, 2 do
    fields[reply[i]] = reply[i + 1]
  end
  return fields
end

local function await(condition, what)
  return poll(condition, 60, what, POLL_INTERVAL)
end

-- DBSIZE needs a leader in every group, and a cluster enables database 1 after all members have been in contact.
local function await_service(self)
  for _, node in ipairs(self.nodes) do
    redis.wait_ready(node.host, node.port, node.process)
  end
  await(function()
    for _, node in ipairs(self.nodes) do
      if math.type(ask(node, "DBSIZE")) ~= "integer" or self.topology == "cluster" and ask(node, "SELECT", 1).err then
        return false
      end
    end
    return true
  end, "all nodes to serve")
end

---@param topology "standalone"|"cluster"|"sharded"|"cross-slot"
---@param dirs? table<integer, string>  the data directories of some nodes
---@param options? string[]  further options for all nodes; for a cluster also the field `election_timeout`
function M.start(topology, dirs, options)
  local self = setmetatable({ topology = topology, nodes = nil, roles = {}, options = options or {} }, metatable)
  self.nodes = starters[topology](self, dirs or {})
  await_service(self)
  return self
end

---The current Raft term of a cluster, once it serves. Other topologies have no elections.
---@return integer
function methods:term()
  if self.topology ~= "cluster" then
    return 0
  end
  return await(function()
    for i, node in ipairs(self.nodes) do
      local status = raft_status(node)
      if status.role == "leader" then
        self.roles = { leader = node, follower = self.nodes[i % MEMBERS + 1] }
        return status.term
      end
    end
  end, "a leader")
end

---@param role? "leader"|"follower"  as of the last call of `term`
---@return spec.redis.client
function methods:client(role)
  return (self.roles[role] or self.nodes[2] or self.nodes[1]):client()
end

function methods:restart()
  for _, node in ipairs(self.nodes) do
    node:kill9()
  end
  for _, node in ipairs(self.nodes) do
    node:start()
  end
  await_service(self)
end

local function run(...)
  local code, out, err = lunode.run { ... }
  assert(code == 0, out .. err)
end

function methods:restore()
  local dirs = {}
  -- One member's backup holds the data of a whole cluster.
  for i, node in ipairs(self.topology == "cluster" and { self.nodes[2] } or self.nodes) do
    local backup = tmp.dir() .. "/backup"
    dirs[i] = tmp.dir() .. "/data"
    ask(node, "DBSIZE") -- a follower answers once it has applied every acknowledged write
    run("backup", node.dir, backup)
    run("restore", backup, dirs[i])
  end
  self:stop()
  self.nodes, self.roles = starters[self.topology](self, dirs), {}
  await_service(self)
end

function methods:stop()
  for _, node in ipairs(self.nodes) do
    node.process:kill "TERM"
  end
  for _, node in ipairs(self.nodes) do
    assert(node.process:wait(30) == 0, node.process:stderr())
  end
end

---The logs of all nodes.
---@return string
function methods:logs()
  local logs = {}
  for i, node in ipairs(self.nodes) do
    logs[i] = ("node %d%s:\n%s"):format(i, node.process:is_alive() and "" or " (exited)", node.process:stderr())
  end
  return table.concat(logs, "\n")
end

return M
