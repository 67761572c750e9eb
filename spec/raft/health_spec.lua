-- A member's health in the simulator: each cause against each consumer, I/O errors, and self-repair.

local deferred = require "lunode.service.state.deferred"
local keys = require "lunode.kv.keys"
local kit = require "spec.raft.health_kit"
local kv_kit = require "spec.kv.sim_kit"
local service_kit = require "spec.service.kit"
local sim_store = require "lunode.sim.os.store"
local tier = require "spec.support.tier"
local transitions = require "lunode.groups.transitions"

local sim_it = tier.directed(sim_it)

local ONCE = { seeds = 1, full = 10, world = { compare = false } }
local MANUAL = { self_repair = false }
local REBUILD = "self%-repair is off.*`lunode cluster rebuild n%d`"

local CAUSES = {
  { "damaged", state = "damaged", remedy = REBUILD, refuses = true },
  { "halted", state = "damaged", remedy = REBUILD, refuses = true, is_wrong = true },
  { "blank", state = "damaged", remedy = REBUILD, refuses = true, is_wrong = true },
  { "diverged", state = "diverged", remedy = REBUILD, refuses = true, is_wrong = true },
  { "outdated", state = "outdated", remedy = "once the other voters have answered", refuses = true, is_wrong = true },
  { "deleted", state = "deleted", remedy = "`lunode cluster remove n%d`, and join it again", refuses = true },
  { "full", state = "disk full", remedy = "free some space" },
  { "code", state = "no code", remedy = "KEY is not set; correct that", refuses = true, only = "service" },
}

local function readiness(cluster, name)
  return cluster:inside(name, function(node, load)
    return load("lunode.runtime.readiness").new(node.cluster, function() end)()
  end)
end

local function status_of(cluster, asked, name)
  local status = cluster:inside(asked, function(node, load)
    local done = load("lunode.task").event()
    node.admin:status(function(status)
      done:resolve(status)
    end, function(list)
      local fields = {}
      for i = 1, #list, 2 do
        fields[list[i]] = list[i + 1]
      end
      return fields
    end)
    return done:wait()
  end)
  return status.members[tonumber(name:match "%d+$")]
end

