-- The switch of a custom machine at one log entry. spec/workloads/releases_model_spec.lua has the generated histories.
local apps = require "spec.workloads.releases.apps"
local histories = require "spec.workloads.releases.histories"
local operators = require "spec.workloads.releases.operator"
local sim = require "lunode.sim"

local QUIET, DISTURBED = { is_quiet = true }, { is_disturbed = true }

local world, run, members

local function start(kind)
  world = sim.new { seed = 1 }
  run = operators.start(world, histories.kind(kind or "table machine"))
  members = run.cluster.members
end

local function lunode(files, ...)
  local words = { "deploy", ... }
  table.move({ "/n1", "/n2", "/n3" }, 1, 3, #words + 1, words)
  local command = run.cluster:command(words, files)
  assert(world:run_until(function() return command.exit_code end, 120))
  return command.exit_code, command:output "stderr"
end

local function driver_of(member)
  return run.runtimes[member.node].driver
end

local function find_leader()
  for _, member in ipairs(members) do
    if driver_of(member):is_leader() then
      return member
    end
  end
end

-- Each switch blocks the member for `seconds`.
local function count_switches(member, seconds)
  local releases, counter = run.runtimes[member.node].releases, { n = 0 }
  local switch = releases.deployer.switch
  function releases.deployer.switch(...)
    counter.n = counter.n + 1
    member.node.loop.lag = member.node.loop.lag + (seconds or 0)
    return switch(...)
  end
  return counter
end

-- After each switch, the member waits for the writes of `start` to its own store.
local function delay_sync(member, seconds)
  run.runtimes[member.node].track_writes = function()
    return function() member.node:require("lunode.task").sleep(seconds) end
  end
end

-- A client writes through the leader from now on, and notes its slowest write.
local function keep_writing()
  local writes, address = { slowest = 0 }, find_leader().host .. ":7000"
  world:node("writer", function()
    local task, peer = require "lunode.task", require("lunode.rpc").peer(address, { timeout = 60 })
    task.spawn(function()
      while true do
        local began = world.now
        peer:call("append", { "other", " " })
        writes.slowest = math.max(writes.slowest, world.now - began)
        task.sleep(0.1)
      end
    end)
  end)
  return writes
end

describe("a deploy of a machine", function()
  before_each(function() start() end)

  it("runs `start` once on each member, although clients write", function()
    local counters = { count_switches(members[1]), count_switches(members[2]), count_switches(members[3]) }
    world:fault { kind = "disk_latency", nodes = { members[3].node }, seconds = 0.05, duration = 60 }
    assert.equal(0, run:deploy(run:new_app()))
    assert.equal(0, run:deploy(run:new_app()))
    run:check()
    assert.same({ { n = 2 }, { n = 2 }, { n = 2 } }, counters)
  end)

  it("runs `start` once on each member, although it takes longer than one hold", function()
    local counters = {}
    for i, member in ipairs(members) do
      counters[i] = count_switches(member, 4.5)
    end
    keep_writing()
    assert.equal(0, run:deploy(run:new_app(), QUIET))
    assert.same({ { n = 1 }, { n = 1 }, { n = 1 } }, counters)
  end)

  it("keeps holding on a leader whose `start` blocks it, and then waits for the disk", function()
    local leader = find_leader()
    local counter = count_switches(leader, 4.5)
    delay_sync(leader, 0.01)
    for _, member in ipairs(members) do
      driver_of(member).core.options.election_timeout = 10 -- so that it stays the leader
    end
    world:run(1)
    keep_writing()
    assert.equal(0, run:deploy(run:new_app(), QUIET))
    assert.equal(1, counter.n)
  end)

  it("releases the writes within five seconds if the command hangs during a slow `start`", function()
    local follower = find_leader() == members[1] and members[2] or members[1]
    local counter, writes = count_switches(follower, 8), keep_writing()
    run:deploy(run:new_app(), { is_quiet = true, on_start = function(command)
      assert(world:run_until(function() return counter.n == 1 end))
      world:run(0.7)
      world:fault { kind = "pause", nodes = { command }, duration = 6 }
      world:run(6.1)
    end })
    assert.is_true(writes.slowest > 4 and writes.slowest < 0.7 + 5, writes.slowest)
  end)

  it("gives the new code no earlier entry while the writes of its `start` are being synced", function()
    local follower = find_leader() == members[1] and members[2] or members[1]
    local counter = count_switches(follower)
    delay_sync(follower, 6)
    keep_writing()
    run:deploy(run:new_app(), { is_quiet = true, on_start = function(command)
      assert(world:run_until(function() return counter.n == 1 end))
      world:fault { kind = "pause", nodes = { command }, duration = 5 }
      world:run(5.1)
    end })
    run:check()
  end)

  it("delays a write by only one member's switch with --no-hold, and warns", function()
    for _, member in ipairs(members) do
      count_switches(member, 0.4)
    end
    local writes = keep_writing()
    local code, output = lunode(apps.files(run.kind, run:new_app { weight = 0 }), "--no-hold", apps.SCRIPT)
    assert.equal(0, code, output)
    assert.matches("%-%-no%-hold.*acknowledged writes may change", output)
    world:run(1)
    assert.is_true(writes.slowest < 0.9, writes.slowest)
  end)

  it("holds no write after its commit", function()
    run:deploy(run:new_app(), { point = "commit n1", act = function()
      local began = world.now
      run:ask("append", nil, " ")
      assert.is_true(world.now < began + 0.5)
    end })
  end)

  it("holds at most 16 MiB of proposals", function()
    run:deploy(run:new_app(), { point = "try n3", is_quiet = true, act = function()
      local leader, done = find_leader(), 0
      local driver, command = driver_of(leader), require("lunode.msgpack").encode { "touch", ("x"):rep(6 << 20) }
      for _, expected in ipairs { 0, 0, 3 } do
        leader.node.loop:call(driver.propose, driver, command, function() done = done + 1 end)
        world:run(1)
        assert.equal(expected, done)
      end
    end })
    run:check()
  end)

  it("exits with 3 while a member still applies entries with the old code", function()
    run:deploy(run:new_app(), QUIET)
    local applier = driver_of(members[3]).applier
    local has_room = applier.state.has_room
    function applier.state.has_room() return false end
    run:write()
    local app = run:new_app()
    local code, output = lunode(apps.files(run.kind, app), apps.SCRIPT)
    assert.equal(3, code)
    assert.matches("does not serve yet on n3", output)
    applier.state.has_room = has_room
    members[3].node.loop:call(applier.control.resume)
    run.model:commit(run.model:after(app), true)
    run:check()
  end)

  it("corrects an `apply` that has stopped the majority, through the member that still runs", function()
    run:deploy(run:new_app { flaw = "entry" }, QUIET)
    local survivor = find_leader() == members[3] and members[2] or members[3]
    world:fault { kind = "pause", nodes = { survivor.node }, duration = 3 }
    run:on_each(function(member) run.cluster:call(member, "touch", "") end, { find_leader() })
    world:kill(survivor.node)
    world:run(3)
    for _, member in ipairs(members) do
      world:kill(member.node)
    end
    world:restart(survivor.node)
    run:running { survivor }
    assert.equal(0, run:deploy(run:new_app(), DISTURBED))
    run.cluster:supervise()
    world:run(15)
    run:check()
  end)

  for _, version in ipairs { 1, 2 } do
    it("gives the old code no snapshot of the new code, whose version is " .. version, function()
      start "snapshot machine"
      run:deploy(run:new_app(), QUIET)
      run:write()
      run:deploy(run:new_app { version = version, has_new_snapshot = true }, { point = "try n2", act = function()
        world:run(5)
        run:write()
      end })
      run:check()
    end)
  end

  it("raises `entry.version` although a new member has got the release before the log", function()
    run:deploy(run:new_app(), QUIET)
    world:kill(members[3].node)
    run:deploy(run:new_app { version = 2 }, DISTURBED)
    world:run(1)
    run:stop { members[1], members[2] } -- so the new member starts its own file
    local commands = run.cluster:replace(3)
    world:run(1)
    run:start_all()
    for _, words in ipairs(commands) do
      local command = run.cluster:command(words)
      assert(world:run_until(function() return command.exit_code == 0 end, 60))
    end
    world:run(2)
    assert.equal(2, driver_of(find_leader()):format())
  end)

  it("leaves the entries of a higher version to the new release, even before the log names that", function()
    run:deploy(run:new_app(), QUIET)
    world:run(1)
    run:write()
    run:stop { members[2] }
    world:run(3)
    world:kill(members[3].node) -- it will apply its unsaved entries together with those of the higher version
    world:run(3)
    run:deploy(run:new_app { version = 2, skips_checks = true }, DISTURBED)
    local is_logging = false
    world:on_load(function(_, name, module)
      if name == "lunode.raft.core.membership" then
        local change = module.change
        function module.change(...) return is_logging and change(...) end
      end
    end)
    world:kill(members[1].node)
    run:start_all()
    world:run(0.7) -- the members announce their versions
    local driver = driver_of(members[1])
    assert(world:run_until(function() return driver:is_leader() and driver:match_index "n3" == driver:last_index() end))
    world:kill(members[3].node)
    world:run(6)
    run:ask("append", { members[1], members[2] }, " ")
    assert.equal(2, driver:applied_version())
    run:start_all()
    world:run(3)
    assert.same({ 2, 2, 2 }, run:running())
    is_logging = true
    run:check()
  end)

  it("names a command that ends a deploy whose process was killed during the trial", function()
    run:deploy(run:new_app(), QUIET)
    run:deploy(run:new_app(), QUIET)
    local function status()
      local command = run.cluster:command { "cluster", "status", "--data=/n1" }
      assert(world:run_until(function() return command.exit_code end))
      return command:output()
    end
    local before = status():match "%-%-rollback deploys release %x+"
    local releases = run.runtimes[members[1].node].releases
    local command = run.cluster:command({ "deploy", apps.SCRIPT, "/n1", "/n2", "/n3" },
      apps.files(run.kind, run:new_app()))
    assert(world:run_until(function() return releases:running() ~= releases.store.name end))
    world:kill(command)
    world:run(2)
    local name = status():match "has not finished[^\n]* `lunode deploy %-%-rollback %-%-to (%x+) DATA"
    assert.equal(releases:running(), name)
    assert.equal(0, (lunode(nil, "--rollback", "--to=" .. name)))
    world:run(1)
    assert.matches(before, status(), 1, true)
  end)

  it("advises no rollback while the members that lack it are down", function()
    run:deploy(run:new_app(), QUIET)
    world:run(2)
    world:kill(members[2].node)
    world:kill(members[3].node)
    world:run(3)
    run:deploy(run:new_app(), DISTURBED)
    world:run(3)
    assert.is_nil(run.runtimes[members[1].node].health:problem())
  end)

  it("leaves a member without service if it cannot start the old code again", function()
    local old = run:new_app()
    run:deploy(old, QUIET)
    local app = run:new_app { flaw = "objection" }
    members[1].env.OBJECTS_TO, members[3].env.OBJECTS_TO = tostring(old.number), tostring(app.number)
    assert.equal(3, (lunode(apps.files(run.kind, app), apps.SCRIPT)))
    world:run(3)
    local applied = driver_of(members[1]).applied
    run:ask("append", { members[2] }, " ")
    assert.equal(applied, driver_of(members[1]).applied)
    assert.matches("not committed.*restart it", run.runtimes[members[1].node].health:problem())
    run.is_unfinished = true -- n1 still runs the withdrawn code, so its writes may fail
    assert.equal(0, run:deploy(run:new_app()))
    run:check()
  end)

  describe("warns that acknowledged writes may change, also in a dry run,", function()
    local function expect_warning(cause, files, ...)
      for _, words in ipairs { { "--dry-run", ... }, { ... } } do
        local code, output = lunode(files, table.unpack(words))
        assert.equal(0, code, output)
        assert.matches(cause .. ".*acknowledged writes may change%. Raise `version`, or", output)
      end
    end

    it("if it returns to the plain files", function()
      assert.same({ 0, "" }, { lunode(apps.files(run.kind, run:new_app()), apps.SCRIPT) })
      expect_warning("plain files", nil, "--plain-files")
    end)

    it("if it replaces the plain files without a leader", function()
      world:kill(members[2].node)
      world:kill(members[3].node)
      world:run(3)
      expect_warning("n1 runs its plain files, and has no leader", apps.files(run.kind, run:new_app()), apps.SCRIPT)
    end)

    it("but not because a new member is waiting to join", function()
      run.cluster:replace(3)
      world.net:partition { { members[3].node.name }, { members[1].node.name, members[2].node.name } }
      world:run(3)
      local words = { "deploy", apps.SCRIPT, "/n1", "/n2", "/" .. members[3].id }
      local command = run.cluster:command(words, apps.files(run.kind, run:new_app()))
      assert(world:run_until(function() return command.exit_code end, 120))
      assert.matches("n4: change", command:output())
      assert.not_matches("the log cannot say", command:output "stderr")
    end)
  end)
end)

describe("exit code 0 of a deploy to kv", function()
  it("means that every member accepts a new command", function()
    start "kv cluster"
    local files = apps.files(run.kind, run:new_app())
    files[apps.SCRIPT] = files[apps.SCRIPT]:gsub("MARK", "FRESH")
    world:fault { kind = "latency", nodes = { members[3].node }, latency = 0.05, duration = 60 }
    assert.equal(0, (lunode(files, apps.SCRIPT)))
    run:on_each(function(member)
      assert.is_number(select(2, run.cluster:call(member, "FRESH", "a", "x")))
    end)
  end)
end)

describe("the status of a member", function()
  for _, kind in ipairs { "table machine", "service cluster" } do
    it("offers no rollback to a lower version, also after a restart: " .. kind, function()
      start(kind)
      run:deploy(run:new_app(), QUIET)
      run:deploy(run:new_app(), QUIET)
      assert.is_nil(run.runtimes[members[1].node].code().rollback_obstacle)
      run:deploy(run:new_app { version = 2, step = "migrate" }, QUIET)
      run:stop()
      run:check()
      assert.matches("lower `version`", run.runtimes[members[1].node].code().rollback_obstacle)
      run:deploy(run:new_app(), QUIET)
      assert.is_nil(run.runtimes[members[1].node].code().rollback_obstacle)
    end)
  end
end)
