-- Histories of nondeterministic handlers are linearizable through failovers, slot moves and reloads. The simulator also
-- compares the members' rows after each entry, and checks each definite error.

local history = require "lunode.sim.history"
local kit = require "spec.service.kit"
local slot = require "lunode.slot"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local KEYS = { "a", "b" }
local SECONDS = 4 -- of load
local SLOW = 6000 -- steps of a handler, which then takes several time slices
local FAULTS = { "split", "one_way", "reset", "kill", "crash", "pause", "disk_latency", "latency", "clock_jump" }

-- The state is the last link; after a write with an unknown outcome it is any link that no caller has got.
local function model_of(operations)
  local UNSEEN, acknowledged = "?", { none = true, torn = true, changed = true }
  for _, op in ipairs(operations) do
    acknowledged[op.name == "extend" and op.status == "ok" and op.result[2] or "none"] = true
  end
  return {
    init = "none",
    step = function(state, op)
      if not op.known then
        return true, op.name == "extend" and UNSEEN or state
      end
      local found = op.name == "extend" and op.result[1] or op.result
      local is_legal = found == state or state == UNSEEN and not acknowledged[found]
      return is_legal, op.name == "extend" and op.result[2] or found
    end,
  }
end

local function call_once(h, process, call)
  local random = require("lunode.loop").random
  local key, name = KEYS[random(1, #KEYS)], ({ "extend", "extend", "extend", "look", "refuse", "read" })[random(1, 6)]
  h:attempt(process, name, key, {}, function()
    local result, err = call(name, { key, random(1, 8) == 1 and SLOW or 0 })
    if err and err.code == "ESEEN" then
      return err.message
    end
    return result, err
  end)
end

-- Two tasks of a client that retries with request ids, and a plain RPC caller for each member.
local function start_clients(cluster, h, ends)
  return cluster:spawn(function(client)
    local loop, rpc, task, tasks = require "lunode.loop", require "lunode.rpc", require "lunode.task", {}
    local function work(process, call)
      while loop.now() < ends do
        call_once(h, process, call)
        task.sleep(loop.random(0, 3) == 0 and 0 or loop.random(1, 400) / 1000)
      end
    end
    for i = 1, 2 do
      tasks[i] = task.spawn(work, "client" .. i, function(name, args)
        return client:call(name, args, { timeout = i == 1 and 0.7 or 20 })
      end)
    end
    for _, address in ipairs(cluster.addresses) do
      tasks[#tasks + 1] = task.spawn(function()
        local peer <close> = rpc.peer(address)
        work(address, function(name, args)
          return peer:call(name, args, { timeout = 3 })
        end)
      end)
    end
    for _, one in ipairs(tasks) do
      one:join()
    end
  end)
end

local function source(version, is_spread)
  return (tmp.read "spec/service/erratic.lua":gsub("= 1, false", ("= %d, %s"):format(version, is_spread)))
end

local function reload(cluster, is_spread)
  for _, name in ipairs(cluster.names) do
    cluster.files[name] = source(2, is_spread)
    -- A paused member gets the request when it resumes. It may be the only one of its group.
    if cluster:member(name) or cluster.members[name] and cluster.world:get(name).state == "paused" then
      cluster:reload(name)
    end
  end
end

local function depose_leader(cluster, names, rng)
  local leader = cluster:roles(names)
  cluster:till("a write in flight", function() -- or the end of the load
    return cluster.members[leader].writer.flight[1] or cluster.world.now > cluster.ends
  end)
  local partition = rng:integer(1, 2) == 1 and cluster:isolate(leader, names)
    or cluster.world:fault { kind = rng:pick { "crash", "pause" }, nodes = { leader } }
  cluster.world:at(cluster.world.now + rng:integer(300, 1500) / 1000, partition.stop, partition)
end

local function run(world, is_spread)
  local rng, h = world:stream "history", history.new { world = world }
  local cluster = kit.start(world, tmp.write(tmp.dir() .. "/erratic.lua", source(1, is_spread)), {
    members = is_spread and { g1 = 3, g2 = 1 } or 3, step_seconds = 0.0005, is_pipelined = rng:integer(1, 4) > 1,
    entry_bytes = rng:pick { 200, 1000, 1 << 20 },
  })
  local first = table.move(cluster.names, 1, 3, 1, {})
  if is_spread then
    cluster.groups:order("add-group", "g1")
  end
  cluster:settle(first)
  cluster.ends = world.now + SECONDS
  local clients = start_clients(cluster, h, cluster.ends)
  world:swarm { duration = SECONDS, quiet = 1, intensity = 4, kinds = FAULTS, nodes = cluster.names }
  world:at(world.now + rng:integer(0, SECONDS * 800) / 1000, reload, cluster, is_spread)
  if is_spread then
    cluster.groups:order("move", slot.of "a" .. "," .. slot.of "b", "g2")
  end
  world:run(rng:integer(0, 1000) / 1000)
  depose_leader(cluster, first, rng)
  if is_spread then
    cluster:wait_for_moves()
    cluster:move("a", "g1")
  end
  cluster:wait(clients)
  world:heal()
  cluster:run(function(client)
    for _, key in ipairs(KEYS) do
      assert(h:attempt("last", "extend", key, {}, function()
        return client:extend(key)
      end))
    end
  end)
  cluster:till("the new code", function()
    return cluster.members[first[1]].machine.version == 2
  end)
  assert(h:check(model_of(h.operations)))
end

describe("a history of nondeterministic handlers", function()
  sim_it("is linearizable through failovers and a reload", { seeds = 1, full = 500 }, function(world)
    run(world, false)
  end)

  sim_it("is linearizable through failovers, slot moves and a reload", { seeds = 1, full = 500 }, function(world)
    run(world, true)
  end)
end)
