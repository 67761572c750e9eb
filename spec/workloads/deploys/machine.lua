-- Draws deploys of a replicated machine, member by member and under load: edits, new versions, rollbacks, refused
-- scripts, and the move from snapshots into a store. The state must be the sum of the entries on every member.

local collections = require "lunode.collections"
local expect = require("spec.workloads.deploys.model").expect
local tmp = require "lunode.test.tmp"

local DEPLOYS = 5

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
    restore = function(pieces)
      set(pieces())
      assert(flaw ~= "restore", "a typo")
    end,
    snapshot = not has_store and get or nil,
    attach = has_store and function(store) rows = store return true end or nil,
  }
  require("lunode.loop").timer(0, function()
    seen.release, seen.state = release, get()
    return seen.is_loaded() and raft:propose("", function() end)
  end, 0.2)
  assert(flaw ~= "start", "a typo")
end }]]

local function install(run, id, app)
  run.cluster.configs[id].file = tmp.write(("%s/%s.lua"):format(run.dir, id),
    SOURCE:format(app.release, app.version, app.has_store, app.flaw or ""))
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

local function expect_running(run, what, id, app)
  local seen, last = run.seen[id], run.last
  seen.release = nil
  run.world:eventually(id .. " applies entries", function() return seen.release and seen.applied > last end)
  expect(what, app.release, seen.release)
end

local function restart(run, id, app)
  local world, seen, how = run.world, run.seen[id], run.random:pick { "stop", "kill", "crash" }
  if how == "stop" then
    run.cluster:stop(id)
    seen.saved = seen.applied
  else
    world[how](world, id)
  end
  world:run(run.random:pick { 0, 0, 2 })
  install(run, id, app)
  world:restart(id)
end

local function reload(run, id, app, refusal)
  local seen, applied = run.seen[id], run.seen[id].applied
  install(run, id, app)
  local ok, err = run.cluster:reload(nil, { id = id })
  assert(refusal and (err or ""):find(refusal, 1, true) or ok and not refusal,
    "a reload has the wrong outcome: " .. tostring(err))
  seen.saved = ok and applied or seen.saved
  if run.random:chance(0.3) then
    restart(run, id, ok and app or run.app)
  end
  expect_running(run, ok and "exit code 0 was wrong" or "a refused deploy took effect", id, ok and app or run.app)
end

-- A move may fail, and the power may fail at any moment of it.
local function move(run, id, app)
  local world = run.world
  reload(run, id, app, "restart")
  if run.random:chance(0.3) then
    run.cluster:stop(id)
    install(run, id, collections.merge({ flaw = "restore" }, app))
    world:get(id).options.errors = "record"
    world:restart(id)
    world:eventually("the move fails", function() return world.failures[1] end)
    assert(table.remove(world.failures).text:find "cannot be moved into a store", "a failed move has another error")
    world:get(id).options.errors = nil
    install(run, id, run.app)
    world:restart(id)
    expect_running(run, "a failed move took effect", id, run.app)
  end
  restart(run, id, app)
  for _ = 1, run.random:integer(0, 3) do
    world:run(run.random:between(0, run.random:pick { 0.002, 0.02, 0.2 }))
    world:crash(id)
    world:restart(id)
  end
  expect_running(run, "a move has failed", id, app)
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
    refusal = app.has_store ~= run.app.has_store and "restart" or app.version < run.version and "cannot be lowered"
  end
  for _, id in ipairs(run.cluster.ids) do
    if is_move then
      move(run, id, app)
    elseif refusal or run.random:chance(0.7) then
      reload(run, id, app, refusal)
    else
      restart(run, id, app)
      expect_running(run, "a restart keeps the old code", id, app)
    end
  end
  if not refusal then
    run.before, run.app = run.app, app
    run.world:eventually("the version rises", function() return run.version == app.version end)
    run.world:run(0.5)
  end
end

return function(world)
  local run = {
    world = world, random = world:stream "deploys", dir = tmp.dir(), seen = {}, states = {}, refused = {}, last = 0,
    version = 1, app = { release = 0, version = 1, has_store = false },
  }
  world:on_load(function(host, name, module)
    if name == "lunode.loop" then
      module.seen = run.seen[host.name]
    end
  end)
  world:always("the machine is consistent", function() return not run.violation, run.violation end)
  run.cluster = world:cluster(tmp.write(run.dir .. "/first.lua", SOURCE:format(0, 1, false, "")),
    run.random:pick { 1, 3, 3, 3 })
  for _, id in ipairs(run.cluster.ids) do
    run.seen[id] = observer(run)
  end
  for _, id in ipairs(run.cluster.ids) do
    expect_running(run, "the first script does not run", id, run.app)
  end
  local moves_at = run.random:integer(1, DEPLOYS + 1)
  for release = 1, DEPLOYS do
    deploy(run, release, release == moves_at)
  end
  run.ends = true
  for _, id in ipairs(run.cluster.ids) do
    world:eventually(id .. " has the last state", function() return run.seen[id].state == run.states[run.last] end)
  end
end
