-- One run of the whole-product workload of services. The seed draws the topology, the faults, and which actions the
-- clients and the operator use: leaving features out at random makes the others meet more often.

local common = require "spec.workloads.common"
local damage = require "spec.workloads.service.damage"
local deployments = require "spec.workloads.service.deployment"
local finale = require "spec.workloads.service.finale"
local health = require "spec.workloads.health"
local indexes = require "lunode.service.state.indexes"
local journals = require "spec.workloads.service.journal"
local operator = require "spec.workloads.service.operator"

local M = {}

local SECONDS = 8 -- of load and faults

-- A list in which some names are missing, and others are repeated. It has the required ones in any case.
local function draw_mix(rng, names, required)
  local mix, share = { table.unpack(required) }, rng:pick { 0.3, 0.6, 1 }
  for _, name in ipairs(names) do
    for _ = 1, rng:chance(share) and rng:pick { 1, 1, 3 } or 0 do
      mix[#mix + 1] = name
    end
  end
  return mix
end

-- The main chunk of the clients' node.
local function clients_main(run, mix_of)
  local clients, task = require "spec.workloads.service.clients", require "lunode.task"
  require("lunode.loop").signal("USR1", function()
    while run.inbox[1] do
      task.spawn(table.unpack(table.remove(run.inbox, 1)))
    end
  end)
  local mix = mix_of(run.rng, clients.ACTIONS, { "append", "lease", "peek", "burst" })
  for _ = 1, run.deployment.groups and run.rng:chance(0.6) and #mix or 0 do -- so that rows expire during short moves
    mix[#mix + 1] = "lease"
  end
  for i = 1, run.rng:chance(0.35) and #mix or 0 do -- few calls are otherwise in flight together
    mix[#mix + 1] = i % 3 == 0 and "pipeline" or "burst"
  end
  for _ = 1, run.rng:integer(2, 6) do
    run.spawn(clients.call, run, mix)
  end
  for i = 1, run.rng:integer(1, 3) do
    run.watchers[i] = { key = run.keys[i] or run.keys[1], rows = {} }
    task.spawn(clients.watch, run, run.watchers[i])
  end
end

local function start_clients(run)
  -- Runs a function in a task of the clients' node, soon.
  function run.spawn(fn, ...)
    run.tasks = run.tasks + 1
    table.insert(run.inbox, { function(...)
      fn(...)
      run.tasks = run.tasks - 1
    end, ... })
    run.world:at(run.world.now, run.node.signal, run.node, "USR1")
  end
  run.node = run.world:node("clients", clients_main, { run, draw_mix })
end

-- Calls `fn` before each call of a method.
local function precede(object, name, fn)
  local method = assert(object[name], name)
  object[name] = function(...)
    fn(...)
    return method(...)
  end
end

local function observe_member(world, member)
  local writer, executor, machine = member.writer, member.executor, member.machine
  precede(writer, "was_replaced", function()
    world:sometimes("a deposed leader with writes in flight installs a snapshot", writer.flight[1])
  end)
  precede(executor, "abort", function()
    world:sometimes("a suspended operation is aborted", executor.is_suspended)
  end)
  precede(writer, "was_applied", function()
    world:sometimes("batches are pipelined", writer.flight[2])
    world:sometimes("a deposed leader learns that its write has committed", writer.lost_at)
    world:sometimes("calls run during an online migration", machine.is_migrating and writer.flight[1])
    world:sometimes("calls run while an index is filled", writer.flight[1] and next(indexes.filling(machine)))
    world:sometimes("a member applies entries without the code", machine.code_failure)
  end)
  precede(member, "submit", function(_, _, first, last, _, _, conn)
    world:sometimes("RPC calls are admitted together", last > first and conn.gate)
    world:sometimes("RPC calls wait for those of their connection", conn and conn.gate and conn.queue.first)
    world:sometimes("a connection is paused by its queue of calls", conn and conn.crowded)
  end)
  precede(member.ledger, "finish_all", function(_, list, last)
    world:sometimes("a call ends on a full connection", last > 0 and list[last].conn and list[last].conn.full)
  end)
  local serving, has_served = member.serving, false
  precede(serving, "look", function()
    local is_open = false
    for _, set in pairs { serving.set, serving.previous } do
      local listener = set.listeners["0.0.0.0:81"]
      is_open = is_open or listener and listener.object.listener:sock() ~= nil
    end
    has_served = serving.code and (has_served or serving.set and not serving.start)
    assert(is_open or not has_served or serving.is_stopped, "a reload has closed the port of serve")
    world:sometimes("the old listeners outlive a new serve", serving.previous and serving.failure)
  end)
  precede(writer, "role_changed", function(_, role)
    world:sometimes("a leader is deposed between the parts of a write set", role ~= "leader" and writer.sending)
  end)
end

-- Declares the rare situations that a search should reach.
local function observe(world)
  for _, name in ipairs {
    "a backup is restored", "a corrupt member is found", "a deleted user is refused", "a watcher's cursor is refused",
    "a member returns with an older disk", "failed work is retried", "the operator's remove succeeds",
    "a rehearsal rejects new code",
  } do
    world:sometimes(name, false)
  end
  world:on_load(function(_, name, module)
    local start = name == "lunode.service.member" and module.start
    if start then
      function module.start(...)
        local member, err, code = start(...)
        if member then
          observe_member(world, member)
        end
        return member, err, code
      end
    end
  end)
end

-- Under faults the first slots can take the whole run to be assigned. The restart lets members take the thresholds that
-- `explore` is about to draw.
local function bootstrap(deployment)
  local world = deployment.world
  deployment.groups:order("add-group", "g1")
  assert(world:run_until(function()
    return deployment.groups:are_settled()
  end))
  for _, name in ipairs(deployment.names) do
    world:kill(name)
  end
  world:run(15) -- for the controller's lease to expire
  for _, name in ipairs(deployment.names) do -- at different times, or the groups' timers would run in step
    world:at(world.now + world:stream("starts"):float(), world.restart, world, name)
  end
  return true
end

-- `explore` makes a clock jump rarely, and not for long.
local function misadjust_clock(world, names)
  local rng = world:stream "wrong clock"
  if rng:chance(0.1) then
    local name, seconds = rng:pick(names), rng:pick { -1, 1, 1 } * rng:spread(0.5, 200)
    world:at(world.now + rng:between(0, SECONDS), function()
      world:jump_clock(name, seconds)
    end)
  end
end

---@param world lunode.sim.world
---@param topology? "standalone"|"replicated"|"sharded"  (default: drawn)
function M.run(world, topology)
  local rng = world:stream "workload"
  local drawn = rng:pick { "standalone", "replicated", "replicated", "replicated", "replicated", "sharded", "sharded",
    "sharded" }
  observe(world)
  local watch = health.watch(world)
  local deployment = deployments.start(world, rng, topology or drawn)
  local is_bootstrapped = deployment.groups and rng:chance(0.85) and bootstrap(deployment)
  local run = {
    world = world, rng = rng, deployment = deployment, journal = journals.new(deployment), ends = world.now + SECONDS,
    keys = table.move(journals.KEYS, 1, rng:integer(1, 3), 1, {}), inbox = {}, tasks = 0, watchers = {}, users = 0,
    shadows = {}, health = watch,
    pause = rng:spread(0.05, 0.5), slowness = rng:pick { 0, 0.1, 0.4 },
    brief_rows = rng:pick { 0, 20, deployment.groups and 20 or 0 },
  }
  local targets = table.move(deployment.names, 1, #deployment.names, 1, {})
  local also = damage.draw(run)
  if deployment.groups and not also and rng:chance(0.3) then
    targets[#targets + 1] = deployment.groups.etcd.nodes[1].name
  end
  common.explore(world, { duration = SECONDS, quiet = 0.5, nodes = targets, also = also })
  misadjust_clock(world, deployment.names)
  start_clients(run)
  if deployment.groups and not is_bootstrapped then
    deployment.groups:order("add-group", "g1")
  end
  local usual = deployment.groups and "move" or "depose"
  operator.operate(run, draw_mix(rng, operator.ACTIONS, { usual, usual }))
  world:eventually("all calls end", function()
    return run.tasks == 0
  end)
  world:heal()
  run.journal:end_load()
  finale.check(run)
end

return M
