-- A workload of faults that last, and that meet each other and the repairs that they cause, for kv and for a service.
-- Each seed draws a few steps. After each of them, beside the properties of ../health.lua:
--
--   * a healthy cluster gives writes the right time
--   * an acknowledged write that a fault has left on some disk is still on one
--   * a row that was wrong on one member is wrong on no other
--
-- At the end, no member may stay outdated while all others are healthy.

local directories = require "lunode.sim.os.directory"
local health = require "spec.workloads.health"
local kit = require "spec.raft.health_kit"
local sorted = require "lunode.sorted"

local STEPS = 6
local SETTLE = health.SETTLE

local function is_up(run, name)
  local node = run.cluster:node(name)
  return node and not node.cluster.closed and node.cluster.core and node
end

-- ---------------------------------------------------------------- the copies of acknowledged writes

local function add_copies(run, copies, store)
  for key in pairs(run.written) do
    local value = store:get(run.cluster.row(key))
    copies[key] = copies[key] or value and not value:find("wrong", 1, true) or nil
  end
end

-- A member that is down has what it had when it stopped.
local function look_at(run, name)
  local node, copies = is_up(run, name), {}
  if not node then
    return
  end
  add_copies(run, copies, node.cluster.store)
  if run.world:get(name).disk:find "data/data-kept" then
    run.cluster:inside(name, function(_, load)
      local kept <close> = assert(load("lunode.store").open("data/data-kept", { create = false, for_node = true }))
      add_copies(run, copies, kept)
    end)
  end
  run.copies[name] = copies
end

local function has_copy(run, key)
  for _, copies in pairs(run.copies) do
    if copies[key] then
      return true
    end
  end
end

-- A fault destroys a member's store, and with it the writes that no other member has.
local function forget(run, name)
  run.copies[name] = {}
  for key in pairs(run.written) do
    run.written[key] = has_copy(run, key)
  end
end

local function check_copies(run)
  local wrong = 0
  for _, name in ipairs(run.cluster.names) do
    look_at(run, name)
    local node = is_up(run, name)
    wrong = wrong + (node and node.cluster.store:get(run.cluster.row "k") == run.cluster.encode "wrong" and 1 or 0)
  end
  assert(wrong <= 1, "a repair has copied a wrong row")
  for key in pairs(run.written) do
    assert(has_copy(run, key), "the last copy of an acknowledged write is gone")
  end
end

-- ---------------------------------------------------------------- progress

local function write(run, name)
  run.count = run.count + 1
  local key, is_done = "w" .. run.count, nil
  local has_ended = pcall(function() -- the client gives up after 40 s
    is_done = run.cluster:append(name, key, "v")
  end)
  run.written[key] = has_ended and is_done and true or nil
  return run.written[key]
end

local function check_progress(run)
  run.health:check_progress(run.cluster.names, function(name)
    local world, began = run.world, run.world.now
    if write(run, name) then
      local time = -math.huge
      for _, other in ipairs(run.cluster.names) do -- a follower that has forwarded the write may not have applied it
        local node = run.cluster:node(other)
        time = node and math.max(time, node.cluster.time / 1000 - run.epoch) or time
      end
      assert(time > began - 2 and time < world.now + 2, "one wrong clock has set the time of a write")
      return true
    end
  end)
end

local function is_left_out(run)
  local counts = {}
  for _, name in ipairs(run.cluster.names) do
    local state = name ~= run.stalled and run.cluster:state(name) or "down"
    counts[state] = (counts[state] or 0) + 1
  end
  return counts.outdated == 1 and counts.ok == #run.cluster.names - 1
end

-- ---------------------------------------------------------------- steps

local function stop(run, name)
  look_at(run, name)
  run.world:get(name):signal "TERM"
  run.world:run_until(function()
    return run.world:get(name).state ~= "up"
  end, 10)
  run.world:kill(name)
end

local function start(run, name)
  run.world:restart(name)
end

-- Each gets a member that is up. Faults that can outvote a member, or its clock, happen once.
local steps = { stop = stop }

function steps.stall(run, name)
  run.stalled = run.stalled or name
  run.world:fault { kind = "disk_stall", nodes = { run.stalled }, duration = 1000 }
end

function steps.skew(run, name)
  run.skewed = run.skewed or name
  run.world:jump_clock(run.skewed, run.rng:pick { -600, -600, 600 })
end

function steps.falsify(run, name)
  if not run.is_falsified and run.copies[name].k then
    run.is_falsified, run.copies[name].k = true, nil
    run.health:falsify(run.cluster:node(name).cluster.store, run.cluster.row "k", run.cluster.encode "wrong")
    run.written.k = has_copy(run, "k")
  end
end

local function damage(run, name, row)
  stop(run, name)
  forget(run, name)
  run.cluster:rot(name, row)
  start(run, name)
end

function steps.rot(run, name)
  damage(run, name, run.cluster.row "other")
end

