-- A simulated test checks progress, gets the faults that it asks for, and can fail on its warnings.

local kit = require "spec.test.kit"
local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"

-- The registers are in the spec, so only `guard` decides whether a call works.
local function started(guard, options)
  local world, data = sim.new(), {}
  local path = tmp.write(tmp.dir() .. "/a.lua", 'return require("lunode.node").define { name = "a", start = type }')
  options = options or {}
  function options.protocol(address, name, key, value)
    local refusal = name == "write" and guard(world, world:get(address:match "[^:]*").name, key)
    require("lunode.task").sleep(refusal == "hangs" and math.huge or refusal == "is slow" and 10 or 0.001)
    data[key] = not refusal and value or data[key]
    return data[key], refusal and { definite = true } or nil
  end
  local cluster = world:cluster(path, 3)
  local workload = cluster:workload("register", options)
  world:run(2)
  return workload, world, cluster
end

describe("a workload", function()
  local function warning(guard, fault)
    local workload, world = started(guard)
    if fault then
      world:fault(fault)
    end
    workload:check()
    return sim_kit.warnings(world).writes
  end

  it("warns of a key or a member that no longer accepts writes", function()
    assert.matches('of "k1" succeeded', warning(function(world, _, key) return world.now > 1 and key == "k1" end))
    assert.matches("through n1", warning(function(world, id) return world.now > 1 and id == "n1" end))
    assert.matches("through n2.*timed out", warning(function(_, id) return id == "n2" and "hangs" end))
    assert.matches("through n2.*timed out", warning(function(_, id) return id == "n2" and "hangs" or id == "n3" end))
  end)

  it("accepts followers that refuse writes, and a lock that expires", function()
    assert.is_nil(warning(function(_, id) return id ~= "n2" end))
    assert.is_nil(warning(function(world, _, key) return world.now < 30 and key == "k1" end))
  end)

  it("tells members that have become read-only from former leaders", function()
    assert.matches("through n2", warning(function(world, id) return world.now > 2 and id ~= "n1" end))
    assert.is_nil(warning(function(world, id)
      return id ~= ("n%d"):format(math.min(world.now, 2) // 0.1 % 3 + 1)
    end))
  end)

  it("writes the keys and through the other members while one stays down, but not during a partition", function()
    local function is_locked(world, _, key) return world.now > 2 and key == "k1" end
    for _, kind in ipairs { "host_lost", "kill", "pause" } do
      local fault = { kind = kind, nodes = "n3" }
      assert.matches('of "k1" succeeded', warning(is_locked, fault))
      assert.matches("through n1", warning(function(world, id) return world.now > 2 and id == "n1" end, fault))
      assert.is_nil(warning(function(world, id) return world.now > 2 and id == "n3" end, fault))
    end
    assert.is_nil(warning(is_locked, { kind = "isolate", nodes = "n3" }))
  end)

  it("lets a removed member refuse writes", function()
    local workload, world, cluster = started(function(world, id) return world.now > 2 and id == "n3" end)
    assert(cluster:reload(nil, { members = { "n1", "n2" } }))
    workload:check()
    assert.is_nil(sim_kit.warnings(world).writes)
  end)

  it("requires progress only while a majority is connected", function()
    local function run(groups)
      local _, world = started(function(world) return world.now > 2 end, { progress = 3 })
      world:partition(groups)
      world:run(4)
    end
    run { { "n1" }, { "n2" }, { "n3" } }
    assert.error_matches(function() run { { "n1" }, { "n2" } } end, "within 3 s although a majority is connected")
  end)

  it("excuses held links, slow disks and half of a new list of members, but not a terminated member", function()
    local function is_excused(fault, members)
      local _, world, cluster = started(function(world) return world.now > 2 end, { progress = 3 })
      assert(cluster:reload(nil, { members = members }))
      world:fault(fault)
      local ok, err = pcall(world.run, world, 5)
      return ok or not assert(err:find "although a majority", err)
    end
    assert.is_true(is_excused { kind = "hold", from = { "n1", "n2" }, to = { "n2", "n3" } })
    assert.is_true(is_excused { kind = "split", groups = { { "n1", "n2" }, { "client1", "client2", "client3" } } })
    assert.is_true(is_excused { kind = "disk_latency" })
    assert.is_true(is_excused { kind = "latency", nodes = "n1", latency = 0.1 })
    assert.is_true(is_excused({ kind = "kill", nodes = { "n3", "n4" } }, { "n1", "n2", "n3", "n4" }))
    assert.is_false(is_excused({ kind = "kill", nodes = "n3" }, { "n1", "n2", "n3", "n4" }))
    assert.is_false(is_excused { kind = "terminate", nodes = "n3" })
  end)

  it("allows the full time for progress after each restart or fault", function()
    local _, world = started(function(world) return world.now > 2 end, { progress = 3 })
    for _ = 1, 3 do
      world:restart "n1"
      world:run(2)
      world:fault { kind = "clock_jump", nodes = "n1", seconds = 1 }
      world:run(2)
    end
    assert.error_matches(function() world:run(2) end, "although a majority")
  end)

  it("leaves its last write time to reach all replicas", function()
    local written_at
    local workload, world = started(function(world) written_at = world.now end)
    workload:check()
    assert.is_true(world.now > written_at + 0.1)
  end)

  it("is judged by the writes after the faults, even if it was stopped before", function()
    local function check(guard)
      local workload, world = started(guard)
      workload:stop()
      world:run(2)
      workload:check()
    end
    check(function(world) return world.now < 3 end)
    assert.error_matches(function() check(function(world) return world.now > 3 end) end, "write does not succeed")
  end)

  it("checks the result of a call that outlasts the final reads of the other clients", function()
    local workload, world = started(function(world)
      return world.cpu.node.name == "client2" and "is slow"
    end)
    workload:check()
    world:run(60)
    assert.is_nil(world.checks.histories.unchecked[workload.history])
  end)

  it("ends its clients when it is stopped and needs no check", function()
    local workload, world = started(function() end, { check = false })
    workload:stop()
    world:run(1)
    assert.not_equal("up", world:get("client1").state)
  end)

  it("can be stopped, and then checked", function()
    local workload, world = started(function() end, { progress = 1 })
    workload:stop()
    local count = #workload.history.operations
    world:run(3)
    assert.equal(count, #workload.history.operations)
    workload:check()
    assert.is_true(#workload.history.operations > count)
  end)
end)

describe("world:workload", function()
  local function of_service(world, progress)
    local path = tmp.write(tmp.dir() .. "/a.lua", [[return require("lunode.service").define { name = "a",
      write = { write = function(ctx, key, value) ctx.store:put(key, value) end },
      read = { read = function(ctx, key) return ctx.store:get(key) end },
    }]])
    return world:workload(require("lunode.service").simulate(world, path), "register", { progress = progress })
  end

  local function of_kv(world, progress)
    for i = 1, 3 do
      world:node("n" .. i, function(id)
        local init = { n1 = "n1:7001", n2 = "n2:7001", n3 = "n3:7001" }
        assert(require("lunode.kv").start {
          id = id, host = "0.0.0.0", port = 7000, dir = "data",
          cluster = { listen = "0.0.0.0:7001", address = init[id], init = init },
        })
      end, { "n" .. i })
    end
    return world:workload({ "n1:7000", "n2:7000", "n3:7000" }, "list", { protocol = "redis", progress = progress })
  end

  for name, start in pairs { ["a service"] = of_service, kv = of_kv } do
    sim_it("drives, stops and checks " .. name, { seeds = { 1 }, strict = true }, function(world)
      local workload = start(world, 3)
      world:run(1)
      world:partition { { "n1" }, { "n2" }, bridge = "n3", duration = 3.5 }
      world:run(3.5)
      workload:stop()
      local count = #workload.history.operations
      world:run(0.5)
      assert.equal(count, #workload.history.operations)
      workload:check()
    end)

    it("fails if the first election of " .. name .. " takes longer than `progress`", function()
      local world = sim.new()
      start(world, 0.05)
      assert.error_matches(function() world:run(1) end, "although a majority is connected")
    end)
  end

  it("refuses malformed addresses", function()
    local world = sim.new()
    world:node("a", function() end)
    for _, addresses in ipairs { "a:1", {}, { "a" }, { 1 }, { "b:1" }, { "a:1", "a:2" } } do
      assert.error_matches(function() world:workload(addresses, "set") end, "world:workload: ")
    end
  end)
end)

describe("world:explore", function()
  local function explored(seed, options)
    local world = sim.new { seed = seed }
    for _, name in ipairs { "a", "b", "c" } do
      world:node(name, function() require("lunode.loop").timer(100, print) end)
    end
    world:explore(options)
    return world
  end

  it("has each requested kind in about half of the seeds", function()
    for _, kind in ipairs { "disk_lost", "reload", "clock_step" } do
      local count = 0
      for seed = 1, 20 do
        local world = explored(seed, { also = { kind } })
        world:run(10)
        count = count + (sim_kit.goals(world)["the requested fault " .. kind .. " did not fire"] and 1 or 0)
      end
      assert.is_true(count >= 9 and count <= 15, kind .. count)
    end
  end)

  it("keeps to max_down", function()
    local function most_down(limit)
      local most = 0
      for seed = 1, 40 do
        local world = explored(seed, { max_down = limit, also = { "disk_rollback", "terminate", "host_lost" } })
        world:always("count", function()
          local down = 0
          for _, node in ipairs(world.nodes) do
            down = down + (node.state == "up" and 0 or 1)
          end
          most = math.max(most, down)
        end)
        world:run(10)
      end
      return most
    end
    assert.same({ 0, 1, 3 }, { most_down(0), most_down(1), most_down(nil) })
  end)

  it("counts a restarted node as down until is_up says otherwise", function()
    local function most_recovering(has_option)
      local most = 0
      for seed = 1, 10 do
        local recovered_at = { a = 0, b = 0, c = 0 }
        local world
        local function is_up(name) return world.now >= recovered_at[name] end
        world = explored(seed, { kinds = { "kill" }, max_down = 1, is_up = has_option and is_up or nil })
        world:on_crash(function(node)
          local count = 0
          recovered_at[node.name] = world.now + 0.5
          for name in pairs(recovered_at) do
            count = count + (is_up(name) and 0 or 1)
          end
          most = math.max(most, count)
        end)
        world:run(10)
      end
      return most
    end
    assert.is_true(most_recovering(false) > 1)
    assert.equal(1, most_recovering(true))
    assert.error_matches(function() explored(1, { is_up = print }) end, "needs max_down")
  end)

  it("makes long sorts unstable in some seeds", function()
    local firsts = {}
    for seed = 1, 10 do
      local list = { ("x"):rep(200):byte(1, -1) }
      list[1] = 0
      explored(seed):get("a").env.table.sort(list, function() return false end)
      firsts[list[1]] = true
    end
    assert.same({ [0] = true, [120] = true }, firsts)
  end)
end)

it("world:always sees time pass without events", function()
  for _, answered_at in ipairs { 10, 20, 40 } do
    local world, is_answered = sim.new(), false
    world:at(answered_at, function() is_answered = true end)
    world:always("in time", function() return is_answered or world.now < 10 end)
    assert.equal(answered_at == 10, (pcall(world.run, world, 30)))
  end
end)

it("a model that modifies its state is refused", function()
  local h = require("lunode.sim.history").new()
  h:ok(h:invoke("a", "push", "q"))
  assert.error_matches(function()
    h:check { init = {}, hash = table.concat, step = function(list) return not table.insert(list, 1), list end }
  end, "has modified its state in push")
  assert.equal(1, #h.operations)
end)

it("sim_it refuses malformed seeds and patterns", function()
  for _, options in ipairs {
    { seeds = { 1, nil, 3 } }, { world = { seed = "a" } }, { allow = { "[a" } }, { allow = { a = "b" } },
  } do
    assert.error_matches(function() sim_it("a", options, type) end, "sim_it: .* must be")
  end
end)

describe("warnings", function()
  kit.prepare()
  local SPEC = [[sim_it("a", { %s }, function(world)
    world:sometimes("never", false)
    if world.seed == 7 then require("lunode.sim.history").new():invoke("ann", "read") end
  end)]]

  it("reach JUnit, the busted command and a long report", function()
    kit.has("never checked", kit.passes(SPEC:format "strict = false" .. 'for i = 1, 40 do sim_it("b" .. i, type) end',
      "41 passed", { "--junit", "out.xml" }))
    kit.has("<system-err>warning: in seed 7, a history", tmp.read(kit.dir .. "/out.xml"))
    assert.equal(0, (lunode.run { "new", "node", "app", cwd = kit.dir }))
    local busted <close> = assert(io.popen(("cd %s/app && PATH=%s:$PATH busted ../spec/x_spec.lua 2>&1"):format(
      tmp.quote(kit.dir), tmp.quote(require("lunode.test.process").executable():match "(.*)/"))))
    kit.has("warning: a: in seed 7", busted:read "a")
  end)

  it("fail a test, unless it allows them", function()
    kit.fails(SPEC:format "", "lunode test --seed 7 ", "0 passed")
    kit.fails(SPEC:format "seeds = { 4711, 7 }, strict = false", "--seed 7 --strict", "0 passed", { "--strict" })
    kit.fails(SPEC:format "world = { seed = 8 }", ": no seed reached: never", "0 passed")
    kit.passes(SPEC:format "", "1 passed", { "--seed", "1" })
    kit.passes(SPEC:format 'allow = { "never" }', "1 passed")
  end)

  it("fail a directed test only if one of its steps is not reached", function()
    kit.fails([[for _, last in ipairs { "save", "renamed" } do
      sim_it(last, { seeds = { 1, 2 }, world = { keep = {} } }, function(world)
        for _, message in ipairs { "save", last } do world:when({ message = message }, type) end
        world:sometimes("never", false)
        world:node("a", function()
          require("lunode.udp").bind("0.0.0.0", 1, { on_message = type }):send("save", "127.1.0.1", 1)
        end)
        world:explore { kinds = { "kill" } }
        world:run(10)
        assert.equal(1, world:get("a").boot)
      end)
    end]], 'for the message "renamed"', "1 passed, 1 failed")
  end)
end)
