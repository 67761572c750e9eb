-- Ready-made clients for a cluster. They call the operations of one of the history checker's models on random members,
-- and record what they see.

local fields = require "lunode.sim.fields"
local histories = require "lunode.sim.history"

local M = {}

local OPTIONS = fields.set "check clients protocol"
-- The checker's time is exponential in a key's writes with an unknown outcome, so these use up the key sooner.
local PER_KEY, UNKNOWN_WRITE = 40, 6 -- in operations
local RECOVERY = 60 -- virtual seconds

-- By model: the operation that writes, and the Redis commands for it and for a read.
local MODELS = {
  register = { write = "write", redis = { write = "SET", read = "GET" } },
  counter = { write = "add", redis = { add = "INCRBY", read = "GET" }, empty = 0 },
  set = { write = "add", redis = { add = "SADD", read = "SMEMBERS" }, empty = {} },
  list = { write = "append", redis = { append = "RPUSH", read = "LRANGE" }, empty = {} },
}

---@class lunode.sim.workload_options
---@field check? boolean  false if the test has checks of its own; otherwise `sim_it` fails without `workload:check`
---@field clients? integer  number of concurrent clients (default 3)
---@field protocol? "rpc"|"redis"|fun(address: string, name: string, key: string, value: any): any, any  how a client
---  calls a member (default "rpc"). A function runs in a task of the client's node, and returns as for
---  `history:attempt`

---@class lunode.sim.workload
---@field history lunode.sim.history
---@field private world lunode.sim.world
---@field private model string
---@field private plan table  shared with the clients
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.workload" }

-- The main chunk of a client.
local function client(plan, number)
  local loop, task = require "lunode.loop", require "lunode.task"
  local model, connections, protocols = plan.model, {}, {}
  local process = plan.name(number) -- a restarted client is a new process, whose last operation stays open
  function protocols.rpc(address, name, key, value)
    connections[address] = connections[address] or require("lunode.rpc").peer(address, { timeout = 2 })
    return connections[address]:call(name, { key, value })
  end
  function protocols.redis(address, name, key, value)
    connections[address] = connections[address] or require("lunode.redis").connect(address, { timeout = 2 })
    local words = model.redis[name] == "LRANGE" and { key, 0, -1 } or { key, value }
    local reply, err = connections[address]:call(model.redis[name], table.unpack(words))
    return model.empty == 0 and tonumber(reply) or reply, err
  end
  local call, at = protocols[plan.protocol] or plan.protocol, loop.random(1, #plan.addresses)
  local function attempt(name, key, value)
    local _, err = plan.history:attempt(process, name, key, { value }, function()
      local result, failure = call(plan.addresses[at], name, key, value)
      if name == "read" and result == nil then
        result = model.empty
      end
      return name == "read" and result or nil, failure
    end)
    plan.errors[name] = err or false
    if err and name ~= "read" and not (type(err) == "table" and err.definite) then
      plan.count = plan.count + UNKNOWN_WRITE
    end
    -- A member that works keeps its client for a while, so that systems with a leader make progress too.
    at = (err or loop.random(1, 3) == 1) and loop.random(1, #plan.addresses) or at
    return not err
  end
  task.spawn(function()
    while not plan.unread do
      -- All clients start their bursts at about the same time, because most bugs need concurrent operations.
      task.sleep(0.1 - plan.now() % 0.1 + loop.random(0, 1000) / 1e6)
      for _ = 1, loop.random(1, 3) do
        plan.count = plan.count + 1
        local key, is_write = "k" .. plan.count // PER_KEY + 1, loop.random(1, 2) == 1
        local value = is_write and (model.empty == 0 and loop.random(1, 9) or "v" .. plan.count) or nil
        local ok = attempt(is_write and model.write or "read", key, value)
        plan.written = plan.written + (ok and is_write and 1 or 0)
      end
    end
    while plan.unread[1] do -- the last reads find writes that were lost after the clients had moved on
      local key = plan.unread[loop.random(1, #plan.unread)]
      if attempt("read", key) then
        plan.was_read(key)
      else
        task.sleep(0.1)
      end
    end
    for _, connection in pairs(connections) do -- each closes later, in the loop's order
      connection:close()
    end
  end)
end

---Runs the world until the faults have ended, lets the clients write for another second and read every key, and stops
---them. Raises an error if the history is not linearizable, or if writes or reads do not succeed within a minute.
function methods:check()
  local world, plan = self.world, self.plan
  if plan.unread then
    error("workload:check was called before", 2)
  end
  world.is_unchecked = false
  world:eventually("the faults end", function() return true end)
  local written, least = plan.written, world.now + 1
  local writes = world:run_until(function() return plan.written > written and world.now >= least end, RECOVERY)
  plan.unread = {}
  for i = 1, writes and plan.count // PER_KEY + 1 or 0 do
    plan.unread[i] = "k" .. i
  end
  local reads = world:run_until(function() return not plan.unread[1] end, RECOVERY)
  local ok, why = self.history:check(self.model)
  if not ok then
    error(why, 2)
  elseif not (writes and reads) then
    local name = writes and "read" or plan.model.write
    error(("%s does not succeed within %d s after the faults; its last error: %s"):format(name, RECOVERY,
      tostring(plan.errors[name] or "none, it does not return")), 2)
  end
end

---@param world lunode.sim.world
---@param addresses string[]
---@param model string
---@param options lunode.sim.workload_options
---@return lunode.sim.workload
function M.start(world, addresses, model, options)
  fields.check("cluster:workload", options, OPTIONS, 3)
  local count, protocol = options.clients or 3, options.protocol or "rpc"
  if not MODELS[model] then
    error(("cluster:workload: the model must be register, counter, set or list, got %s"):format(tostring(model)), 3)
  elseif math.type(count) ~= "integer" or count < 1 or count > 100 then
    error("cluster:workload: clients must be an integer from 1 to 100", 3)
  elseif protocol ~= "rpc" and protocol ~= "redis" and type(protocol) ~= "function" then
    error('cluster:workload: protocol must be "rpc", "redis" or a function', 3)
  elseif world.by_name.client1 then
    error("cluster:workload: a world can have one workload, and no other node named client1", 3)
  end
  local plan = {
    model = MODELS[model], addresses = addresses, protocol = protocol, history = histories.new { world = world },
    count = 0, written = 0, errors = {}, unread = nil,
    now = function() return world.now end,
    name = function(number)
      local node = world:get("client" .. number)
      return node.boot > 1 and ("%s.%d"):format(node.name, node.boot) or node.name
    end,
  }
  function plan.was_read(key)
    for i = #plan.unread, 1, -1 do
      if plan.unread[i] == key then
        table.remove(plan.unread, i)
      end
    end
  end
  for i = 1, count do
    world:node("client" .. i, client, { plan, i } --[[@as table]]).is_client = true
  end
  world.is_unchecked = options.check ~= false
  return setmetatable({ world = world, model = model, plan = plan, history = plan.history }, metatable)
end

return M
