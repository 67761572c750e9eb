-- Background work that takes its leader down is started a few times, and then kept as failed.

local kit = require "spec.service.kit"

-- `poison()` logs a line, at which the spec cuts the power of the member.
local BEFORE = [[
  local task = require "lunode.task"
  local function poison() require("lunode.logger").info "POISON" end
]]
local FIELDS = [[
  write = {
    bad = function(ctx) poison() ctx.store:put("bad", true) end,
    good = function(ctx, i) ctx.store:put("order", (ctx.store:get "order" or "") .. i) end,
    calls = function(ctx)
      for i = 1, 4 do ctx:after(0, i == 2 and "bad" or "good", { i }) end
      ctx:effect("slow", { 5 }, { done = "good", attempts = 1 })
    end,
    effects = function(ctx)
      ctx:effect("slow", { 1 }, { done = "good", attempts = 1 })
      ctx:effect("bad", {}, { attempts = 1 })
    end,
    slow = function(ctx) ctx:effect("slow", { 1, 20 }, { done = "good", attempts = 1 }) end,
    put = function(ctx, row, value) ctx.store:put(row, value) end,
  },
  read = { get = function(ctx, row) return ctx.store:get(row) end },
  effects = { bad = poison, slow = function(_, _, seconds) task.sleep(seconds or 3) end },
]]

local function start(world, fields, members)
  local cluster, state = kit.start(world, kit.script(FIELDS .. (fields or ""), BEFORE), { members = members }), {}
  state.runs, state.is_harmful = 0, true
  world:on_load(function(node, name, module)
    if name == "lunode.logger" then
      local info = module.info
      function module.info(text, ...)
        if text == "POISON" and state.is_harmful then
          state.runs, state.victim = state.runs + 1, node.name
          node.loop.lag = node.loop.lag + 5 -- nothing leaves the node before it is killed
        end
        return info(text, ...)
      end
    end
  end)
  cluster:settle()
  -- Runs the world, and restarts each member that has met the poison.
  function state.run(seconds)
    local ends = world.now + seconds
    while world:run_until(function() return state.victim end, ends - world.now) do
      local victim = state.victim
      state.victim = nil
      world:crash(victim)
      world:restart(victim)
    end
  end
  function state.call(name, ...)
    local args = table.pack(...)
    local call = cluster:spawn(function(client)
      return client:call(name, args)
    end)
    repeat
      state.run(0.5)
    until call.results
    return table.unpack(call.results, 1, 2)
  end
  function state.only_failure(name)
    local list = state.call "service.failures"
    assert.same({ 1, name }, { #list, list[1] and list[1].name })
    assert.matches("^EINTERRUPTED", list[1].error)
    assert.is_true(state.runs >= 3 and state.runs <= 5, state.runs .. " runs")
    return list[1].id
  end
  return cluster, state
end

local function deploy(cluster, fields)
  for name in pairs(cluster.files) do
    cluster.files[name] = kit.source(FIELDS .. fields, BEFORE)
  end
  cluster:reload((cluster:roles()))
end

describe("work that takes down each leader that starts it", function()
  for _, members in ipairs { 1, 3 } do
    sim_it(("is kept as failed, and the work beside it completes in order: a scheduled call, %d"):format(members),
      { seeds = 1, full = 20 }, function(world)
        local _, state = start(world, nil, members)
        state.call "calls"
        state.run(22)
        local id = state.only_failure "bad"
        assert.equal("1345", state.call("get", "order"))
        state.is_harmful = false
        assert.is_true((state.call("service.failures", "RETRY", id)))
        assert.is_true((state.call("get", "bad")))
      end)
  end

  sim_it("is kept as failed: an effect", { seeds = 1, full = 20 }, function(world)
    local _, state = start(world, nil, 3)
    state.call "effects"
    state.run(22)
    state.only_failure "bad"
    assert.equal("1", state.call("get", "order"))
  end)

  sim_it("is stopped until its failure is dropped: a timer", { seeds = 1, full = 20 }, function(world)
    local cluster, state = start(world, "timers = { bad = 1 }", 1)
    local row
    world:sometimes("a start is counted", function()
      row = cluster:member "n1" and cluster:member("n1").machine.store:get "htbad"
      return row
    end)
    state.run(15)
    local id = state.only_failure "bad"
    assert.equal("timer bad has 1 counted starts", require("lunode.datadir.kinds.service_text").row("htbad", row))
    state.is_harmful = false
    state.run(3)
    assert.is_nil((state.call("get", "bad")))
    state.call("service.failures", "DROP", id)
    state.run(2)
    assert.is_true((state.call("get", "bad")))
  end)

  for _, field in ipairs {
    'migrate = function(ctx) poison() ctx.store:put("row", "new") end',
    'migrate_row = function() poison() return "new" end',
  } do
    sim_it("waits for a reload, also after a restart: " .. field:match "%S+", { seeds = 1, full = 20 }, function(world)
      local cluster, state = start(world, nil, 1)
      state.call("put", "row", "old")
      deploy(cluster, "version = 2," .. field)
      state.run(10)
      world:crash "n1"
      world:restart "n1"
      state.run(10)
      assert.equal(4, state.runs)
      assert.same({}, { state.call("put", "other", 1) })
      state.is_harmful = false
      cluster:reload "n1"
      state.run(7)
      local machine = cluster.members.n1.machine
      assert.same({ 2, false, "new" }, { machine.version, machine.is_migrating, (state.call("get", "row")) })
    end)
  end
end)

describe("a long effect", function()
  sim_it("is not failed by a quick series of crashes", { seeds = 1 }, function(world)
    local _, state = start(world, nil, 1)
    state.call "slow"
    for _ = 1, 8 do
      world:crash "n1"
      world:restart "n1"
      state.run(2)
    end
    state.run(25)
    assert.equal("1", state.call("get", "order"))
  end)

  sim_it("is not failed by transfers of the leadership", { seeds = 1 }, function(world)
    local cluster, state = start(world, nil, 3)
    state.call "slow"
    for _ = 1, 6 do
      local leader, follower = cluster:roles()
      cluster:inside(leader, function(member)
        member.driver:transfer(follower)
      end)
      state.run(0.5)
    end
    assert.same({}, (state.call "service.failures"))
    assert.equal(1, cluster.members[cluster:roles()].scheduler.attempts.running)
  end)
end)
