-- world:cluster and service.simulate on real processes: the command lines of the members.

local collections = require "lunode.util.collections"
local fields = require "lunode.sim.fields"
local text_file = require "lunode.util.text_file"

local M = {}

local SECRET = "the secret of a test cluster" -- members need one if clients need a password
local CLIENTS, MEMBERS, HTTP = 7000, 7001, 8000
local MAX_MEMBERS = 100
local OF_NODES = fields.set "env files pure"

-- The variables that stand for the options of a script's cluster.
local VARIABLES = {
  election_timeout = function(seconds) return { LUNODE_ELECTION_TIMEOUT = ("%.0f"):format(seconds * 1000) } end,
  http = function(is_on, node) return { LUNODE_HTTP_LISTEN = is_on and node.address .. ":" .. HTTP or nil } end,
  requirepass = function(text) return { LUNODE_REQUIREPASS = text, LUNODE_CLUSTER_SECRET = SECRET } end,
  settings = function(values)
    local env = {}
    for name, value in pairs(values) do
      local text = tostring(value)
      if type(value) == "boolean" then
        text = value and "yes" or "no"
      end
      env["LUNODE_" .. name:upper()] = text
    end
    return env
  end,
}

local function names_of(count)
  if math.type(count) ~= "integer" or count < 1 or count > MAX_MEMBERS then
    error(("world:cluster: expected 1 to %d members"):format(MAX_MEMBERS), 0)
  end
  local names = {}
  for i = 1, count do
    names[i] = "n" .. i
  end
  return names
end

local function start_scripts(world, path, names, options)
  local text, err = text_file.script(path)
  if not text then
    error(("world:cluster: %s; a relative path starts at the working directory"):format(err), 0)
  end
  local members, init, of_nodes = {}, {}, {}
  for key, value in pairs(options) do
    if OF_NODES[key] then
      of_nodes[key] = value
    elseif not VARIABLES[key] then
      world:refuse("the option " .. tostring(key))
    end
  end
  for i, name in ipairs(names) do
    members[i] = world:node(name, path, nil, collections.merge({}, of_nodes))
    init[i] = ("%s=%s:%d"):format(name, members[i].address, MEMBERS)
  end
  for _, node in ipairs(members) do
    node.is_member, node.port = true, CLIENTS
    node.args = {
      "--id", node.name, "--listen", node.address .. ":" .. CLIENTS, "--cluster-listen", node.address .. ":" .. MEMBERS,
      "--cluster-init", table.concat(init, ","),
    }
    node.options.env = collections.merge({}, options.env)
    for key, variables in pairs(VARIABLES) do
      collections.merge(node.options.env, options[key] and variables(options[key], node) or nil)
    end
  end
  return members
end

local function start_commands(world, command_of, names, options)
  if not options.port then
    error("world:cluster: a cluster of commands needs the option port, on which each member serves its clients", 0)
  end
  local members = {}
  for i, name in ipairs(names) do
    members[i] = world:node(name, { "true" }, options)
  end
  for _, node in ipairs(members) do
    node.source = world:check_command("world:cluster", command_of(node, members))
  end
  return members
end

---@param world lunode.test.real.world
---@param source string|function
---@param count integer
---@param options table
---@return lunode.sim.cluster
function M.start(world, source, count, options)
  if type(source) ~= "string" and type(source) ~= "function" then
    error("world:cluster: expected a script's path, or a function that returns a member's command", 0)
  end
  local start = type(source) == "string" and start_scripts or start_commands
  local cluster = { ids = names_of(count), addresses = {} }
  for i, node in ipairs(start(world, source, cluster.ids, options)) do
    cluster.addresses[i] = node.address .. ":" .. node.port
  end
  function cluster.workload(_, model, given)
    return world:workload(cluster.addresses, model, given)
  end
  function cluster.leader()
    return world:leader(cluster.ids)
  end
  function cluster.stop(_, id)
    local node = world:get(id)
    node:resume()
    node:signal "TERM"
    local boot = node.boot
    assert(world:run_until(function() return node.state == "ended" or node.boot ~= boot end),
      ("cluster:stop: %s still runs a minute after SIGTERM"):format(id))
  end
  return world:only("cluster", cluster)
end

---@param world lunode.test.real.world
---@param path string
---@param members integer|string[]|table<string, integer>
---@param options table
---@return string[] addresses
---@return table files  that cannot be used
function M.start_service(world, path, members, options)
  local names = type(members) == "table" and members or names_of(members)
  if not names[1] then
    world:refuse "a sharded service"
  end
  local addresses = {}
  for i, node in ipairs(start_scripts(world, path, names, options)) do
    addresses[i] = node.name .. ":" .. CLIENTS
  end
  local function refuse()
    world:refuse "a member's copy of the script"
  end
  return addresses, setmetatable({}, { __index = refuse, __newindex = refuse, __pairs = refuse })
end

return M
