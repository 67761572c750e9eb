-- A repair spreads no wrong row and destroys no good copy; a member that cannot work says so; removals cost nothing.

local kit = require "spec.raft.health_kit"
local service_kit = require "spec.service.kit"
local sim_store = require "lunode.sim.os.store"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local ONCE = { seeds = 1, full = 10, world = { compare = false } }

local function corrupt(cluster, name)
  sim_store.corrupt(cluster:node(name).cluster.store, cluster.row "k", cluster.encode "wrong")
end

local function kept_row(cluster, name, key)
  return cluster:inside(name, function(_, load)
    local store <close> = assert(load("lunode.store").open("data/data-kept", { create = false, for_node = true }))
    return store:get(cluster.row(key))
  end)
end

local function rows_of(cluster, asked)
  local rows = {}
  cluster:inside(asked, function(node, load)
    local done = load("lunode.task").event()
    node.admin:status(function(status)
      for _, row in ipairs(status.members) do
        rows[row.id] = row
      end
      done:resolve()
    end, load("lunode.util.collections").map_of)
    done:wait()
  end)
  return rows
end

for _, kind in ipairs { "kv", "service" } do
  describe(("a cluster of %s"):format(kind), function()
    sim_it("lets a damaged member outvote a leader with a wrong row, which keeps its store", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local leader, odd = cluster:roles()
      cluster:reopen(odd)
      corrupt(cluster, leader)
      cluster:rot(odd, cluster.row "other")
      cluster:await(leader, "diverged")
      cluster:await(odd, "ok")
      cluster:await(leader, "ok")
      for _, name in ipairs(cluster.names) do
        assert.equal("v", (cluster:get(name, "k", true)))
      end
      assert.matches("kept in data/data%-kept.*lunode dump", world:get(leader):output())
      cluster:reopen(leader)
      assert.equal(cluster.encode "wrong", kept_row(cluster, leader, "k"))
    end)

    sim_it("does not repair a member while nobody can say which of the others is right", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local leader, odd, third = cluster:roles()
      corrupt(cluster, leader)
      kit.causes.blank(cluster, odd)
      world:run(12)
      assert.equal(0, cluster:node(odd).health.repairs)
      assert.equal("v", (cluster:get(third, "k", true)))
      assert.matches("rebuild n%d %-%-from", rows_of(cluster, third)[odd].problem)
    end)

    sim_it("raises the alarm if a member has committed entries that the leader lacks", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local intact, restored, lagging = cluster:roles()
      world:kill(lagging)
      local disk = world:get(restored).disk
      local older = disk:copy()
      assert(cluster:append(intact, "other", "+"))
      world:crash(restored)
      cluster:reopen(intact, function()
        disk:restore(older)
        world:restart(restored)
        world:restart(lagging)
        assert(cluster:append(cluster:roles(), "k", "!"))
      end)
      for _ = 1, 2 do
        cluster:await(intact, "diverged")
        world:run(7)
        assert.matches("lost acknowledged writes.*lunode backup", rows_of(cluster, lagging)[intact].problem)
        assert.is_nil((cluster:get(intact, "other", true)))
        assert.matches("v%+$", cluster:node(intact).cluster.store:get(cluster.row "other"))
        cluster:reopen(intact)
      end
    end)

    sim_it("is not healthy while two followers cannot reach each other", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local leader, first, second = cluster:roles()
      world:hold(first, second)
      world:run(4)
      local rows = rows_of(cluster, leader)
      assert.same({ "ok", "partitioned" }, { rows[leader].state, rows[second].state })
      assert.matches(first .. " cannot connect to it at " .. second, rows[second].problem)
    end)

    for _, role in ipairs { "leader", "follower" } do
      sim_it(("removes a %s without an unknown outcome, which then refuses at once"):format(role), ONCE, function(world)
        local cluster = kit.start(world, kind)
        local leader, follower, third = cluster:roles()
        local leaving, refusal = role == "leader" and leader or follower, "no answer"
        world:fault { kind = "disk_latency", nodes = cluster.names, seconds = 0.02 } -- a write is always in flight
        world:get(third):require("lunode.loop").timer(0.1, function()
          cluster:node(third).admin:change({ kind = "remove", id = leaving }, function(err)
            refusal = err
          end)
        end)
        local began, done, err = world.now, 0, nil
        while not err and done < 100 do
          err = select(2, cluster:append(leaving, "k", "!"))
          done = done + (err and 0 or 1)
        end
        assert.matches("this member is removed", err)
        assert.is_true(world.now - began < 1)
        world:run(0.5)
        assert.is_nil(refusal)
        assert.equal("v" .. ("!"):rep(done), (cluster:get(third, "k")))
        cluster:reopen(leaving)
        cluster:await(leaving, "removed", 1)
      end)
    end

    sim_it("refuses the removal or demotion of its last healthy voter", ONCE, function(world)
      local cluster = kit.start(world, kind, { members = 2 })
      local leader, odd = cluster:roles()
      kit.causes.blank(cluster, odd)
      cluster:roles()
      world:run(0.5)
      for _, verb in ipairs { "remove", "demote" } do
        assert.matches("^TRYAGAIN .* only healthy voter", cluster:change(leader, { kind = verb, id = leader }) or "")
      end
      assert.is_nil(cluster:change(leader, { kind = "rebuild", id = odd, address = leader }))
      cluster:await(odd, "ok")
      world:run(0.5)
      assert.is_nil(cluster:change(leader, { kind = "remove", id = leader }))
      assert.equal("v", (cluster:get(odd, "k")))
    end)

    sim_it("reports the removal of a leader whose successor disconnects without an answer", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local leader, first, second = cluster:roles()
      local state
      for _, name in ipairs { first, second } do -- as 0.3.0 does
        local node = cluster:node(name)
        function node.admin.departure.change(_, change)
          state = cluster:state(leader)
          node.cluster:change(change, function() end)
        end
      end
      assert.is_nil(cluster:change(leader, { kind = "remove", id = leader }))
      assert.equal("removed", state) -- it refused clients beforehand
    end)

    sim_it("asks for a retry of a removal that meets a transfer of the leadership", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local leader, first, second = cluster:roles()
      cluster:inside(leader, function(node)
        node.admin:change({ kind = "transfer", id = first }, function() end)
      end)
      assert.matches("^TRYAGAIN", cluster:change(leader, { kind = "remove", id = second }))
    end)

    sim_it("serves through a member again whose removal was refused", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local leader, follower = cluster:roles()
      local core = cluster:node(leader).cluster.core
      local noop_index = core.noop_index
      core.noop_index = math.maxinteger -- as if it had just been elected
      assert.matches("^TRYAGAIN", cluster:change(leader, { kind = "remove", id = follower }))
      core.noop_index = noop_index
      world:run(0.1)
      assert(cluster:append(follower, "k", "!"))
    end)
  end)
