-- Draws deploys of a replicated machine, by reloads or restarts and under load: edits, new versions, rollbacks, refused
-- scripts, and the move from snapshots into a store. The state must be the sum of the entries on every member.

local collections = require "lunode.util.collections"
local expect = require("spec.workloads.deploys.model").expect
local tmp = require "lunode.test.tmp"

local DEPLOYS = 5

-- Errors name the script's path, so a replay has the same transcript only in the same directory.
local DIR = tmp.dir()

-- Each entry adds its version. The count makes it visible if one is applied twice, or not at all.
local SOURCE = [[
local release, version, has_store, flaw = %d, %d, %s, %q
return require("lunode.node").define { name = "sum", start = function(self)
  local seen, text, rows = require("lunode.loop").seen, "0 0", nil
  local function get() return rows and rows:get "state" or text end
  local function set(new) if rows then rows:put("state", new) else text = new end end
  local raft = self:replicate {
    version = version, forward = true,
    apply = function(entry)
      local count, sum = get():match "(%%d+) (%%d+)"
      set(("%%d %%d"):format(count + 1, sum + entry.version))
      seen.apply(entry, get(), release, version)
    end,
    restore = function(pieces) set(pieces()) end,
    snapshot = not has_store and get or nil,
    attach = has_store and function(store) rows = store return true end or nil,
  }
  require("lunode.loop").timer(0, function()
    seen.release, seen.state = release, get()
    return seen.is_loaded() and raft:propose("", function() end)
  end, 0.2)
  assert(flaw ~= "start", "a typo")
end }]]

local function install(app)
  return tmp.write(DIR .. "/sum.lua", SOURCE:format(app.release, app.version, app.has_store, app.flaw or ""))
end

-- What the script of a member reports. `saved` is the last entry before its latest reload or clean stop.
local function observer(run)
  local seen = { applied = 0, saved = 0, is_loaded = function() return not run.ends end }
  function seen.apply(entry, state, release, version)
    run.states[entry.index] = run.states[entry.index] or state
    run.violation = run.violation or run.states[entry.index] ~= state and "the states differ"
      or entry.index <= seen.saved and "an entry was applied again after a reload or a clean stop"
      or entry.version > version and "an entry has a version that a member lacks"
      or run.refused[release] and "a refused deploy took effect"
    seen.applied, run.last = entry.index, math.max(run.last, entry.index)
    run.version = math.max(run.version, entry.version)
  end
  return seen
end

local function expect_running(run, what, app)
  for _, id in ipairs(run.cluster.ids) do
    local seen, last = run.seen[id], run.last
    seen.release = nil
    run.world:eventually(id .. " applies entries", function() return seen.release and seen.applied > last end)
    expect(what, app.release, seen.release)
  end
end

local function restart(run, id)
  local world, seen, how = run.world, run.seen[id], run.random:pick { "stop", "kill", "crash" }
  if how == "stop" then
    run.cluster:stop(id)
    seen.saved = seen.applied
  else
    world[how](world, id)
  end
  world:run(run.random:pick { 0, 0, 2 })
  world:restart(id)
end

local function reload(run, app, refusal)
  local applied = {}
  for id, seen in pairs(run.seen) do -- in any order
    applied[id] = seen.applied
  end
  local ok, err = run.cluster:reload()
  assert(refusal and (err or ""):find(refusal, 1, true) or ok and not refusal,
    ("a reload has the outcome %s, not %s"):format(err, refusal))
  for id, seen in pairs(run.seen) do -- in any order
    seen.saved = ok and applied[id] or seen.saved
  end
  install(ok and app or run.app)
  if run.random:chance(0.3) then
    restart(run, run.random:pick(run.cluster.ids))
  end
  expect_running(run, ok and "exit code 0 was wrong" or "a refused deploy took effect", ok and app or run.app)
end

-- The power may fail at any moment of a move.
local function restart_all(run, app, crashes)
  local world = run.world
  for _, id in ipairs(run.cluster.ids) do
    restart(run, id)
  end
  for _ = 1, crashes do
    local id = run.random:pick(run.cluster.ids)
    world:run(run.random:between(0, run.random:pick { 0.02, 0.2, 2 }))
    world:crash(id)
    world:restart(id)
  end
  if crashes > 0 then -- the members refuse a release whose `start` seems to have ended the leader
    world:run(10)
    assert(run.cluster:reload())
  end
  world:run(10)
  expect_running(run, "a restart keeps the old code", app)
end

local function deploy(run, release, is_move)
  local app, refusal = collections.merge({}, run.app), nil
  local kind = is_move and "raise" or run.random:pick { "edit", "raise", "flaw", "roll back" }
  app.release, app.has_store = release, app.has_store or is_move
  if kind == "raise" then
    app.version = app.version + 1
  elseif kind == "flaw" then
    app.flaw, refusal, run.refused[release] = "start", "a typo", true
  elseif kind == "roll back" and run.before then
    app = run.before
    refusal = app.version < run.version and "cannot be lowered"
  end
  install(app)
  if refusal or not is_move and run.random:chance(0.7) then
    reload(run, app, refusal)
  else
    restart_all(run, app, is_move and run.random:integer(0, 3) or 0)
  end
  if not refusal then
    run.before, run.app = run.app, app
    run.world:eventually("the version rises", function() return run.version == app.version end)
    run.world:run(0.5)
  end
end

return function(world)
  local run = {
    world = world, random = world:stream "deploys", seen = {}, states = {}, refused = {}, last = 0, version = 1,
    app = { release = 0, version = 1, has_store = false },
  }
  world:on_load(function(host, name, module)
    if name == "lunode.loop" then
      module.seen = run.seen[host.name]
    end
  end)
  world:always("the machine is consistent", function() return not run.violation, run.violation end)
  run.cluster = world:cluster(install(run.app), run.random:pick { 1, 3, 3, 3 })
  for _, id in ipairs(run.cluster.ids) do
    run.seen[id] = observer(run)
  end
  expect_running(run, "the first script does not run", run.app)
  local moves_at = run.random:integer(1, DEPLOYS + 1)
  for release = 1, DEPLOYS do
    deploy(run, release, release == moves_at)
  end
  run.ends = true
  for _, id in ipairs(run.cluster.ids) do
    world:eventually(id .. " has the last state", function() return run.seen[id].state == run.states[run.last] end)
  end
end
