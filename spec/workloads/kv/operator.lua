-- The operator of the kv workload: changes memberships, leaders, slots, users and settings at random, and takes
-- backups. Any of that may be refused.

local calls = require "spec.workloads.kv.calls"
local connections = require "spec.kv.groups.transactions.worlds"
local list_append = require "spec.support.list_append"
local server = require "spec.workloads.kv.server"

local M = {}

local TIMEOUT = 1 -- seconds

local ANYWHERE = {
  { "BGSAVE" }, { "BGSAVE" }, { "SCRIPT", "FLUSH" }, { "FUNCTION", "LOAD", "REPLACE", calls.LIBRARY },
  { "ACL", "SETUSER", "guest", "on", ">guest", "~{n}*", "+@read" }, { "ACL", "DELUSER", "guest" },
  { "ACL", "SETUSER", "guest", "+optional" }, { "ACL", "SETUSER", "guest", "+@write", "-optional" },
  { "CONFIG", "SET", "notify-keyspace-events", "KEA" }, { "CLIENT", "KILL", "TYPE", "normal" },
  -- The keys of the checked clients have no expiry, so they stay.
  { "CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", "2000" },
  { "CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "0" },
}

-- Returns whether the order was carried out.
local function order(id, words)
  local connection = connections.connect { host = id, port = server.PORT, patience = TIMEOUT }
  local reply = connection.ask(words)
  connection.close()
  return reply ~= nil and not (type(reply) == "table" and reply.err)
end

local function change_group(run, rng)
  local group = rng:pick(run.deployment.groups)
  local ids, id = run.deployment:ids(group), rng:pick(group.members).id
  local kind = rng:pick { "TRANSFER", "TRANSFER", "ADD", "PROMOTE", "DEMOTE", "REMOVE", "VERIFY", "REBUILD" }
  if kind == "ADD" or kind == "PROMOTE" and rng:chance(0.5) then
    id = group.members[#group.members].id
  end
  local may_shrink = #ids > 2 and not run.deployment.has_disk_damage -- a repair needs two other voters
  if ids[1] and (kind ~= "REMOVE" and kind ~= "DEMOTE" or may_shrink) then
    local words = { "RAFT", kind, kind ~= "VERIFY" and id or nil, kind == "ADD" and id .. server.RAFT or nil }
    local is_done = order(rng:pick(ids), words)
    run.world:sometimes("RAFT " .. kind .. " succeeds", is_done)
    if is_done and kind == "ADD" then
      run.deployment:announce(id)
    end
  end
end

local function move_slots(run, rng)
  local name, first = rng:pick(run.deployment.groups).name, rng:integer(0, 10000)
  local move = { "move", ("%d-%d"):format(first, first + 6000), name }
  local words = rng:pick { move, move, move, { "add-group", name }, { "rebalance" }, { "cancel" } }
  order(rng:pick(run.deployment.names), { "GROUPS", "CHANGE", "0", table.unpack(words) })
end

-- Whether a group owns slots, or is about to.
local function has_slots(map, name)
  for _, range in ipairs(map and map.slots or {}) do
    if range[3] == name or map.moves[1] then
      return true
    end
  end
  return false
end

---Prepares the deployment, and then gives orders until `run.ends`. In a task.
function M.run(run, name)
  local task, rng, deployment = require "lunode.task", run.world:stream(name), run.deployment
  local function order_anywhere(words)
    return order(rng:pick(deployment.places).host, words)
  end
  for _, group in ipairs(deployment.etcd and deployment.groups or {}) do
    while not has_slots(deployment:map(), group.name) do
      order_anywhere { "GROUPS", "CHANGE", "0", "add-group", group.name }
      task.sleep(0.05)
    end
  end
  task.spawn(function()
    for _, words in ipairs { list_append.CREATE_USER, { "FUNCTION", "LOAD", "REPLACE", calls.LIBRARY } } do
      while not (order_anywhere(words) or run.ends) do
        task.sleep(0.1)
      end
    end
  end)
  local pause = rng:pick { 0.2, 0.6 }
  while not run.ends do
    if deployment.etcd and rng:chance(0.25) then
      task.spawn(move_slots, run, rng)
    elseif deployment.topology ~= "standalone" and rng:chance(0.6) then
      task.spawn(change_group, run, rng)
    else
      task.spawn(order_anywhere, rng:pick(ANYWHERE))
    end
    task.sleep(rng:between(0, pause))
  end
  task.sleep(2 * TIMEOUT) -- for the last orders
end

return M