end

describe("a service", function()
  -- The member misses so many entries that it needs a snapshot.
  local function lag(cluster, name, leader, meanwhile)
    cluster.world:kill(name)
    for i = 1, 12 do
      assert(cluster:append(leader, "filler" .. i, ("x"):rep(2000)))
      cluster.world:run(0.2)
    end
    if meanwhile then
      meanwhile()
    end
    cluster.world:restart(name)
    cluster.world:run(1)
  end

  local function start_dispute(world)
    local cluster = kit.start(world, "service", { is_log_short = true })
    local leader, copy, right = cluster:roles()
    lag(cluster, copy, leader, function()
      corrupt(cluster, leader)
    end)
    cluster:await(leader, "diverged") -- nobody has asked for a verification
    world:run(10)
    return cluster, leader, copy, right
  end

  sim_it("gives a member that has caught up by a snapshot no vote of its own", ONCE, function(world)
    local cluster, _, copy, right = start_dispute(world)
    assert.equal("wrong", (cluster:get(copy, "k", true)))
    assert.equal("v", (cluster:get(right, "k", true)))
  end)

  sim_it("does not decide a dispute for the member that has missed its verdict", ONCE, function(world)
    local cluster, leader, _, right = start_dispute(world)
    cluster:inside(leader, function(member)
      member.driver.health:set("disputed", nil)
    end)
    cluster:verify()
    world:run(20)
    assert.equal("v", (cluster:get(right, "k", true)))
  end)

  sim_it("repairs an outvoted member and its copy from the only other voter", ONCE, function(world)
    local cluster, leader, copy, right = start_dispute(world)
    cluster:inside(leader, function(member)
      member.driver.health:set("outvoted", "by a majority with a voter that has left since")
    end)
    cluster:await(right, "ok", 90)
    for _, name in ipairs { leader, copy } do
      cluster:await(name, "ok")
      assert.equal("v", (cluster:get(name, "k", true)))
    end
  end)

  sim_it("keeps the store with which a member entered a dispute, however often it lags", ONCE, function(world)
    local cluster, leader, _, right = start_dispute(world)
    for _ = 1, 2 do
      lag(cluster, right, leader)
      assert.equal(cluster.encode "v", kept_row(cluster, right, "k"))
    end
  end)

  sim_it("keeps a damaged store if only a copy has confirmed the leader", ONCE, function(world)
    local cluster = kit.start(world, "service", { is_log_short = true })
    local leader, copy, right = cluster:roles()
    lag(cluster, copy, leader, function()
      cluster:reopen(right)
      cluster:rot(right, cluster.row "filler1")
      cluster:await(right, "damaged")
      world:run(3)
      corrupt(cluster, leader)
    end)
    cluster:await(right, "ok")
    assert.equal(cluster.encode "v", kept_row(cluster, right, "k"))
  end)

  sim_it("returns a large result through a follower whose link is reset, and runs the call once", ONCE, function(world)
    local cluster = service_kit.start(world, service_kit.script [[
      write = {
        export = function(ctx, bytes)
          ctx.store:put("n", (ctx.store:get "n" or 0) + 1)
          return bytes and ("x"):rep(bytes) or ctx.store:get "n"
        end,
      },
    ]])
    local leader, follower = cluster:roles()
    local state = cluster:member(leader).driver.state
    assert.equal(5 << 20, #assert(cluster:call(follower, "export", 5 << 20)))
    local before, call = state.bytes, cluster:send(follower, "export", 5 << 20)
    assert(world:run_until(function()
      return state.bytes > before
    end, 5))
    world:fault { kind = "reset", nodes = { leader, follower } }
    assert.equal(5 << 20, #assert(cluster:wait(call, 20)))
    assert.equal(3, cluster:call(follower, "export"))
  end)

  sim_it("ends the watches of a member whose disk is full", ONCE, function(world)
    local cluster = kit.start(world, "service")
    local leader, odd = cluster:roles()
    local cursor, err = cluster:call(odd, "service.watch", "").cursor, nil
    kit.causes.full(cluster, odd)
    assert(cluster:append(leader, "k", "!"))
    cluster:inside(odd, function(member, load)
      local deadline = world.now + 15
      while not err and world.now < deadline do
        local answered = load("lunode.task").event()
        member.watchers:request { prefix = "", after = cursor, caller = {}, reply = function(_, batch, failure)
          cursor, err = batch and batch.cursor, failure
          answered:resolve()
        end }
        answered:wait()
      end
    end)
    assert.equal("ENOLEADER", err and err.code)
  end)
end)