local function states_in_metrics(cluster, name)
  return cluster:inside(name, function(node, load)
    local states = {}
    load("lunode.metrics.parts").health({ put = function(_, metric, _, _, value, labels)
      states[#states + 1] = metric == "lunode_unsound" and value == 1 and labels.state or nil
    end }, node.health)
    return states
  end)
end

local function backup_error(cluster, name)
  return cluster:inside(name, function(node, load)
    local done = load("lunode.task").event()
    node.copies:start("/backup", function(err)
      done:resolve { err }
    end)
    return done:wait()[1]
  end)
end

-- In /readyz, the status that `asked` gives, the metrics, the dashboard and the log.
local function assert_reported(cluster, odd, asked, cause)
  local is_ready, reason = readiness(cluster, odd)
  assert.is_false(is_ready)
  assert.matches(cause.remedy, reason)
  local row = status_of(cluster, asked, odd)
  assert.same({ cause.state, reason }, { row.state, row.problem })
  assert.same({ cause.state }, states_in_metrics(cluster, odd))
  assert.equal(reason, cluster:inside(odd, function(node, load)
    return cluster:view(node, load).about().problem
  end))
  assert.matches("health: " .. reason:sub(1, 20):gsub("%p", "%%%0"), cluster.world:get(odd):output())
end

local function assert_healed(cluster, name)
  cluster:await(name, "ok")
  cluster.world:run(1)
  assert.equal("v", (cluster:get(name, "k", true)))
  assert.is_true((readiness(cluster, name)))
end

for _, kind in ipairs(tier.sample({ "kv", "service" }, "kv")) do
  describe(("a member of %s"):format(kind), function()
    for _, cause in ipairs(CAUSES) do
      if (cause.only or kind) == kind then
        sim_it(("that is %s says so everywhere, and neither leads nor serves what is wrong"):format(cause[1]), ONCE,
          function(world)
            local cluster = kit.start(world, kind, MANUAL)
            local first, odd, third = cluster:roles()
            if cause.state == "outdated" then -- it would catch up at once
              world:partition { { odd }, { third }, bridge = first }
            end
            kit.causes[cause[1]](cluster, odd)
            cluster:await(odd, cause.state)
            world:run(1)
            local leader = cluster:roles()

            assert_reported(cluster, odd, leader, cause)
            assert.same({}, states_in_metrics(cluster, leader))

            for _, is_stale in ipairs { false, true } do
              local value, err = cluster:get(odd, "k", is_stale)
              assert.same({ not cause.refuses and "v" or nil, cause.refuses }, { value, err and true })
            end
            if cause.refuses and cause.state ~= "no code" then -- at once, and with the reason
              local asked = world.now
              local err = kind == "kv" and kv_kit.ask_at(world, cluster.kit.places[tonumber(odd:sub(2))],
                { "GET", "k" })[1].err or select(2, cluster:get(odd, "k"))
              assert.matches("this member is " .. cause.state, err)
              assert.is_true(world.now - asked < 0.5, "the client was kept waiting")
            end
            if cluster.watch then
              assert.equal(not cause.refuses, (cluster:watch(odd)))
            end
            if cause.is_wrong then
              assert.matches("back up another member", backup_error(cluster, odd))
            end

            assert.matches("is not sound", cluster:change(leader, { kind = "transfer", id = odd }))
            world:kill(leader)
            for _ = 1, 30 do
              world:run(0.1)
              assert.not_equal("leader", cluster:node(odd).cluster.core.role)
            end
            world:restart(leader)
            assert(cluster:append(cluster:roles(), "other", "!"))
          end)
      end
    end

    -- This cause concerns a whole group, whose members still elect a leader.
    sim_it("that is fenced says so everywhere, and serves nothing, but can be backed up", ONCE, function(world)
      local cluster = kit.start(world, kind, { is_group = true, members = 1 })
      local odd = cluster:roles()
      kit.causes.fenced(cluster, odd)
      for _ = 1, 2 do
        cluster:await(odd, "fenced")
        world:run(1)
        assert_reported(cluster, odd, odd, { state = "fenced", remedy = "replaced this one.*Stop its nodes" })
        assert.is_nil((cluster:get(odd, "k")))
        assert.is_nil((cluster:get(odd, "k", true)))
        assert.is_nil((cluster:append(odd, "k", "!")))
        cluster:reopen(odd)
      end
      assert.is_nil(backup_error(cluster, odd))
      assert.equal(0, cluster:node(odd).health.repairs)
    end)

    sim_it("that is outdated gets the lost entries from the same leader, without a rebuild", ONCE, function(world)
      local cluster = kit.start(world, kind, MANUAL)
      local leader, odd = cluster:roles()
      local term = cluster:node(leader).cluster:term()
      kit.causes.outdated(cluster, odd)
      cluster:await(odd, "outdated")
      assert_healed(cluster, odd)
      assert.equal("v+", (cluster:get(odd, "other", true)))
      assert.equal(term, cluster:node(odd).cluster:term())
      assert.not_matches("snapshot", world:get(odd):output())
      assert.is_nil(cluster:change(odd, { kind = "transfer", id = odd }))
      assert(cluster:append(odd, "k", "!"))
    end)

    for _, cause in ipairs { "damaged", "halted", "blank", "diverged" } do
      sim_it(("that is %s repairs itself without a restart, and keeps a report"):format(cause), ONCE, function(world)
        local cluster = kit.start(world, kind)
        local _, odd = cluster:roles()
        kit.causes[cause](cluster, odd)
        local node = cluster:till(function()
          return cluster:state(odd) ~= "ok" and cluster:node(odd)
        end)
        assert(cluster:append(cluster:roles(), "new", "1"))
        assert_healed(cluster, odd)
        assert.equal(node, cluster:node(odd))
        assert.equal(1, node.health.repairs)
        assert.equal("1", (cluster:get(odd, "new")))
        local report = world:get(odd).disk.files["data/repair-report.txt"]
        assert.matches("rebuilding from n%d because", report)
        if cause == "diverged" then
          assert.matches('row "[^\n]*k"\n  here +"[^\n]*wrong"\n  majority +"[^\n]*v"', report)
        end
        assert.is_nil(cluster:change(odd, { kind = "transfer", id = odd }))
        assert(cluster:append(odd, "k", "!"))
        assert.equal("v!", (cluster:get(odd, "k")))
      end)
    end

    sim_it("waits for a sound majority, and meanwhile keeps the quorum", ONCE, function(world)
      local cluster = kit.start(world, kind)
      local _, odd = cluster:roles()
      kit.causes.blank(cluster, odd)
      local leader, first, second = cluster:roles()
      local third = first == odd and second or first
      world:kill(third)
      world:run(8)
      assert(cluster:append(leader, "new", "1"))
      assert.matches("waits for a sound majority.*rebuild n%d %-%-from", select(2, readiness(cluster, odd)))
      assert.is_truthy(world:get(odd).disk:find "data/data-0")
      world:restart(third)
      assert_healed(cluster, odd)
    end)

    sim_it("that is damaged gives a verification and a backup the remedy of a member", ONCE, function(world)
      local cluster = kit.start(world, kind, MANUAL)
      local _, odd = cluster:roles()
      kit.causes.damaged(cluster, odd)
      cluster:await(odd, "damaged")
      local problem, leader = select(2, readiness(cluster, odd)), cluster:roles()
      assert.equal(problem, backup_error(cluster, odd))
      cluster:verify()
      world:run(2)
      assert.matches(("%s could not be compared (%s)"):format(odd, problem), world:get(leader):output(), 1, true)
    end)

    sim_it("that has diverged leads only to pass on entries that no sound member has", ONCE, function(world)
      local cluster = kit.start(world, kind, MANUAL)
      local leader, odd, third = cluster:roles()
      kit.causes.diverged(cluster, odd)
      cluster:await(odd, "diverged")
      world:kill(third)
      assert(cluster:append(leader, "other", "!"))
      world:kill(leader)
      world:restart(third)
      cluster:till(function()
        return cluster:node(odd).cluster.core.role == "leader"
      end)
      local is_done = cluster:append(odd, "k", "!")
      assert.equal(third, cluster:roles())
      assert.equal("v!", (cluster:get(third, "other")))
      assert.equal(is_done and "v!" or "v", (cluster:get(third, "k")))
    end)

    sim_it("still serves if no majority agrees on the data", ONCE, function(world)
      local cluster = kit.start(world, kind)
      for _, name in ipairs(cluster.names) do
        sim_store.corrupt(cluster:node(name).cluster.store, cluster.row "k", cluster.encode(name))
      end
      local leader, other = cluster:roles()
      cluster:verify()
      cluster:await(other, "diverged")
      world:kill(leader)
      world:run(8)
      assert(cluster:append(other, "other", "!"))
      assert.equal(other, (cluster:get(other, "k")))
      assert.matches("no majority is known to agree", select(2, readiness(cluster, other)))
    end)
  end)
end

describe("self-repair", function()
  sim_it("is not what a damaged member of a replaced group is told to wait for", ONCE, function(world)
    local cluster = kit.start(world, "kv", MANUAL)
    local _, odd = cluster:roles()
    kit.causes.damaged(cluster, odd)
    cluster:await(odd, "damaged")
    cluster:node(odd).health:watch("fenced", function() return "it was replaced" end)
    assert.same({ false, "it was replaced" }, { readiness(cluster, odd) })
  end)

  sim_it("pauses after a bounded number of attempts", ONCE, function(world)
    local cluster = kit.start(world, "kv")
    local _, odd = cluster:roles()
    local health = cluster:node(odd).health
    world:get(odd):require("lunode.raft.repair").limits.attempts = 2
    for attempt = 1, 3 do
      kit.causes.diverged(cluster, odd)
      cluster:await(odd, "diverged")
      world:run(16)
      assert.equal(math.min(attempt, 2), health.repairs)
    end
    assert.matches("paused after 2 attempts.*cluster rebuild", select(2, readiness(cluster, odd)))
  end)

  sim_it("notices an older log that is as long as the one that was acknowledged", ONCE, function(world)
    local cluster = kit.start(world, "kv")
    local odd, second, third = cluster:roles()
    local partition = world:partition { { odd }, { second, third } }
    cluster:inside(odd, function(node)
      for i = 1, 20 do -- never committed
        node.cluster:propose(("x"):rep(24 + i), function() end)
      end
    end)
    world:run(1)
    local fault = world:fault { kind = "disk_rollback", nodes = { odd } }
    local last = cluster:node(odd).cluster.core.log.last
    partition:stop()
    world:run(2)
    assert(cluster:append(cluster:roles(), "other", "+"))
    world:run(0.2)
    assert.is_true(cluster:node(odd).cluster.core.log.last <= last)
    fault:stop()
    cluster:await(odd, "outdated")
    assert_healed(cluster, odd)
    cluster.kit:agree()
  end)
end)

describe("a member that has started without its store, and so without its users,", function()
  for _, kind in ipairs(tier.sample({ "kv", "service" }, "service")) do
    sim_it(("admits no client of %s, with or without a leader"):format(kind), ONCE, function(world)
      local cluster = kit.start(world, kind, MANUAL)
      local leader, odd, third = cluster:roles()
      kit.causes.blank(cluster, odd)
      for _ = 1, 2 do
        world:run(5)
        if kind == "kv" then
          assert.matches("LOADING", select(2, cluster:call(odd, { "RAFT", "STATUS" })))
        else
          assert.is_false(cluster:node(odd).gate:knows_own_users())
        end
        world:kill(leader)
        world:kill(third)
      end
    end)
  end
end)

describe("a member whose log cannot be read", function()
  -- Flips a bit of the payload in the log's only segment, until the result is called.
  local function damage_log(disk, payload)
    local directories, journal = require "lunode.sim.os.directory", disk:find "data/log (log)"
    local _, inode = next(directories.view(journal).inodes)
    local bit = inode.id << 32 | assert(directories.read(inode, inode.used, 0):find(payload, 1, true)) - 1
    journal.corrupt[bit] = true
    return function()
      journal.corrupt[bit] = nil
    end
  end

  for _, kind in ipairs { "kv", "service" } do
    sim_it(("admits no client of %s without a leader, until it has read its last entries"):format(kind), ONCE,
      function(world)
        local cluster = kit.start(world, kind)
        local leader, odd, third = cluster:roles()
        local function knows_users()
          return cluster:inside(odd, function(node)
            return kind == "kv" and node.gate:knows_users() or kind == "service" and node.gate:may_use_own_users()
          end)
        end
        world:kill(third)
        world:hold(odd, leader)
        cluster:append(leader, "k", "never committed")
        world:kill(leader)
        cluster:reopen(odd)
        local log = cluster:node(odd).cluster.storage.log
        local repair = damage_log(world:get(odd).disk, log:read(log:last())[1].payload)
        world:run(10)
        assert.is_false(knows_users())
        repair()
        assert.is_true(knows_users())
      end)
  end

  sim_it("sends watchers to another member", ONCE, function(world)
    local cluster = kit.start(world, "service")
    local leader, odd = cluster:roles()
    local cursor = cluster:call(leader, "service.watch", "").cursor
    assert(cluster:append(leader, "k", "+"))
    world:run(1)
    local function watch(after)
      return cluster:inside(odd, function(member, load)
        local answered = load("lunode.task").event()
        member.watchers:request { prefix = "", after = after, caller = {}, reply = function(_, batch, err)
          answered:resolve(batch and batch.rows[1] or err.message)
        end }
        return answered:wait()
      end)
    end
    cluster:reopen(odd)
    world:run(3)
    local fault = world:fault { kind = "read_error", nodes = { odd } }
    assert.matches("Input/output error; try another one$", watch(cursor))
    fault:stop()
    assert.equal("k", watch(cursor))
    cluster:reopen(odd)
    cluster:node(odd).health.scrub_at = math.huge
    cluster:rot(odd, cluster.row "k")
    assert.matches("^this member cannot read its disk: .*; try another one$", watch())
  end)
end)

describe("a leader of a service whose store cannot be read for a while", function()
  local FIELDS = [[
    sharded = true, keys = { plan = 1, mark = 1, get = 1 },
    write = {
      plan = function(ctx, key) return ctx:after(8, "mark", { key }) end,
      mark = function(ctx) ctx.store:put("marked", true) end,
    },
    read = { get = function(ctx) return ctx.store:get "marked" end },
  ]]

  local function start(world, members)
    local cluster = service_kit.start(world, service_kit.script(FIELDS), { members = members })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    return cluster
  end

  -- Restarts a member, so that no cache has the row. Returns the set of the rows that fail their checksums.
  local function corrupt(world, name, row)
    local host = world:get(name)
    host:signal "TERM"
    world:run(2)
    local rows = (host.disk:find "data/data-0" or host.disk:find "data/data-1").corrupt
    rows[row] = true
    world:restart(name)
    world:run(3)
    return rows
  end

  sim_it("runs scheduled calls afterwards", ONCE, function(world)
    local cluster = start(world, { g1 = 1 })
    assert(cluster:call("g1-1", "plan", "k"))
    local mark = cluster:member("g1-1").machine.store:scan(deferred.CALLS)()
    corrupt(world, "g1-1", mark)[mark] = nil
    assert.is_true(cluster:member("g1-1").machine.store:failures() > 0)
    world:run(5)
    assert.is_true((cluster:call("g1-1", "get", "k")))
  end)

  sim_it("raises no error in the count of its deferred work, or in a task of its group", ONCE, function(world)
    local cluster = start(world, { g1 = 1 })
    assert(cluster:call("g1-1", "plan", "k"))
    local mark = cluster:member("g1-1").machine.store:scan(deferred.CALLS)()
    corrupt(world, "g1-1", mark)
    local member, reads = cluster:member "g1-1", 0
    assert.same({}, member.scheduler.census:take())
    local common = member.groups.moves.common
    function common.is_due()
      return reads < 2
    end
    function common.fetch() -- its own rows are always cached here
      reads = reads + 1
      local _, err = member.machine.store:get(mark)
      error(err, 0)
    end
    world:run(2)
    assert.same({ 2, {} }, { reads, world.failures })
  end)

  sim_it("does not tell the source of a move that it has not taken the slots", ONCE, function(world)
    local cluster, reply = start(world, { g1 = 1, g2 = 1 }), nil
    world:when({ node = "g2-1", text = "have arrived" }, function() world:kill "g1-1" end) -- before it is told
    cluster:move("k", "g2")
    assert(world:run_until(function() return world:get("g1-1").state ~= "up" end, 30))
    local number = transitions.copy(cluster:member("g2-1").machine.store).number
    corrupt(world, "g2-1", "\xFFtaken" .. (">I8"):pack(number))
    world:get("g2-1"):require("lunode.loop").defer(function()
      cluster:member("g2-1").groups.moves:answer("FATE", "g1", { number }, function(err, value)
        reply = { err = err, value = value }
      end)
    end)
    world:run(1)
    assert.is_nil(reply.value)
    assert.matches("data/data%-0", reply.err)
  end)
end)

describe("a diverged leader, which sends no snapshots,", function()
  sim_it("hands over to a member without code, which brings the sound one up to date", ONCE, function(world)
    local cluster = kit.start(world, "service", { self_repair = false, is_log_short = true })
    local without_code, odd, lagging = cluster:roles()
    kit.causes.diverged(cluster, odd)
    cluster:await(odd, "diverged")
    world:kill(lagging)
    for i = 1, 12 do
      assert(cluster:append(without_code, "filler" .. i, ("x"):rep(2000)))
      world:run(0.2)
    end
    assert(cluster:append(without_code, "other", "!"))
    kit.causes.code(cluster, without_code)
    world:kill(without_code)
    world:restart(lagging)
    cluster:till(function()
      return cluster:node(odd).cluster.core.role == "leader"
    end)
    world:restart(without_code)
    world:run(5)
    assert.equal(lagging, (cluster:roles()))
    assert.equal("v!", (cluster:get(lagging, "other")))
  end)
end)

describe("a service that no member can load", function()
  sim_it("is repaired by a reload", ONCE, function(world)
    local cluster = kit.start(world, "service")
    for _, name in ipairs(cluster.names) do
      kit.causes.code(cluster, name)
    end
    world:kill(cluster:till(function()
      return cluster:node("n1").cluster.core.leader
    end))
    for _, name in ipairs(cluster.names) do
      cluster.without_code[name], cluster.kit.files[name] = nil, cluster.kit.files[name]:gsub(" %-%- n%d$", " -- fixed")
    end
    world:run(3)
    local name = cluster:node "n1" and "n1" or "n2"
    assert.equal("no code", cluster:state(name))
    cluster.kit:reload(name)
    cluster:await(name, "ok")
    assert(cluster:append(name, "k", "!"))
  end)
end)

describe("an I/O error is no outcome", function()
  local function declare()
    require("lunode.kv").command("FORGIVING", { arity = 2, flags = { "write" }, keys = { 1, 1, 1 },
      run = function(ctx, key)
        local ok, value = pcall(ctx.db.get, ctx.db, key)
        ctx.db:set("copy", ok and value or "unreadable")
        return ok and value or "unreadable"
      end })
  end
  local SCRIPT = "local v = redis.pcall('GET', 'k'); v = type(v) == 'string' and v or 'unreadable'; "
    .. "redis.call('SET', 'copy', v); return v"
  local WAYS = {
    { "a command", { "COPY", "k", "copy" } },
    { "a script", { "EVAL", SCRIPT, "0" } },
    { "a transaction", { "MULTI" }, { "SET", "copy", "unreadable" }, { "COPY", "k", "copy", "REPLACE" }, { "EXEC" } },
    { "a custom command", { "FORGIVING", "k" } },
  }

  for _, way in ipairs(WAYS) do
    sim_it(("of %s on the leader that was asked"):format(way[1]), ONCE, function(world)
      local cluster = kit.start(world, "kv", { prepare = declare })
      local _, odd = cluster:roles()
      cluster:reopen(odd)
      assert.is_nil(cluster:change(odd, { kind = "transfer", id = odd }))
      cluster:node(odd).health.scrub_at = math.huge
      cluster:rot(odd, keys.row "k")
      local reply, err = cluster:call(odd, table.unpack(way, 2))
      assert.is_nil(reply)
      assert.is_nil(tostring(err):find "internal error")
      assert.is_true(cluster:node(odd).health.is_halted)
      assert_healed(cluster, odd)
      for _, name in ipairs(cluster.names) do
        assert.equal("v", (cluster:get(name, "copy")))
      end
    end)
  end

  sim_it("of an operation with its own pcall: another member runs the call", ONCE, function(world)
    local cluster = kit.start(world, "service")
    local _, odd = cluster:roles()
    cluster:reopen(odd)
    assert.is_nil(cluster:change(odd, { kind = "transfer", id = odd }))
    cluster:node(odd).health.scrub_at = math.huge
    cluster:rot(odd, "dk")
    assert.is_true((cluster:call(odd, "forgiving", "k")))
    assert_healed(cluster, odd)
    assert.equal("v", (cluster:get(odd, "copy")))
  end)

  sim_it("of a built-in operation, nor is it reported as a Lua error", ONCE, function(world)
    local cluster = kit.start(world, "service")
    local leader, odd = cluster:roles()
    local id = assert(cluster:call(leader, "later"))
    world:run(0.2)
    local rows = {}
    for row, value in cluster:node(odd).cluster.store:scan("", "\255") do
      rows[#rows + 1] = row:find(id, 1, true) and value:find("append", 1, true) and row or nil
    end
    cluster:reopen(odd)
    assert.is_nil(cluster:change(odd, { kind = "transfer", id = odd }))
    cluster:node(odd).health.scrub_at = math.huge
    cluster:rot(odd, rows[1])
    assert.equal(id, assert(cluster:call(odd, "service.failures", "PENDING"))[1].id)
    assert_healed(cluster, odd)
  end)

  describe("on a standalone node", function()
    local function main(state)
      declare()
      local node, err = require("lunode.kv").start { host = "0.0.0.0", dir = "data", sync = "always" }
      state.node, state.err = node, err
      require("lunode.loop").signal("TERM", function()
        node:close()
      end)
      require("lunode.loop").run()
    end

    local function start(world)
      local state, cluster = {}, kit.kv(world, { members = 0 })
      world:node("alone", main, { state })
      world:run(0.2)
      assert(cluster:append("alone", "k", "v"))
      world:get("alone"):signal "TERM"
      world:run(0.5)
      world:restart "alone"
      world:run(0.2)
      return cluster, state, world:get("alone").disk:find("data").corrupt
    end

    for i, way in ipairs(WAYS) do
      local is_undone = i <= 2 or way[1] == "a custom command"
      sim_it(("of %s, which %s"):format(way[1], is_undone and "is undone" or "stops the node"), ONCE, function(world)
        local cluster, state, corrupt = start(world)
        corrupt[keys.row "k"] = true
        assert.is_nil((cluster:call("alone", table.unpack(way, 2))))
        assert.equal(not is_undone, state.node.failed ~= nil)
        assert.matches("is damaged.*backup", state.node.failed or state.node.health:problem())
        corrupt[keys.row "k"] = nil
        world:restart "alone"
        world:run(0.2)
        assert.same({}, { cluster:get("alone", "copy") })
      end)
    end

    sim_it("of a replay, which fails until the row can be read", ONCE, function(world)
      local cluster, state, corrupt = start(world)
      assert.equal("v", (cluster:call("alone", WAYS[2][2])))
      corrupt[keys.row "k"] = true
      world:restart "alone"
      world:run(0.2)
      assert.matches("is damaged", state.err)
      corrupt[keys.row "k"] = nil
      world:restart "alone"
      world:run(0.2)
      assert.equal("v", (cluster:get("alone", "copy")))
    end)

    sim_it("which serves its other rows, and says what to do", ONCE, function(world)
      local cluster, state, corrupt = start(world)
      corrupt[keys.row "k"] = true
      world:run(2)
      assert.matches("is damaged.*; restore a backup %(`lunode restore", state.node.health:problem())
      assert(cluster:append("alone", "other", "v"))
      corrupt[keys.row "k"] = nil -- it was transient
      world:run(12)
      assert.is_nil(state.node.health:problem())
      world:get("alone").disk:remove "data"
      world:run(2)
      assert.matches("MISCONF.*was deleted", select(2, cluster:call("alone", { "DEL", "other" })))
      assert.equal("v", (cluster:get("alone", "other")))
    end)
  end)
end)
