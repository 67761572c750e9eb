-- The whole-product workload of `lunode kv`. Each seed draws a topology, and uses all features together under faults.

local calls = require "spec.workloads.kv.calls"
local common = require "spec.workloads.common"
local deployments = require "spec.workloads.kv.deployment"
local health = require "spec.workloads.health"
local history = require "lunode.sim.history"
local kv_kit = require "spec.kv.sim_kit"
local list_append = require "spec.support.list_append"
local mixtures = require "spec.workloads.kv.mixtures"
local noise = require "spec.workloads.kv.noise"
local operator = require "spec.workloads.kv.operator"
local pipelines = require "spec.workloads.kv.pipelines"
local server = require "spec.workloads.kv.server"
local slot = require "lunode.slot"
local witness = require "spec.workloads.kv.witness"

local SECONDS, QUIET = 7, 2 -- heavy faults let few commands through, so some come afterwards

-- A node that syncs once a second may lose acknowledged writes in a power cut or when its disk fails.
local WITHOUT_DISK_FAULTS = { "kill", "pause", "reset", "slow_reader", "disk_latency", "clock_jump" }
local DAMAGE = { "read_error", "bit_rot", "file_cut", "file_lost" }
local WITH_DAMAGE = { "kill", "isolate", "reset" } -- few other kinds, so that most of these seeds draw damage

local function start_client(run, name, fn)
  run.clients[name] = true
  run.world:node(name, function()
    require("lunode.task").spawn(function()
      fn(run, name)
      run.clients[name] = nil
    end)
  end)
end

-- These two kinds of client make a fixed number of calls, so each is followed by another one.
local function append(run, name)
  for number = tonumber(name:match "%d+"), math.huge, 2 do
    list_append.run_client(math.tointeger(number), run.transactions, {
      places = run.deployment.places, keys = run.lists, rounds = 3, pause = 2 * run.pause,
    })
    if run.ends then
      return
    end
  end
end

local function use_registers(run, name)
  local told, count = {}, 0
  while not run.ends do
    count = count + 1
    local me = ("%s.%d."):format(name, count)
    kv_kit.client(me, run.histories, 8, 3, told, run.deployment.places)
    repeat
      require("lunode.task").sleep(0.1)
    until told[me].ok + told[me].refused + told[me].unknown == 8
  end
end

local function start_clients(run)
  for i = 1, 3 do
    start_client(run, "noise" .. i, noise.run)
  end
  start_client(run, "pipelines", pipelines.run)
  start_client(run, "numbers", calls.enumerate)
  start_client(run, "producer", calls.produce)
  start_client(run, "consumer", calls.consume)
  start_client(run, "subscriber", calls.subscribe)
  start_client(run, "operator", operator.run)
  for i = 1, 2 do
    start_client(run, "counter" .. i, calls.increment)
    start_client(run, "appender" .. i, append)
    start_client(run, "registers" .. i, use_registers)
  end
  if run.deployment.topology == "standalone" and not run.deployment.sync then
    start_client(run, "witnessed", witness.write)
    start_client(run, "witness1", witness.read)
    start_client(run, "witness2", witness.read)
  end
end

-- The simulator gives a store that grows a bound of 16 KiB.
local function has_grown(store)
  local stats = store:stats()
  return stats.frozen == 0 and stats.pending_bytes > 16 << 10
end

local function watch_rare_paths(run)
  local world = run.world
  for _, member in pairs(run.deployment.members) do
    local node = member.node
    if node and not node.closed then
      world:sometimes("a member is being repaired", node.health.state ~= "ok" and run.deployment.has_disk_damage)
      world:sometimes("keys are evicted", node.stats.evicted_keys > 0)
      world:sometimes("an overlay grows", not member.options.overlay and has_grown(node.db.store))
      world:sometimes("keys expire", node.db.expired > 0)
      world:sometimes("hash fields expire", node.db.expired_fields > 0)
      world:sometimes("hash fields expire across the switch to keys format 8",
        node.db.small_hash_deadlines and member.expired_in_7 and node.db.expired_fields > member.expired_in_7)
      member.expired_in_7 = not node.db.small_hash_deadlines and node.db.expired_fields > 0 and node.db.expired_fields
        or member.expired_in_7
      world:sometimes("a script runs in slices", node.lasting and not node.lasting.is_hold)
      world:sometimes("an entry waits for a recording", node.cluster and node.writes.applier.waiting_since)
      world:sometimes("a command sends heartbeats", node.cluster and node.writes.long_commands.announced > 0)
      world:sometimes("slots with keys move", node.groups and node.groups.ownership:find "leaving" and node.db.keys > 0)
      world:sometimes("a transaction locks slots", node.groups and node.groups:has_locks())
    end
  end
  world:at(world.now + 0.02, watch_rare_paths, run)
