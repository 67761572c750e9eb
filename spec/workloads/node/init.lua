-- The whole-product workload of custom nodes: script.lua under explored faults, while an operator reloads members,
-- restarts them with SIGTERM and changes the member list, and one member's Raft files are damaged. It checks that
--
-- - the register is linearizable, and the journal has each acknowledged entry once, at its place;
-- - each local write that was acknowledged, or made during a graceful shutdown, is on its member's disk;
-- - after a reload or a graceful stop, a member applies no entry again, unless it has warned of that;
-- - the leader's task runs on the leader, and nowhere else;
-- - each backup can be restored, with all that was acknowledged before it;
-- - after the faults, bursts of nested calls and bulk transfers succeed, one version of the script runs in each member,
--   and all members know and reach each other.

local backups = require "spec.workloads.node.backups"
local clients = require "spec.workloads.node.clients"
local common = require "spec.workloads.common"
local damage = require "spec.raft.damage"
local keys = require("lunode.sorted").keys

local M = {}

local SCRIPT = "spec/workloads/node/script.lua"
local CORE = { "n1", "n2", "n3" }
local DURATION, QUIET = 8, 2 -- seconds

local function is_running(node)
  return node.state == "up" or node.state == "paused"
end

-- Calls members from the clients' node at the same time, and waits for all. A job is { id, timeout, method, … }.
local function call_all(run, jobs)
  table.move(jobs, 1, #jobs, #run.jobs + 1, run.jobs)
  for _, job in ipairs(jobs) do
    assert(run.world:run_until(function() return job.is_done end, job[2] + 5), "a call does not time out")
  end
  return jobs
end

local function call(run, id, ...)
  local job = call_all(run, { { id, 15, ... } })[1]
  return job.result, job.err
end

-- ---------------------------------------------------------------- the operator

local actions = { backup = backups.make }

-- A member whose store has failed within an entry takes no new code until it is rebuilt.
local function may_refuse(run, err)
  return err:find "shutting down" or err:find "is broken"
    or run.victim and err:find(run.victim .. ": the state machine is in the middle of an entry", 1, true)
end

local function expect_saved(run, id, state, index)
  run.saved[id] = index and not state.is_unsaved and { state = state, index = index } or run.saved[id]
end

local function check_saved(run)
  for _, id in ipairs(keys(run.saved)) do
    local saved, member = run.saved[id], id ~= run.victim and run.cluster:get(id)
    assert(not member or member.state == saved.state or member.state.started_at >= saved.index,
      "entries are applied again after a reload or a graceful stop of " .. id)
  end
end

-- Reading a snapshot takes so little time that an action seldom coincides with it.
local function await_snapshot(run, id)
  local member = run.machine == "snapshot" and run.cluster:get(id)
  if member then
    local pieces = run.world:get(id).member.cluster.state
    run.world:run_until(function() return pieces.making end, 0.5)
  end
end

function actions.reload(run)
  if #run.cluster.ids == #CORE and not run.retired[1] then -- a member that joins with a lower version has to stop
    run.settings.version = run.settings.version + 1
  end
  local id = run.rng:chance(0.5) and run.rng:pick(CORE) or nil
  await_snapshot(run, id or CORE[1])
  local member = id and run.world:get(id).state == "up" and run.cluster:get(id)
  local index = member and member.state.raft and member.state.raft.applied
  local ok, err = run.cluster:reload(nil, { id = id })
  assert(ok or may_refuse(run, err), err)
  local node = id and run.world:get(id)
  if ok and index and run.cluster:get(id) == member and node.state == "up" and not node.member.is_stopping then
    expect_saved(run, id, member.state, index)
  end
end

function actions.failed_reload(run)
  local id = run.rng:pick(CORE)
  local member = run.world:get(id).state == "up" and run.cluster:get(id)
  if member then
    member.state.is_broken = true
    run.cluster:reload(nil, { id = id })
  end
end

function actions.restart(run)
  local world, id = run.world, run.rng:pick(CORE)
  local node, member = world:get(id), run.cluster:get(id)
  if not member then
    return
  end
  local boot, state = node.boot, member.state
  state.farewell = state.farewell or ("farewell%s%d"):format(id, boot) -- a drawn SIGTERM may have run `stop` already
  run.cluster:stop(id)
  if node.boot == boot and node.state == "ended" and node.exit_code == 0 then
    run.marks[#run.marks + 1] = { name = state.farewell, id = id }
    for _, name in ipairs(state.sessions) do
      run.marks[#run.marks + 1] = { name = name, id = id }
    end
    expect_saved(run, id, state, state.raft and state.raft.applied)
    world:sometimes("a graceful stop", true)
    world:run(run.rng:between(0, 0.3))
    if not is_running(node) then
      world:restart(id)
    end
  end
end

-- Always the same member, because Raft does not survive two that forget an entry.
function actions.damage(run)
  local world, rng = run.world, run.rng
  run.victim = run.victim or rng:pick(CORE)
  local node = world:get(run.victim)
  local member = node.state == "up" and run.cluster:get(run.victim)
  if member and member.state.raft and member.state.raft.applied > 0 then
    local how = rng:pick(keys(damage))
    if not how:find "^flipped" or rng:chance(0.7) then
      world:fault { kind = "crash", nodes = { run.victim }, duration = rng:between(0.01, 1) }
    end
    damage[how](node.disk, table.concat(node.disk.names, " "):match "(%S*raft)/log", rng, "journal")
    world:sometimes(("damage under a %s machine"):format(run.machine), true)
  end
end

local function set_members(run, ids)
  local ok, err = run.cluster:reload(nil, { members = ids })
  assert(ok or may_refuse(run, err), err)
  return ok
end

-- Adds a member, or takes it out of the list again. Raft drops it once the faults are over.
function actions.change_members(run)
  local ids = { table.unpack(CORE) }
  if #run.cluster.ids == #CORE then
    ids[#ids + 1] = "n" .. #CORE + #run.retired + 1
  else
    run.retired[#run.retired + 1] = run.cluster.ids[#CORE + 1]
  end
  set_members(run, ids)
end

local function operate(run)
  local world, rng, names = run.world, run.rng, {}
  for _, name in ipairs { "reload", "failed_reload", "restart", "change_members", "backup", "damage" } do
    for _ = 1, rng:pick { 0, 1, 1, 3 } do
      names[#names + 1] = name
    end
  end
  while names[1] and world.now < DURATION - QUIET do
    world:run(rng:between(0.01, 2, 2))
    check_saved(run)
    actions[rng:pick(names)](run)
  end
end

-- ---------------------------------------------------------------- the checks

local function retry(run, what, fn)
  local deadline, ok, why = run.world.now + 60, fn()
  while not ok and run.world.now < deadline do
    run.world:run(0.5)
    ok, why = fn()
  end
  assert(ok, ("%s: %s"):format(what, why))
end

local function retire(run, id)
  retry(run, id .. " cannot be removed", function()
    local change, err = { kind = "remove", id = id }, nil
    if run.machine ~= "none" then
      local leader = call(run, "n1", "leader")
      err = select(2, call(run, leader or "n1", "change", change))
    end
    local member = run.cluster:get "n1"
    for _, other in ipairs(member and member.members or { id }) do
      if other == id then
        return false, err
      end
    end
    -- The list also lacks the member while n1 has not yet applied its addition.
    return run.machine == "none" or getmetatable(member.state.raft).driver:was_removed(id), err
  end)
  if is_running(run.world:get(id)) then
    run.cluster:stop(id)
  end
end

local function check_members(run)
  local cluster = run.cluster
  local sorted = { table.unpack(cluster.ids) }
  table.sort(sorted) -- as nodes list them, with n10 before n2
  local wanted = table.concat(sorted, " ")
  retry(run, "the last reload fails", function() return set_members(run, cluster.ids) end)
  for _, id in ipairs(run.retired) do
    if run.machine ~= "none" then -- or else it might join after its removal was found unnecessary
      retry(run, id .. " does not join", function() return call(run, id, "journal") end)
    end
    retire(run, id)
  end
  for _, id in ipairs(cluster.ids) do
    retry(run, id .. " does not reach exactly the members " .. wanted, function()
      local reached, err = call(run, id, "reached")
      return reached == wanted, reached or err
    end)
    local member = cluster:get(id)
    assert(table.concat(member.members, " ") == wanted and (member.state.announced or wanted) == wanted,
      id .. " has not learned of a change of members")
    local status = run.machine ~= "none" and member.state.raft:status() or { digest_mismatches = 0 }
    assert(status.digest_mismatches == 0 and not run.world:get(id):output():find "have diverged",
      id .. " reports that a correct machine has diverged")
  end
end

local function check_load(run)
  local rng, jobs = run.rng, {}
  local count, size = rng:pick { 20, 20, 450 }, rng:pick { 0, 0, 10000 }
  for i, id in ipairs(CORE) do
    jobs[i] = { id, 60, "burst", count, size, 20 }
  end
  jobs[#jobs + 1] = { rng:pick(CORE), 60, "transfer", "last", rng:pick(CORE), 30, rng:pick { 10, 100000 } }
  for _, job in ipairs(call_all(run, jobs)) do
    assert(job.result, ("a %s fails in a healthy cluster: %s"):format(job[3], job.err))
  end
end

local function check_journal(run)
  local journal
  for _, id in ipairs(run.cluster.ids) do
    retry(run, id .. " cannot read the journal", function()
      local text, err = call(run, id, "journal")
      assert(not (journal and text) or text:sub(1, #journal) == journal, "the members' journals differ")
      journal = text or journal
      return text, err
    end)
  end
  retry(run, "a damaged member does not heal", function()
    local problem = run.victim and run.world:get(run.victim).member.runtime.health:problem()
    return not problem, problem
  end)
  local ends = {}
  for name, after in journal:gmatch "(%S+) ()" do
    assert(not ends[name], name .. " is in the journal twice")
    ends[name] = after - 1
  end
  for _, entry in ipairs(run.entries) do
    assert(not entry.length or entry.length == ends[entry.name], "an acknowledged entry is lost: " .. entry.name)
    assert(not (entry.is_refused and ends[entry.name]), "a refused entry is in the journal: " .. entry.name)
  end
  retry(run, "the journal takes no entry", function() return call(run, run.rng:pick(CORE), "append", "end") end)
  retry(run, "the leader's task does not run", function()
    return call(run, call(run, "n1", "leader") or "n1", "is_leading")
  end)
  retry(run, "the version does not rise", function()
    return call(run, "n1", "journal") and run.world:get "n1".member.cluster:applied_version() == run.settings.version
  end)
  return journal
end

---@param world lunode.sim.world
function M.run(world)
  local rng = world:stream "workload"
  local run = {
    world = world, rng = rng, core = CORE, machine = rng:pick { "none", "store", "snapshot" },
    pause = rng:pick { 0.01, 0.05 }, tokens = 0, marks = {}, entries = {}, jobs = {}, retired = {}, backups = {},
    saved = {},
  }
  run.machine = run.machine == "snapshot" and world:stream "machine":chance(0.5) and "table" or run.machine
  local strikes = rng:integer(0, 3)
  function run.on_mark(name, id)
    run.marks[#run.marks + 1] = { name = name, id = id }
    if strikes > 0 and world.now < DURATION - QUIET - 0.5 and rng:chance(0.02) then
      strikes = strikes - 1
      world:at(world.now, function()
        world:fault { kind = "crash", nodes = { id }, duration = 0.1 }
      end)
    end
  end
  run.settings = { machine = run.machine, version = 1 }
  run.cluster = world:cluster(SCRIPT, #CORE, { settings = run.settings })
  local workload = run.cluster:workload("register", { clients = 2 })
  world:node("clients", clients, { run })
  common.explore(world, { duration = DURATION, quiet = QUIET, nodes = CORE })
  operate(run)
  world:eventually("the faults end", function() return true end)
  run.is_over = true
  workload:check()
  check_members(run)
  check_saved(run)
  world:run(12) -- the calls that began during the faults end, and with them the old versions of the script
  check_load(run)
  for _, id in ipairs(CORE) do
    assert(call(run, id, "versions") == 1, "not exactly one version of the script runs in " .. id)
  end
  for _, mark in ipairs(run.marks) do
    assert(run.cluster:get(mark.id).store:get("mark/" .. mark.name),
      ("a write is lost: %s on %s"):format(mark.name, mark.id))
  end
  backups.check(run, run.machine ~= "none" and check_journal(run) or nil)
  backups.make_last(run)
  assert(#run.marks > 0, "no local write was acknowledged")
end

return M
