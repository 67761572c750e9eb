-- Members whose data diverge, in the simulator: detection, verification, rebuilding, and the world's own comparison.

local keys = require "lunode.kv.keys"
local kit = require "spec.kv.cluster.kit"
local reports = require "lunode.cli.cluster_report"
local service = require "lunode.service"
local service_kit = require "spec.service.kit"
local sim = require "lunode.sim"
local sim_store = require "lunode.sim.os.store"

local UNCOMPARED = { compare = false } -- members are to notice it themselves

local function caller(host, commands, replies)
  local task = require "lunode.task"
  task.spawn(function()
    local peer = assert(require("lunode.redis").connect(host .. ":6380"))
    for i, command in ipairs(commands) do
      local reply, err = peer:call(table.unpack(command))
      replies[i] = err and { error = err } or reply or false
    end
    peer:close()
  end)
end

local function start(world, host, commands)
  local replies = {}
  world:node("client" .. #world.nodes, caller, { host, commands, replies })
  return replies
end

local function call(world, host, ...)
  local replies = start(world, host, { { ... } })
  assert(world:run_until(function()
    return replies[1] ~= nil
  end, 30))
  return replies[1]
end

local function new_cluster(world, count, options)
  local cluster = kit.cluster(world, count or 3, { self_repair = false, overlay = options and options.overlay })
  cluster.told.digests = setmetatable({}, { __newindex = function() end }) -- the kit would refuse a divergence
  local leader, followers = cluster:leader(), {}
  for _, name in ipairs(cluster.names) do
    followers[#followers + 1] = name ~= leader and name or nil
  end
  return cluster, leader, table.unpack(followers)
end

-- Changes a row behind the store's back, as a bad disk does.
local function corrupt(cluster, name, row, value)
  sim_store.corrupt(cluster:is_up(name).cluster.store, row, value)
end

local function corrupt_key(cluster, name, key, text)
  cluster.world:run(0.1)
  corrupt(cluster, name, keys.row(key), text and keys.string_value(text))
end

local function verify(world, host)
  local report = reports.read(call(world, host, "RAFT", "VERIFY"))
  while report.state ~= "done" do
    world:run(0.2)
    report = reports.read(call(world, host, "RAFT", "VERIFY", report.run))
  end
  local results = {}
  for _, member in ipairs(report.members) do
    results[member.id] = member.result
  end
  return results, report
end

local function diverged(cluster)
  local list = {}
  for _, name in ipairs(cluster.names) do
    list[#list + 1] = cluster:is_up(name) and cluster:is_up(name).health:is_diverged() and name or nil
  end
  return list
end

local function increments(count)
  local commands = {}
  for i = 1, count do
    commands[i] = { "INCR", "counter" }
  end
  return commands
end

describe("a member that writes other rows than the rest", function()
  sim_it("is found without being asked, and remembers it over a restart", { seeds = 1, world = UNCOMPARED },
    function(world)
      local cluster, leader, odd = new_cluster(world)
      call(world, leader, "SET", "counter", "1")
      corrupt_key(cluster, odd, "counter", "41")
      call(world, leader, "INCR", "counter")
      world:run(4)
      assert.same({ odd }, diverged(cluster))
      assert.matches("error: health: the data of " .. odd .. " have diverged: 1 row differs", world:get(odd):output())
      world:kill(leader)
      world:kill(odd)
      world:restart(odd)
      world:run(1)
      assert.same({ odd }, diverged(cluster))
    end)

  sim_it("gives up the leadership", { seeds = 1, world = UNCOMPARED }, function(world)
    local cluster, odd = new_cluster(world)
    call(world, odd, "SET", "counter", "1")
    corrupt_key(cluster, odd, "counter", "41")
    call(world, odd, "INCR", "counter")
    world:run(4)
    assert.same({ odd }, diverged(cluster))
    assert.not_equal(odd, cluster:leader())
  end)

  sim_it("raises no alarm if its data are the same nevertheless", { seeds = 1 }, function(world)
    local cluster, leader, other = new_cluster(world)
    call(world, leader, "SET", "key", "1")
    world:run(0.1)
    local driver = cluster:is_up(other).cluster
    driver.store:put(keys.row "key", driver.store:get(keys.row "key"))
    call(world, leader, "SET", "other", "1")
    world:run(5)
    assert.equal(1, driver:status().digest_mismatches)
    assert.equal(1, #cluster:is_up(leader).cluster.repair.integrity.runs)
    assert.same({}, diverged(cluster))
  end)
end)

describe("the running digest", function()
  it("can be compared by members that started at different indexes, within what they remember", function()
    local digests, written = require "lunode.raft.repair.digests", 0
    local store = { digest = function() return written end }
    local early, late = digests.new(store, 0), nil
    for index = 1, 20000 do
      written = written + index * index
      early:add(index)
      if late then
        late:add(index)
      elseif index == 1500 then
        late = digests.new(store, index)
      end
    end
    assert.same({ 2048, 19999 }, { late:narrow(7, 19999) })
    assert.same({ 3072, 9216 }, { early:narrow(2049, 10000) })
    assert.equal(assert(early:between(2048, 19999)), late:between(2048, 19999))
    assert.is_nil(early:between(2049, 19999))
  end)
end)

describe("a verification", function()
  sim_it("finds members identical while they are written to", { seeds = 1, full = 20 }, function(world)
    local cluster, leader, follower = new_cluster(world)
    start(world, leader, increments(100))
    local replies = start(world, follower, increments(100))
    repeat
      assert.same({ n1 = "ok", n2 = "ok", n3 = "ok" }, (verify(world, follower)))
    until replies[100]
    world:run(2)
    assert.equal(0, cluster:is_up(follower).cluster:status().digest_mismatches)
  end)

  sim_it("names changed, missing and extra keys among many, and the key of an element",
    { seeds = 1, full = 1, world = UNCOMPARED }, function(world)
      local cluster, leader, odd = new_cluster(world, 3, { overlay = 1 << 24 })
      world:run(1)
      for i = 1, 17000 do -- more than a chunk
        for _, name in ipairs(cluster.names) do
          corrupt(cluster, name, keys.row("key" .. i), keys.string_value "same")
        end
      end
      call(world, leader, "XADD", "stream", "1-1", "field", "value")
      corrupt_key(cluster, odd, "key7", ("long"):rep(100))
      corrupt_key(cluster, odd, "key16999", nil)
      corrupt_key(cluster, odd, "extra", "1")
      local elements = (">I2c1"):pack(keys.slot "stream", "e")
      corrupt(cluster, odd, cluster:is_up(odd).cluster.store:scan(elements)(), "changed")
      local results, report = verify(world, leader)
      assert.same({ "ok", "diverged" }, { results[leader], results[odd] })
      local found, element = {}, nil
      for _, difference in ipairs(report.differences) do
        found[difference.name] = difference.values
        element = difference.name:match '^key "stream" row .*' or element
      end
      assert.equal(4, report.differing)
      assert.equal(cluster:is_up(leader).cluster.store:count "", report.rows) -- with "extra", without the version
      assert.matches("^401 bytes with hash", found['key "key7"'][odd])
      assert.equal("missing", found['key "key16999"'][odd])
      assert.equal("missing", found['key "extra"'][leader])
      assert.matches("changed", found[element][odd])
    end)

  sim_it("does not blame a sound member for a tie with one that is known to have diverged",
    { seeds = 1, world = UNCOMPARED }, function(world)
      local cluster, leader, odd, third = new_cluster(world)
      world:run(1)
      corrupt_key(cluster, odd, "key", "2")
      verify(world, leader)
      world:kill(third)
      assert.same({ [leader] = "ok", [odd] = "diverged", [third] = "not compared" }, (verify(world, leader)))
    end)

  sim_it("blames all members where no majority agrees, and clears none that it cannot confirm",
    { seeds = 1, world = UNCOMPARED }, function(world)
      local cluster, leader, second, third = new_cluster(world)
      world:run(1)
      corrupt_key(cluster, second, "key", "2")
      corrupt_key(cluster, third, "key", "3")
      assert.same({ n1 = "diverged", n2 = "diverged", n3 = "diverged" }, (verify(world, leader)))
      assert.matches("has diverged; name it as the source", call(world, leader, "RAFT", "REBUILD", second).error)
      world:kill(third)
      cluster:is_up(second).cluster.repair.integrity.contents.answer = function(_, _, _, _, reply)
        reply(false, "its disk fails")
      end
      assert.same({ [leader] = "ok", [second] = "not compared", [third] = "not compared" }, (verify(world, leader)))
      assert.equal(2, #diverged(cluster))
    end)
end)

describe("a rebuild", function()
  sim_it("of a healthy member answers every write of its clients", { seeds = 1, full = 20 }, function(world)
    local cluster, leader, follower = new_cluster(world)
    local replies = start(world, follower, increments(200))
    assert(world:run_until(function() return replies[1] end, 30))
    call(world, leader, "RAFT", "REBUILD", follower)
    assert.is_true(#replies < 200)
    assert(world:run_until(function() return replies[200] end, 30))
    assert.equal("done", cluster:is_up(follower).cluster.repair.rebuild.state)
    for i, reply in ipairs(replies) do
      assert.same(i, reply)
    end
  end)

  local function rebuilt(cluster, name)
    return cluster.world:run_until(function()
      return cluster:is_up(name).cluster.repair.rebuild.state == "done"
    end, 10)
  end

  sim_it("repairs a member of an idle cluster", { seeds = 1, world = UNCOMPARED }, function(world)
    local cluster, leader, odd = new_cluster(world)
    world:run(1)
    corrupt_key(cluster, odd, "key", "1")
    verify(world, leader)
    assert.matches("is the leader", call(world, odd, "RAFT", "REBUILD", leader).error)
    assert.equal("OK", call(world, odd, "RAFT", "REBUILD", odd))
    assert(rebuilt(cluster, odd))
    world:run(4)
    assert.same({}, diverged(cluster))
    cluster:agree()
  end)

  sim_it("waits until a new cluster has applied its first entry", { seeds = 1 }, function(world)
    local cluster = service_kit.start(world, service_kit.script "read = { get = function() end }", { members = 3 })
    local leader = cluster:till("an election", function()
      for _, name in ipairs(cluster.names) do
        local core = cluster:member(name) and cluster:member(name).driver.core
        if core and core.role == "leader" then
          return name
        end
      end
    end)
    local follower = leader == cluster.names[1] and cluster.names[2] or cluster.names[1]
    local rebuild = cluster:member(follower).cluster.repair.rebuild
    world:fault { kind = "disk_latency", nodes = cluster.names, seconds = 1 }
    world:run(0.05)
    cluster:inside(leader, function(member)
      member.admin:change({ kind = "rebuild", id = follower }, function() end)
    end)
    cluster:till("the start", function() return rebuild.state == "running" end)
    world:run(0.3)
    assert.equal(0, cluster:member(leader).driver.applied)
    world:heal()
    cluster:till("the end", function() return rebuild.state == "done" end)
    cluster:settle()
  end)

  sim_it("keeps the log of a member that the quorum needs", { seeds = 1, world = UNCOMPARED }, function(world)
    local cluster, leader, odd, third = new_cluster(world)
    world:kill(third)
    corrupt_key(cluster, odd, "key", "1")
    local replies = start(world, leader, increments(100))
    assert.equal("OK", call(world, leader, "RAFT", "REBUILD", odd))
    assert(rebuilt(cluster, odd))
    assert.equal(1, cluster:is_up(odd).cluster.core.log.first)
    world:run(5)
    assert.equal(100, replies[100])
    world:crash(leader) -- only the rebuilt member has the acknowledged writes now
    world:restart(third)
    cluster:leader()
    assert.equal("100", call(world, third, "GET", "counter"))
    assert.is_false(call(world, odd, "GET", "key"))
  end)

  sim_it("loses nothing and applies nothing twice if a member loses power in the middle", { seeds = 4 },
    function(world)
      local cluster, leader, follower, third = new_cluster(world)
      local replies = start(world, third, increments(60))
      call(world, leader, "RAFT", "REBUILD", follower)
      world:run(world.seed * 7 % 12 * 0.006)
      local victim = world.seed % 3 == 0 and leader or follower
      world:crash(victim)
      world:restart(victim)
      cluster:run(5)
      cluster:agree(70)
      local acknowledged = 0
      for _, reply in ipairs(replies) do
        acknowledged = math.type(reply) and reply or acknowledged
      end
      local counter = tonumber(call(world, follower, "GET", "counter"))
      assert(counter >= acknowledged and counter <= 60, counter)
    end)
end)

describe("a simulated world", function()
  local function diverge(world)
    local addresses = service.simulate(world, "spec/service/counter.lua", 3)
    world:run(2)
    sim_store.corrupt(world:get("n2").disk:find("data/data-0").directory.holder, "dstray", "\1")
    world:node("client", function(nodes)
      require("lunode.task").spawn(function()
        require("lunode.service").connect(nodes):add("k", 1)
      end)
    end, { addresses })
    world:run(0.5)
  end

  it("fails as soon as the members of a service have different data, unless it is told not to compare", function()
    assert.error_matches(function()
      diverge(sim.new())
    end, "members have diverged: after entry %d+, n%d has other data than n%d had")
    diverge(sim.new(UNCOMPARED))
  end)
end)

sim_it("a verification waits for members that take long to read a large table", { seeds = 1 }, function(world)
  local cluster = world:cluster(require("spec.sim.checks.machines_kit").script { kind = "table", start = [[
    local snapshots, task = require "lunode.raft.repair.snapshot_rows", require "lunode.task"
    local read = snapshots.read
    function snapshots.read(state, decode, fn)
      read(state, decode, function(...)
        task.spawn(function(...) task.sleep(({ n1 = 0, n2 = 15, n3 = 50 })[self.id]) fn(...) end, ...)
      end)
    end
    local function poll(run)
      getmetatable(raft).driver.admin:verify(run, function(report)
        self.state.report = report
        loop.timer(1, function() poll(report and report[2]) end)
      end)
    end
    loop.timer(3, function() return self.id == "n1" and poll() end)]] }, 3)
  world:run(70)
  local results = {}
  for i, member in ipairs(reports.read(cluster:get("n1").state.report).members) do
    results[i] = member.result .. member.reason
  end
  assert.same({ "ok", "ok", "ok" }, results)
end)
