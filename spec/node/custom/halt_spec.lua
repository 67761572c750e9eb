-- Members that cannot apply their next entry: its `apply` raises an error, or they cannot run its release.
-- spec/workloads/releases_model_spec.lua has the generated histories.
local apps = require "spec.workloads.releases.apps"
local histories = require "spec.workloads.releases.histories"
local operators = require "spec.workloads.releases.operator"
local sim = require "lunode.sim"

local QUIET = { is_quiet = true }
local KINDS = { "table machine", "snapshot machine", "store machine" }

local world, run, members

local function start(kind)
  world = sim.new { seed = 1 }
  run = operators.start(world, histories.kind(kind or "table machine"))
  members = run.cluster.members
end

local function lunode(files, ...)
  local command = run.cluster:command({ ... }, files)
  assert(world:run_until(function() return command.exit_code end, 120))
  return command.exit_code, command:output() .. command:output "stderr"
end

local function on_all(files, ...)
  local words = { ... }
  table.move({ "/n1", "/n2", "/n3" }, 1, 3, #words + 1, words)
  return lunode(files, table.unpack(words))
end

local function states()
  local list = {}
  for i, member in ipairs(members) do
    list[i] = member.node.state == "up" and run.runtimes[member.node].health.state or "down"
  end
  return table.concat(list, ", ")
end

local function await_states(expected, seconds)
  world:run_until(function() return states() == expected end, seconds or 10)
  assert.equal(expected, states())
end

local function call(member, ...)
  local results, args = nil, { ... }
  run:on_each(function() results = table.pack(run.cluster:call(member, table.unpack(args))) end, { member })
  return table.unpack(results, 1, results.n)
end

local function values()
  local found = run:ask "get"
  return { found[members[1]], found[members[2]], found[members[3]] }
end

local function find_roles()
  local leader, follower
  for _, member in ipairs(members) do
    if run.runtimes[member.node].driver:is_leader() then
      leader = member
    else
      follower = member
    end
  end
  return leader, follower
end

describe("an error in the `apply` of a release", function()
  local FAILED = "apply failed, apply failed, apply failed"

  -- `touch` writes the release's mark, and then fails on the members that have the variable BROKEN.
  local function files_of(weight, before_failure)
    local files = apps.files(run.kind, run:new_app { weight = weight })
    files[apps.SCRIPT] = files[apps.SCRIPT]:gsub("touch = function%(%)", ([[%%0
      rows:put("b", rows:get "b" .. "touched" .. mark()) %s assert(not os.getenv "BROKEN", "a bug")]]):format(
      before_failure or ""))
    return files
  end

  local function set_broken(list, value)
    for _, member in ipairs(list) do
      member.env.BROKEN = value
    end
  end

  local function fail_all(kind, before_failure)
    start(kind)
    assert.equal(0, (on_all(files_of(1, before_failure), "deploy", apps.SCRIPT)))
    set_broken(members, "yes")
    return select(2, call(find_roles(), "touch", ""))
  end

  local function assert_touched(mark)
    for _, value in ipairs(values()) do
      assert.equal("touched" .. mark, value:match "touched.*")
    end
  end

  it("is shown with its entry, logged once, and refuses calls definitely", function()
    local err = fail_all()
    assert.same({ "EUNKNOWN", false }, { err.code, err.definite })
    await_states(FAILED)
    world:run(5)
    local code, output = lunode(nil, "cluster", "status", "--data=/n1")
    assert.equal(1, code)
    assert.matches("`apply` has failed at entry %d+: [^\n]*a bug; deploy a release", output)
    for _, member in ipairs(members) do
      assert.equal(1, select(2, member.node:output "stderr":gsub("apply has failed at entry", "")))
      err = select(2, call(member, "append", "b", "x"))
      assert.same({ "ENOLEADER", true }, { err.code, err.definite })
    end
  end)

  it("refuses the proposals of a leader that does not forward", function()
    fail_all()
    await_states(FAILED)
    local leader = find_roles()
    run.runtimes[leader.node].driver.forwarding = nil
    local _, err = call(leader, "append", "b", "x")
    assert.same({ "ENOLEADER", true }, { err.code, err.definite })
  end)

  it("lets no reload and no repeated deploy exit with 0", function()
    fail_all()
    local name = run.runtimes[members[1].node].releases.store.name
    for _, words in ipairs {
      { "reload", "/n1" }, { "deploy", "--rollback", "--to=" .. name, "/n1", "/n2", "/n3" },
      { "deploy", "--no-hold", "--rollback", "--to=" .. name, "/n1", "/n2", "/n3" },
    } do
      local code, output = lunode(nil, table.unpack(words))
      assert.equal(3, code, output)
      assert.matches("`apply` has failed at entry", output)
    end
  end)

  for _, kind in ipairs(KINDS) do
    it("ends when another attempt succeeds, and no later release gets that entry: " .. kind, function()
      fail_all(kind)
      await_states(FAILED)
      set_broken(members, nil)
      await_states("ok, ok, ok", 3)
      assert_touched "+"
      run:cut_power()
      local files = files_of(2)
      for _, member in ipairs(members) do
        assert.equal(0, (run.cluster:command_on(member, { "deploy", apps.SCRIPT, "/" .. member.id }, files)))
      end
      run:start_all()
      assert_touched "+"
    end)
  end

  for place, definition in pairs {
    ["a variable"] = "local kept = {} local function cache() return kept end",
    ["self.state"] = "self.state.seen = self.state.seen or {} local function cache() return self.state.seen end",
    ["a variable of self.state"] = "local kept = self.state.seen or {} self.state.seen = kept "
      .. "local function cache() return kept end",
    ["_G"] = "_G.SEEN = _G.SEEN or {} local function cache() return _G.SEEN end",
  } do
    it("leaves nothing in " .. place .. " for the next attempt, and a deploy heals all members", function()
      start "store machine"
      local function deploy(check)
        local files = apps.files(run.kind, run:new_app { weight = 1 })
        files[apps.SCRIPT] = files[apps.SCRIPT]:gsub("local writes =", definition .. " %0")
          :gsub("touch = function%(%)", ([[%%0 if cache().it then return true end
            cache().it = true %s rows:put("b", "touched")]]):format(check))
        assert.equal(0, (on_all(files, "deploy", apps.SCRIPT)))
      end
      deploy 'assert(false, "a bug")'
      call(members[1], "touch", "")
      for _ = 1, 6 do
        world:run(3)
        assert.is_true(place ~= "a variable" or states() == FAILED)
        run:start_all()
      end
      await_states(FAILED)
      deploy ""
      assert_touched ""
    end)
  end

  it("is not tried again during a deploy, which the end of a process would interrupt", function()
    fail_all("table machine", "self.state.touched = true")
    for _ = 1, 100 do
      run:start_all()
      if world:run_until(function() return states() == FAILED end, 0.2) then
        break
      end
    end
    local files = apps.files(run.kind, run:new_app { weight = 1 })
    local command = run.cluster:command({ "deploy", apps.SCRIPT, "/n1", "/n2", "/n3" }, files)
    assert(world:run_until(function() return run.runtimes[members[3].node].releases.staged end))
    world:pause(command)
    world:run(3)
    world:resume(command)
    assert(world:run_until(function() return command.exit_code end, 10))
    assert.equal(0, command.exit_code, command:output "stderr")
    assert.equal("ok, ok, ok", states())
  end)

  for _, role in ipairs { "leader", "follower" } do
    it("on one member gives the entry to no other release: " .. role, function()
      start()
      assert.equal(0, (on_all(files_of(1), "deploy", apps.SCRIPT)))
      local leader, follower = find_roles()
      local broken = role == "leader" and leader or follower
      set_broken({ broken }, "yes")
      call(leader, "touch", "")
      run:await_problem({ broken }, "the error", "a bug")
      local files = apps.files(run.kind, run:new_app { weight = 2 })
      on_all(files, "deploy", apps.SCRIPT)
      await_states "ok, ok, ok"
      assert_touched "+"
    end)
  end

  it("is corrected by a deploy with --no-hold", function()
    fail_all()
    await_states(FAILED)
    assert.equal(0, (on_all(apps.files(run.kind, run:new_app { weight = 1 }), "deploy", "--no-hold", apps.SCRIPT)))
    assert.equal("ok, ok, ok", states())
  end)

  it("ends the process if it cannot be undone, and a deploy to the stopped members corrects it", function()
    start "store machine"
    assert.equal(0, (on_all(files_of(1, "rows:begin()"), "deploy", apps.SCRIPT)))
    world:run(2)
    run:write()
    local before = values()
    set_broken(members, "yes")
    call(find_roles(), "touch", "")
    world:run(3)
    assert.matches("down", states())
    run:cut_power()
    assert.equal(0, run:deploy_stopped(run:new_app { weight = 2 }))
    for _ = 1, 3 do -- a member that had not met the entry ends once too
      run:start_all()
      world:run(4)
    end
    assert.same(before, values())
  end)
end)

describe("stopped members with unsaved entries of a release that no longer starts", function()
  local WAITING = "no code, no code, no code"
  local before

  local function deploy_stopped(fields, option)
    local app, output = run:new_app(fields), nil
    for _, member in ipairs(members) do
      local code
      code, output = run:deploy_on(member, app, option)
      assert.equal(0, code, output)
    end
    run:start_all()
    return output
  end

  before_each(function()
    start()
    run:deploy(run:new_app { weight = 1 }, QUIET)
    world:run(2)
    run:write()
    before = values()
    run:cut_power()
    for _, member in ipairs(members) do
      member.env.OBJECTS_TO = "1"
    end
  end)

  it("wait, say for what, and continue when it starts again on one of them", function()
    assert.matches("n3 first applies its unsaved entries with release %x+.*waits", deploy_stopped { weight = 2 })
    await_states(WAITING)
    local code, output = lunode(nil, "cluster", "status", "--data=/n1")
    assert.equal(1, code)
    local pattern = "need release %x+, but it does not start: [^\n]*an objection; this member waits[^\n]*%-%-no%-hold"
    assert.matches(pattern, output)
    assert.matches(pattern, members[2].node:output "stderr")
    assert.is_true(select(2, call(members[1], "append", "b", "x")).definite)
    code, output = on_all(apps.files(run.kind, run:new_app { weight = 2 }), "deploy", apps.SCRIPT)
    assert.equal(3, code)
    assert.matches(pattern, output)
    select(2, find_roles()).env.OBJECTS_TO = nil
    await_states "ok, ok, ok"
    assert.same(before, values())
    assert.same({ 3, 3, 3 }, run:running())
  end)

  it("continue after the command that their status names", function()
    deploy_stopped { weight = 2 }
    await_states(WAITING)
    local name = run.runtimes[members[1].node].health:problem():match "`lunode deploy %-%-rollback %-%-to (%x+) DATA"
    assert.equal(0, (on_all(nil, "deploy", "--rollback", "--to=" .. name, "--no-hold")))
    assert.equal("ok, ok, ok", states())
  end)

  it("keep it through more deploys than they keep releases, stopped or running", function()
    for _ = 1, 5 do
      local app = run:new_app { weight = 2 }
      for _, member in ipairs(members) do
        assert.equal(0, (run:deploy_on(member, app)))
      end
    end
    run:start_all()
    await_states(WAITING)
    for _ = 1, 5 do
      assert.equal(3, (on_all(apps.files(run.kind, run:new_app { weight = 2 }), "deploy", apps.SCRIPT)))
    end
    for _, member in ipairs(members) do
      member.env.OBJECTS_TO = nil
    end
    await_states "ok, ok, ok"
    assert.same(before, values())
  end)

  it("start it only once if that ends the process", function()
    for _, member in ipairs(members) do
      member.env.OBJECTS_TO = nil
    end
    world:on_load(function(node, name, module)
      if name == "lunode.node.custom.code" then
        local load = module.load
        function module.load(path, read, running, ...)
          return running and node.env.os.exit(1) or load(path, read, running, ...)
        end
      end
    end)
    deploy_stopped { weight = 2 }
    for _ = 1, 3 do
      world:run(4)
      run:start_all()
    end
    await_states(WAITING)
    assert.matches("has ended the process", run.runtimes[members[1].node].health:problem())
  end)

  it("do not wait if the new release has the same `apply`", function()
    deploy_stopped { weight = 1 }
    assert.same(before, values())
    world:run(1)
    for _, member in ipairs(members) do
      assert.is_nil(run.runtimes[member.node].code().deploy)
      assert.not_matches("an objection", member.node:output "stderr")
    end
  end)

  -- The old `start` would find the data that the new one has migrated.
  it("do not start it if the new release has a higher `version`", function()
    deploy_stopped { weight = 1, version = 2 }
    assert.same(before, values())
    world:run(1)
    for _, member in ipairs(members) do
      assert.is_nil(run.runtimes[member.node].code().deploy)
      assert.not_matches("an objection", member.node:output "stderr")
    end
  end)

  it("do not start it either if a release with the same `apply` has come in between", function()
    run.keeps_log = true -- so the entries stay unsaved
    deploy_stopped { weight = 1 }
    world:run(4)
    run:cut_power()
    deploy_stopped { weight = 1, version = 2 }
    assert.same(before, values())
    for _, member in ipairs(members) do
      assert.not_matches("deploy: starting", member.node:output "stderr")
    end
  end)

  it("continue after a further deploy with a higher `version`, once it is certain that all of them wait", function()
    local pattern = "unsaved entries with (release %x+)"
    local needed = deploy_stopped { weight = 2 }:match(pattern)
    await_states(WAITING)
    world:run(2)
    run:cut_power()
    assert.equal(assert(needed), deploy_stopped { weight = 1, version = 2 }:match(pattern))
    world:kill(members[3].node)
    world:run(10)
    assert.equal("no code, no code, down", states())
    run:start_all()
    await_states("ok, ok, ok", 20)
    assert.same(before, values())
  end)

  it("do not wait after a deploy with --no-hold, which warns", function()
    assert.matches("acknowledged writes may change", deploy_stopped({ weight = 1, dialects = { 0, 5 } }, "--no-hold"))
    assert.same(before, values())
  end)

  it("refuse a backup, which would lack those entries", function()
    deploy_stopped { weight = 2 }
    await_states(WAITING)
    local refusal
    local node = members[1].node
    node.loop:call(run.runtimes[node].capture, function(_, err) refusal = err end)
    world:run(1)
    assert.matches("stop this member", refusal)
  end)

  it("count as healthy, and run leader_task, only once they are back on the new code", function()
    for _, member in ipairs(members) do
      member.env.OBJECTS_TO = nil
    end
    local started = {}
    world:on_load(function(_, name, module)
      if name == "lunode.node.custom.leader_task" then
        local new = module.new
        function module.new(...)
          local leader = new(...)
          local replace = leader.replace
          function leader.replace(_, _, argument, code)
            replace(leader, code and function() started[#started + 1] = code.release_name end, argument, code)
          end
          return leader
        end
      end
    end)
    local app = run:new_app { weight = 2 }
    for _, member in ipairs(members) do
      assert.equal(0, (run:deploy_on(member, app)))
    end
    for _, member in ipairs(members) do
      world:restart(member.node)
    end
    world:run(0.1)
    assert.equal(0, (lunode(nil, "cluster", "wait", "--data=/n1")))
    local name = run.runtimes[members[1].node].releases.store.name
    for _, member in ipairs(members) do
      local runtime = run.runtimes[member.node]
      assert.same({ name, name }, { runtime.releases:running(), runtime.driver:applied_release().name })
    end
    world:run(1)
    assert.same({ name }, started)
  end)

  it("serve no call with the old code, and fail no write, once that starts", function()
    for _, member in ipairs(members) do
      member.env.OBJECTS_TO = nil
    end
    deploy_stopped { weight = 2 }
    run.same_apply_since = 0 -- no write may fail
    local labels = {}
    run:on_each(function(member)
      for _ = 1, 60 do
        labels[run.cluster:call(member, "label") or "2 2"] = true
        run:start_calls()
        run.client:require("lunode.task").sleep(0.05)
      end
    end)
    assert.same({ ["2 2"] = true }, labels)
    run.model:commit(run.model:after { number = 2, version = 1 }, true)
    run:check()
  end)
end)

describe("a member that has missed a deploy, and gets one with `version` 2 while it is stopped", function()
  local function write(text)
    assert(call(members[1], "append", "b", text))
  end

  local function leave_behind(kind)
    start(kind)
    run:deploy(run:new_app { weight = 1 }, QUIET)
    world:run(2)
    run:stop { members[3] }
    run:ask("get", { members[1], members[2] })
    run.keeps_log = true
  end

  local function deploy_stopped()
    run:cut_power()
    local app = run:new_app { weight = 2, version = 2 }
    for _, member in ipairs(members) do
      assert.equal(0, (run:deploy_on(member, app)))
    end
  end

  local function check_last_write()
    local value = run:ask("get", { members[3] })[members[3]]
    assert.equal("+", value:match "x(%+*)$")
    assert.not_matches("deploy: starting release", members[3].node:output "stderr")
  end

  -- The new `apply` gives entries of version 1 the results of the missed release, so it is wrong for the one before.
  for _, kind in ipairs(KINDS) do
    it("gets the results of the release before the missed one, without starting it: " .. kind, function()
      leave_behind(kind)
      write "x"
      run:deploy(run:new_app { weight = 2 }, QUIET)
      deploy_stopped()
      run:start_all()
      check_last_write()
    end)
  end

  it("does so too if a new leader sends the entry of the missed deploy in a later message", function()
    leave_behind()
    write(("x"):rep(300 << 10))
    run:deploy(run:new_app { weight = 2 }, QUIET)
    deploy_stopped()
    world:restart(members[1].node)
    world:restart(members[3].node)
    check_last_write()
  end)

  -- Its entries have the version 1, because a member was absent.
  it("gets the results of the missed release if that has `version` 2 as well", function()
    leave_behind()
    run:deploy(run:new_app { weight = 1, version = 2 }, QUIET)
    write "x"
    deploy_stopped()
    run:start_all()
    check_last_write()
  end)
end)

describe("a deploy to killed members with another `apply`", function()
  local PORT = "self:bind { on_message = function() self.state.heard = true end } "
  local PEERS = "self.peers:serve {} "

  local function files_with(weight, statement)
    local files = apps.files(run.kind, run:new_app { weight = weight })
    files[apps.SCRIPT] = files[apps.SCRIPT]:gsub("self:serve", statement .. "%0", 1)
    return files
  end

  local function deploy_stopped(files)
    for _, member in ipairs(members) do
      assert.equal(0, (run.cluster:command_on(member, { "deploy", apps.SCRIPT, "/" .. member.id }, files)))
    end
    run:start_all()
  end

  local function replace_killed(old, new, kind)
    start(kind)
    assert.equal(0, (on_all(old(), "deploy", apps.SCRIPT)))
    world:run(2)
    run:write()
    local before = values()
    run:cut_power()
    deploy_stopped(new())
    assert.equal(0, (lunode(nil, "cluster", "wait", "--timeout=10", "--data=/n1")))
    assert.same(before, values())
  end

  local function edited(weight, from, to)
    return function()
      local files = files_with(weight, "")
      files[apps.SCRIPT] = files[apps.SCRIPT]:gsub(from, to)
      return files
    end
  end

  local function assert_no_old_start()
    for _, member in ipairs(members) do
      assert.not_matches("deploy: starting", member.node:output "stderr")
    end
  end

  it("can change the options of the machine, which a reload cannot", function()
    local option = "machine.forward ="
    replace_killed(edited(1, option, "%0"), edited(2, option, "machine.log_keep = 7 machine.on_role = type %0"))
    for _, member in ipairs(members) do
      assert.not_matches("attempt to call", member.node:output "stderr")
    end
  end)

  it("can differ in whether a store has `restore`", function()
    local option = "machine.forward ="
    replace_killed(edited(1, option, "%0"), edited(2, option, "machine.restore = error %0"), "store machine")
  end)

  it("does not take a member that has run only plain files for one of 0.10.0", function()
    start()
    run:write()
    run:stop()
    run:start_all()
    run:write()
    local history = run.runtimes[members[1].node].releases.node.replicated.history
    history:begin { is_forward = true, kept = { { name = "missed" } } }
    assert.is_nil(history:find "missed")
  end)

  it("does not start the old release if that `apply` looks the same", function()
    local files
    replace_killed(function()
      files = edited(1, "touch = function%(%)", '%0 pcall(io.stderr.write, io.stderr, "touched") ')()
      return files
    end, function()
      files[apps.SCRIPT] = "-- another release\n" .. files[apps.SCRIPT]
      return files
    end)
    assert_no_old_start()
  end)

  it("does not start a release that has last run under 0.10.0, which stored no fingerprints", function()
    start()
    assert.equal(0, (on_all(files_with(1, ""), "deploy", apps.SCRIPT)))
    world:run(2)
    run:write()
    local before = values()
    for _, member in ipairs(members) do
      local driver = run.runtimes[member.node].driver
      member.node.loop:call(driver.keep_note, driver, "fingerprints", false)
      member.node.loop:call(driver.sync_notes, driver)
    end
    run:cut_power()
    deploy_stopped(files_with(1, ""))
    world:run(0.5) -- too short for an election, so the next processes must know it too
    run:cut_power()
    run:start_all()
    assert.equal(0, (lunode(nil, "cluster", "wait", "--timeout=10", "--data=/n1")))
    assert.same(before, values())
    assert_no_old_start()
  end)

  it("warns if `start` does not get to its `version` without the member's rows", function()
    start()
    local files = apps.files(run.kind, run:new_app { weight = 1, version = 2 })
    assert.equal(0, (on_all(files, "deploy", apps.SCRIPT)))
    world:run(2)
    run:write()
    run:stop()
    files = edited(1, "machine.version =", 'assert(self.store:get "schema" == 1) %0')()
    assert.matches("warning: [^\n]*only with `version` 2 or higher",
      select(2, run.cluster:command_on(members[1], { "deploy", apps.SCRIPT, "/n1" }, files)))
  end)

  it("is refused as a rollback to a release that has run with a lower `version`", function()
    start()
    assert.equal(0, (on_all(edited(1, "machine.version =", 'assert(self.store:get "a" == nil) %0')(), "deploy",
      apps.SCRIPT)))
    run:deploy(run:new_app { version = 2 }, QUIET)
    world:run(2)
    run:write()
    run:cut_power()
    local code, output = run:deploy_on(members[1], nil)
    assert.equal(1, code, output)
    assert.matches("a version cannot be lowered", output)
  end)

  -- The command cannot see the version, because `start` reads the store first.
  it("is undone by the earlier files if its `version` is too low for the log", function()
    local function with_version(version)
      local files = apps.files(run.kind, run:new_app { weight = 1, version = version })
      files[apps.SCRIPT] = files[apps.SCRIPT]:gsub("machine.version =", 'if self.store:get "a" then return end %0')
      return files
    end
    start()
    local high = with_version(2)
    assert.equal(0, (on_all(high, "deploy", apps.SCRIPT)))
    world:run(2)
    run:write()
    run:cut_power()
    deploy_stopped(with_version(1))
    for _ = 1, 40 do
      run:start_calls()
      world:run(0.1)
    end
    local code, output = on_all(high, "deploy", apps.SCRIPT)
    assert.equal(0, code, output)
    await_states "ok, ok, ok"
  end)

  it("can add and remove ports, which a reload cannot", function()
    start()
    assert.equal(0, (on_all(files_with(1, ""), "deploy", apps.SCRIPT)))
    for weight, statement in ipairs { PORT .. PEERS, PEERS } do
      world:run(2)
      run:write()
      local before = values()
      run:cut_power()
      deploy_stopped(files_with(1 + weight, statement))
      assert.equal(0, (lunode(nil, "cluster", "wait", "--data=/n1")))
      assert.same(before, values())
      local node = run.runtimes[members[1].node].releases.node
      node.self.state.heard = nil
      run:on_each(function(member)
        local socket = assert(run.client:require("lunode.udp").bind("0.0.0.0", 0, { on_message = print }))
        socket:send("x", member.node.address, 7000)
      end, { members[1] })
      world:run(1)
      assert.equal(weight == 1 or nil, node.self.state.heard)
    end
  end)
end)