function steps.lose_store(run, name)
  damage(run, name, run.cluster.first_row)
end

-- Each returns a function that takes away what the member writes from now on.
local function roll_back(run, name)
  local older = run.world:fault { kind = "disk_rollback", nodes = { name } }
  run.health.may_lose_entries = true
  return function()
    older:stop()
  end
end

local function cut_log(run, name)
  local journal, sizes = run.world:get(name).disk:find "data/log (log)", {}
  local view = directories.view(journal)
  for file, id in pairs(view.names) do
    sizes[file] = file:find "%.log$" and view.inodes[id].used or nil
  end
  return function()
    view = directories.view(journal)
    for _, file in ipairs(sorted.keys(sizes)) do
      if view.names[file] and view.inodes[view.names[file]].used > sizes[file] then
        return directories.cut_file(journal, file, sizes[file])
      end
    end
  end
end

-- Each of the other members may stop, or start.
local function toggle_others(run, name, chance)
  for _, other in ipairs(run.cluster.names) do
    if other ~= name and run.rng:chance(chance) then
      (is_up(run, other) and stop or start)(run, other)
    end
  end
end

local function change(run, kind, id)
  local wanted = { kind = kind, id = id, address = kind == "add" and id .. ":7001" or nil }
  for _ = 1, 20 do
    local refusal = run.cluster:change(run.cluster:roles(), wanted)
    run.world:run(0.5)
    if not refusal then
      return
    end
  end
  error(("a healthy cluster refuses to %s %s"):format(kind, id))
end

-- Two voters join, and may replace the others.
local function change_members(run, name)
  local old, is_replacing = { table.unpack(run.cluster.names) }, run.rng:chance(0.3)
  run.cluster.names = { "n4", "n5", table.unpack(old) }
  run.cluster.kit:add "n4"
  run.cluster.kit:add "n5"
  for _, id in ipairs { "n4", "n5" } do
    change(run, "add", id)
    change(run, "promote", id)
  end
  for _, id in ipairs(is_replacing and old or {}) do
    if id ~= name then
      change(run, "remove", id)
      run.world:kill(id)
      run.copies[id] = nil
    end
  end
  run.cluster.names = is_replacing and { "n4", "n5", name } or run.cluster.names
end

-- The member loses its latest writes. Any of the others may be down when they are written, and when it returns.
function steps.restore(run, name, lose)
  toggle_others(run, name, 0.4)
  run.world:run(1)
  lose = lose or run.loss(run, name)
  write(run, name)
  run.world:run(0.3)
  for _, other in ipairs(run.cluster.names) do
    look_at(run, other)
  end
  run.world:kill(name)
  forget(run, name)
  toggle_others(run, name, 0.7)
  lose()
  start(run, name)
end

function steps.verify(run, name)
  run.cluster:inside(name, function(node)
    node.admin:verify(nil, function() end)
  end)
end

function steps.transfer(run, name)
  run.cluster:change(name, { kind = "transfer", id = name })
end

local FAULTS = { "stop", "stall", "skew", "falsify", "rot", "lose_store", "restore" }

---@param world lunode.sim.world
return function(world)
  world.checks.replicas = nil -- the simulator would report the wrong row itself
  local rng, watch = world:stream "workload", health.watch(world)
  local kind = rng:pick { "kv", "service" }
  local cluster = kit.start(world, kind)
  local run = {
    world = world, rng = rng, cluster = cluster, written = { k = true }, copies = {}, count = 0, health = watch,
    loss = world:stream("loss"):pick { roll_back, cut_log },
    epoch = world:get("n1"):wall_clock(world.now) - world.now,
  }
  -- With few kinds in a seed, each pair of them meets often.
  local first, second = rng:pick(FAULTS), rng:pick(FAULTS)
  local mix = { first, first, second, second, "verify", "transfer" }
  check_copies(run)
  if kind == "kv" and world:stream("membership"):chance(0.4) then -- a member's lost entries include the changes
    local name = rng:pick(cluster.names)
    local lose = cut_log(run, name)
    change_members(run, name)
    steps.restore(run, name, lose)
    world:run(SETTLE)
    check_copies(run)
  end
  for _ = 1, STEPS do
    local name, step = rng:pick(cluster.names), rng:pick(mix)
    if not is_up(run, name) then
      start(run, name)
    elseif name ~= run.stalled then -- it could not stop gracefully
      steps[step](run, name)
    end
    local pause = rng:pick { 0.5, SETTLE }
    world:run(pause)
    if pause == SETTLE then
      check_progress(run)
      world:run(0.2)
    end
    check_copies(run)
  end
  for _, name in ipairs(cluster.names) do
    if not is_up(run, name) then
      start(run, name)
    end
  end
  world:run(SETTLE)
  check_progress(run)
  world:run(0.2)
  check_copies(run)
  assert(world:run_until(function()
    return not is_left_out(run)
  end, 60), "a member stays outdated although all others are healthy")
end