end

-- Small values of these thresholds split a pipeline on purpose.
local SPLITTING = {
  "kv trial bytes", "kv proposal bytes", "kv queued bytes", "kv waiting commands", "kv buffered replies",
}

local function check_cost(run)
  local world, deployment = run.world, run.deployment
  local rng, key = world:stream "cost", "{cost}"
  for _, name in ipairs(world.conditions.buggify and SPLITTING or {}) do
    if world.conditions.buggify.value(name, false, true) then
      return
    end
  end
  for _, group in ipairs(deployment.groups) do
    local leader, mixture = deployment:leader(group), rng:pick(mixtures.ALL)
    if leader.cluster and not deployment:has_lost_data()
      and (not leader.groups or not mixture.is_unsharded and leader.groups.ownership.served[slot.of(key)]) then
      local place = { host = rng:pick(deployment:ids(group)), port = server.PORT, patience = 10 }
      mixtures.check_cost(world, leader, place, mixture, key, { "NEXT", "RPUSH", key })
      world:sometimes("the cost of a mixture is checked", true)
    end
  end
end

local function check_histories(run, ask)
  calls.check(run, ask)
  list_append.check(run.transactions, run.lists, ask)
  assert(run.histories.register:check(kv_kit.register))
  assert(run.histories.counter:check "counter")
  assert(run.histories.list:check "list")
end

local function check(run)
  local world, deployment = run.world, run.deployment
  local function ask(words)
    local place = { host = deployment:ids(deployment.groups[1])[1], port = server.PORT, patience = 10 }
    local reply = kv_kit.ask_at(world, place, words)[1]
    assert(reply ~= nil and not (type(reply) == "table" and reply.err),
      ("the deployment does not serve %s: %s"):format(words[1], reply and reply.err or "no reply"))
    return reply
  end
  if deployment:cannot_bootstrap() then
    return check_histories(run, function() -- it has no data, so it must have acknowledged nothing
      return {}
    end)
  end
  deployment:settle()
  world:run(1) -- for groups to learn each other's leaders, and for transactions in doubt
  deployment:settle()
  check_histories(run, ask)
  for _, key in ipairs(run.lists) do
    -- Custom commands are refused until a member that died before it could report its version is removed.
    ask(deployment:has_lost_data() and { "SET", key, "still serves" } or { "RUN", "SET", key, "still serves" })
    assert(ask { "GET", key } == "still serves")
  end
  check_cost(run)
  deployment:settle()
  deployment:check()
  if not deployment.has_disk_damage then
    ask { "SAVE" } -- during the faults, any backup may fail
  end
  run.health:check_lasting_fault(not deployment.etcd and deployment:ids(deployment.groups[1]) or {}, function(id)
    return kv_kit.ask_at(world, { host = id, port = server.PORT, patience = 5 }, { "DEL", "absent" })[1] == 0
  end)
end

---@param world lunode.sim.world
return function(world)
  local watch = health.watch(world)
  local deployment, rng = deployments.new(world), world:stream "workload"
  local tag = deployment.topology == "sharded" and "{lists}" or ""
  local run = {
    world = world, deployment = deployment, ends = false, clients = {}, calls = calls.new(),
    pause = rng:pick { 0.1, 0.2 }, -- the longest time between two pipelines of a client
    types = rng:chance(0.3) and noise.TYPES or { rng:pick(noise.TYPES), rng:pick(noise.TYPES) },
    has_databases = not deployment.etcd and rng:chance(0.3),
    lists = { tag .. "w", tag .. "x", tag .. "y", tag .. "z" }, transactions = history.new { world = world },
    histories = {}, health = watch, witness = witness.new(),
  }
  if deployment.switch_at then
    run.types = { "hash", run.types[1] } -- the type whose rows change with the format
  end
  for _, model in ipairs { "register", "counter", "list" } do
    run.histories[model] = history.new { world = world }
  end
  world:sometimes("the topology is " .. deployment.topology, true)
  common.explore(world, {
    duration = SECONDS, quiet = QUIET, also = deployment.has_disk_damage and DAMAGE or nil,
    kinds = deployment.sync == "everysec" and WITHOUT_DISK_FAULTS or deployment.has_disk_damage and WITH_DAMAGE or nil,
  })
  start_clients(run)
  watch_rare_paths(run)
  world:run(SECONDS)
  run.ends = true
  world:eventually("all clients finish", function()
    return not next(run.clients), next(run.clients)
  end, 200) -- a removed member may let each command of a pipeline wait three seconds for a leader
  check(run)
end
