-- What a member has cached must not affect what it stores, and what older releases stored because of that must heal.

local check_rows = require "lunode.datadir.kinds.kv_check"
local cluster_kit = require "spec.kv.cluster.kit"
local keys = require "lunode.kv.keys"
local kit = require "spec.kv.sim_kit"
local reports = require "lunode.cli.cluster_report"
local sim_store = require "lunode.sim.os.store"

-- Members with `state.is_old` support entries of format 4 only.
local function prepare(state)
  local driver = require "lunode.raft.driver"
  local open = driver.open
  function driver.open(options)
    options.format = state.is_old and 4 or options.format
    return open(options)
  end
  require("lunode.kv").command("REFUSE", { arity = -2, variadic = true, flags = { "write" }, run = function(ctx, args)
    ctx:call(table.unpack(args))
    error(require("lunode.resp").error "REFUSED", 0)
  end })
  require("lunode.kv").command("COUNTED", { arity = 2, flags = { "write" }, run = function(ctx, key)
    return ctx:call("EVAL", "return redis.call('set', 'count', ARGV[1])", 0, ctx:call("SCARD", key))
  end })
end

local function start(world, is_old)
  local cluster = cluster_kit.cluster(world, 3, { overlay = 1 << 20, prepare = function(state)
    state.is_old = state.is_old == nil and is_old or state.is_old
    prepare(state)
  end })
  cluster:leader()
  world:run(1)
  return cluster, function(name, ...)
    return table.unpack(kit.ask_at(world, { host = name, port = 6380, patience = 5 }, ...))
  end
end

local function restart(cluster, name)
  cluster.world:restart(name)
  cluster.world:run(2)
  cluster:leader()
end

-- Members of format 4 do not share a cluster with current ones, so all restart together.
local function upgrade_all(cluster)
  for _, name in ipairs(cluster.names) do
    cluster.states[name].is_old = false
    cluster.world:restart(name)
  end
  cluster.world:run(2)
  cluster:leader()
end

local function assert_no_mismatch(cluster)
  cluster:run(2.5)
  cluster:agree()
  for _, name in ipairs(cluster.names) do
    assert.equal(0, cluster:is_up(name).cluster:status().digest_mismatches)
  end
end

local function verify(cluster, ask)
  local report = reports.read((ask("n1", { "RAFT", "VERIFY" })))
  while report.state ~= "done" do
    cluster.world:run(0.2)
    report = reports.read((ask("n1", { "RAFT", "VERIFY", report.run })))
  end
  return report.differing
end

local function large(name, key, has_values)
  local words = { name, key }
  for i = 1, 1000 do
    words[#words + 1] = has_values and tostring(i) or nil
    words[#words + 1] = "m" .. i
  end
  return words
end

local function add_entries(ask)
  for i = 1, 5 do
    ask("n1", { "XADD", "s", i .. "-0", "f", "v" })
  end
end

describe("members with different caches", function()
  sim_it("store the same state of a stream that one of them has read", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    add_entries(ask)
    for i, name in ipairs { "n2", "n3" } do
      ask(name, { "XINFO", "STREAM", "s" })
      assert.equal(1, ask("n1", { "XDEL", "s", i .. "-0" }))
    end
    assert.equal("3-0", ask("n2", { "XRANGE", "s", "-", "+" })[1][1])
    assert_no_mismatch(cluster)
  end)

  sim_it("store the same first id of a stream whose later entry is deleted", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    add_entries(ask)
    ask("n1", { "XDEL", "s", "1-0" })
    ask("n2", { "XINFO", "STREAM", "s" })
    assert.equal(1, ask("n1", { "XDEL", "s", "4-0" }))
    assert_no_mismatch(cluster)
  end)

  sim_it("keep no rank rows of a sorted set that a range command has emptied", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    world:run(10) -- the cleanup after older formats, which would hide such rows, has ended
    local store = cluster:is_up("n1").db.store
    local before = store:count("", keys.SYSTEM_START)
    ask("n1", large("ZADD", "z", true))
    ask("n1", { "ZREMRANGEBYSCORE", "z", "0", "800" }, { "ZREMRANGEBYSCORE", "z", "0", "1000" })
    assert_no_mismatch(cluster)
    assert.equal(before, store:count("", keys.SYSTEM_START))
  end)

  sim_it("write the same rows after a command on a large collection was undone", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    ask("n1", large("HSET", "h", true), large("ZADD", "z", true))
    restart(cluster, "n3")
    ask("n1", { "REFUSE", "HSET", "h", "new", "1" }, { "REFUSE", "ZREM", "z", "m990" }, { "REFUSE", "FLUSHALL" })
    assert.equal(1, ask("n1", { "ZADD", "z", "0", "first" }))
    assert_no_mismatch(cluster)
  end)

  sim_it("agree on an expired collection that a script's failing call has met", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    ask("n1", large("SADD", "s"), { "PEXPIRE", "s", "500" })
    for _, name in ipairs(cluster.names) do
      cluster:is_up(name).timers.expire:close() -- so that the script meets it first
    end
    ask("n2", { "SCARD", "s" })
    ask("n3", { "SCARD", "s" })
    world:run(0.6)
    ask("n1", { "EVAL", "return redis.pcall('refuse', 'rename', 's', 't')", "0" })
    assert_no_mismatch(cluster)
  end)

  sim_it("agree on an expired key that the cost of a script's failing call has met", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    ask("n1", large("SADD", "s"), { "SET", "text", "x" })
    world:get("n3"):signal "TERM" -- after a kill, it would apply the entry again, and so cache the set
    world:run(2)
    world:restart "n3"
    world:run(2)
    for _, name in ipairs(cluster.names) do
      cluster:is_up(name).timers.expire:close() -- so that the script meets it first
    end
    ask("n1", { "SET", "gone", "x", "PX", "100" })
    world:run(0.2)
    ask("n1", { "EVAL", "return redis.pcall('sunionstore', 'all', 'gone', 's', 'text')", "0" })
    assert_no_mismatch(cluster)
  end)

  sim_it("run a script that a custom command calls after it has read a large collection", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    ask("n1", large("SADD", "s"))
    assert.equal("1000", select(2, ask("n1", { "COUNTED", "s" }, { "GET", "count" })))
    assert_no_mismatch(cluster)
  end)

  sim_it("store a script again that was flushed in a snapshot that one of them has installed", { seeds = 1 },
    function(world)
      local cluster = cluster_kit.cluster(world, 3, { log_keep = 0, segment = 4096 })
      local leader = cluster:leader()
      local behind = leader == "n1" and "n2" or "n1"
      local place, eval = { host = leader, port = 6380, patience = 5 }, { "EVAL", "return 1", "0" }
      kit.ask_at(world, place, eval, eval) -- the second call finds it stored, and caches that
      world:run(0.2)
      local partition = world:partition { isolate = behind }
      kit.ask_at(world, place, { "SCRIPT", "FLUSH" })
      for i = 1, 30 do
        kit.ask_at(world, place, { "SET", "k" .. i, ("x"):rep(2000) })
      end
      world:run(3)
      partition:stop()
      cluster:agree()
      assert.equal(1, cluster.states[behind].replaced)
      kit.ask_at(world, place, eval)
      assert_no_mismatch(cluster)
    end)

  sim_it("give a key the same form after one of them has met it as another type", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    ask("n2", { "RPUSH", "k", ("long"):rep(3000) }, { "LSET", "k", "0", "a" }, { "SISMEMBER", "k", "m" },
      { "SET", "ends", "the entry" })
    ask("n1", { "LPOP", "k" })
    assert.equal(1, ask("n1", { "SADD", "k", "m" }))
    assert_no_mismatch(cluster)
  end)

  sim_it("keep a collection that is packed at the end of an entry in which a read fills the cache", { seeds = 1 },
    function(world)
      local cluster, ask = start(world)
      ask("n1", large("SADD", "cold"))
      world:run(0.1)
      local collections = cluster:is_up("n2").db.collections
      collections:reset()
      collections.kept_count = 999
      ask("n2", { "RPUSH", "k", ("long"):rep(3000) }, { "LSET", "k", "0", "a" }, { "SISMEMBER", "cold", "m1" },
        { "SET", "ends", "the entry" })
      assert.same({ 2, "a" }, { ask("n2", { "RPUSH", "k", ("long"):rep(3000) }, { "LINDEX", "k", "0" }) })
      assert_no_mismatch(cluster)
    end)
end)

describe("a member that sends keyspace events", function()
  sim_it("gives a new list of long elements the same layout as the others", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    assert.equal("OK", ask("n2", { "CONFIG", "SET", "notify-keyspace-events", "KEA" }).ok)
    assert.equal(1, ask("n1", { "RPUSH", "k", ("long"):rep(2100) }))
    assert_no_mismatch(cluster)
  end)
end)

describe("a command that is undone", function()
  sim_it("leaves no row in the expiry index, and takes none of its neighbours'", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    ask("n1", { "SET", "a", "1", "PX", "5000" }, { "REFUSE", "SET", "b", "1", "PX", "5000" },
      { "REFUSE", "SET", "c", "1", "PX", "6000" })
    local rows = cluster:is_up("n1").db.store:collect(keys.EXPIRY_START, keys.SYSTEM_START, "keys")
    assert.same({ 1, keys.row "a" }, { #rows, (select(2, keys.expiry_target(rows[1]))) })
  end)

  -- ONCE is logged although its command changes nothing, so the hash stays unpacked until the end of the entry.
  for name, undone in pairs {
    ["by itself"] = { { "REFUSE", "HSET", "h", "a", "2" } },
    ["in a transaction"] = { { "MULTI" }, { "REFUSE", "HSET", "h", "a", "2" }, { "EXEC" } },
  } do
    sim_it(name .. " leaves a standalone node's small hash in the order of its replay", { seeds = 1 }, function(world)
      world:node("server", function()
        prepare {}
        assert(require("lunode.kv").start { host = kit.ADDRESS, port = kit.PORT, dir = "data" })
      end)
      world:run(1)
      kit.ask(world, { "HSET", "h", "a", "1", "b", "1", "c", "1", "d", "1", "e", "1", "f", "1" })
      kit.ask(world, { "ONCE", "id", "HPERSIST", "h", "FIELDS", "1", "a" }, table.unpack(undone))
      local before = kit.ask(world, { "HKEYS", "h" })[1]
      world:kill "server"
      world:restart "server"
      world:run(1)
      assert.same({ 6, before }, { #before, kit.ask(world, { "HKEYS", "h" })[1] })
    end)
  end
end)

describe("data of keys format 4", function()
  local function store_hint(cluster, name, milliseconds)
    local store = cluster:is_up(name).db.store
    local row = keys.element_prefix(keys.collection(store:get(keys.row "s"))) .. "s"
    sim_store.corrupt(store, row, (">i8i8"):pack(milliseconds, 0) .. store:get(row):sub(17))
  end

  sim_it("do not count as diverged if a stream's hints differ, whoever leads, and heal with the next write",
    { seeds = 1, world = { compare = false } }, function(world)
      local cluster, ask = start(world, true)
      cluster.told.digests = setmetatable({}, { __newindex = function() end }) -- the kit would refuse a difference
      add_entries(ask)
      ask("n1", { "XDEL", "s", "1-0", "2-0" })
      local leader = cluster:leader()
      for i, name in ipairs(cluster.names) do
        world:run(0.1)
        store_hint(cluster, name, i)
        if name ~= leader then
          cluster:is_up(name).db.store:commit(true)
          cluster:is_up(name).cluster.options.format = 10
        end
      end
      assert.equal(0, verify(cluster, ask))
      upgrade_all(cluster)
      for i, name in ipairs(cluster.names) do
        store_hint(cluster, name, i)
      end
      assert.equal(0, verify(cluster, ask))
      assert.equal(1, ask("n1", { "XDEL", "s", "5-0" }))
      assert_no_mismatch(cluster)
    end)

  sim_it("lose the rank rows that emptied sorted sets have left, which are no damage", { seeds = 1 }, function(world)
    local cluster, ask = start(world, true)
    local function rows()
      local report = check_rows.check(cluster:is_up("n1").db.store, tostring, function() end)
      assert.same({}, report.damages)
      return cluster:is_up("n1").db.store:count("", keys.SYSTEM_START)
    end
    local function fill_and_empty()
      ask("n1", large("ZADD", "z", true))
      ask("n1", { "ZREMRANGEBYSCORE", "z", "0", "800" }, { "ZREMRANGEBYSCORE", "z", "0", "1000" })
    end
    local like_a_rank_row = 0
    repeat
      like_a_rank_row = like_a_rank_row + 1
    until keys.member_row("", tostring(like_a_rank_row)):sub(1, 1) == "n"
    ask("n1", large("ZADD", "live", true), { "HSET", "h", like_a_rank_row, ("long"):rep(3000) })
    local live = rows()
    fill_and_empty()
    assert(rows() > live)
    upgrade_all(cluster)
    fill_and_empty()
    assert_no_mismatch(cluster)
    assert.equal(live, rows())
  end)
end)

describe("a write whose client has closed its connection", function()
  local function send_and_close(world, name, value)
    world:node(("%s-%s"):format(value, name), function()
      require("lunode.tcp_client").connect(name, 6380, { on_connect = function(conn)
        require("lunode.loop").timer(0.1, function()
          conn:write(require("lunode.resp").command("SET", "k", value))
          require("lunode.loop").timer(value == "prompt" and 0 or 0.5, function()
            conn:close()
          end)
        end)
      end })
    end)
    world:run(0.05)
  end

  local FAULTS = {
    paused = function(world, name)
      world:pause(name)
      return function()
        world:resume(name)
      end
    end,
    ["cut off"] = function(world, name, others)
      world:partition { { name, "stale-" .. name }, others }
      return function()
        world:heal()
      end
    end,
  }

  for _, fault in ipairs { "paused", "cut off" } do
    for _, role in ipairs { "leader", fault == "paused" and "follower" or nil } do
      sim_it(("is dropped by a %s that was %s"):format(role, fault), { seeds = 1 }, function(world)
        local cluster, ask = start(world)
        local leader, others, victim = cluster:leader(), {}, nil
        for _, name in ipairs(cluster.names) do
          victim = victim or (name == leader) == (role == "leader") and name
          others[#others + 1] = name ~= victim and name or nil
        end
        send_and_close(world, victim, "stale")
        local repair = FAULTS[fault](world, victim, others)
        world:run(1.2)
        assert.equal("OK", ask(others[1], { "SET", "k", "newer" }).ok)
        repair()
        world:run(3)
        assert.equal("newer", ask(victim, { "GET", "k" }))
      end)
    end
  end

  sim_it("is dropped by a follower that was cut off, if it has waited to join a batch", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    local leader = cluster:leader()
    local victim = leader == "n1" and "n2" or "n1"
    world:node("busy", function()
      require("lunode.tcp_client").connect(victim, 6380, { on_connect = function(conn)
        require("lunode.loop").timer(0.1, function()
          conn:write(require("lunode.resp").command("SET", "other", "1"):rep(10))
        end)
      end })
    end)
    world:run(0.02)
    send_and_close(world, victim, "stale")
    world:partition { { victim }, { leader, (("n1n2n3"):gsub(leader, ""):gsub(victim, "")) } }
    world:run(1.2)
    assert.equal("OK", ask(leader, { "SET", "k", "newer" }).ok)
    world:heal()
    world:run(3)
    assert.equal("newer", ask(victim, { "GET", "k" }))
  end)

  sim_it("is executed by any member if nothing has delayed it", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    for _, name in ipairs(cluster.names) do
      send_and_close(world, name, "prompt")
      world:run(0.5)
      assert.equal("prompt", ask(name, { "GETDEL", "k" }))
    end
  end)
end)

describe("a member that cannot read the recording of a transaction from its log", function()
  sim_it("stops, and applies the whole transaction after a restart", { seeds = 1 }, function(world)
    local cluster, ask = start(world)
    local leader = cluster:leader()
    local name = leader == "n1" and "n2" or "n1"
    local node = cluster:is_up(name)
    function node.cluster.committed()
      error("reading the log in data/log failed: Input/output error", 0)
    end
    ask(leader, { "MULTI" }, { "COUNTED", "s" }, { "SET", "k", "v" }, { "EXEC" })
    world:run(1)
    assert.matches("reading the log", node.cluster.failed)
    restart(cluster, name)
    assert.equal("v", ask(name, { "GET", "k" }))
    assert_no_mismatch(cluster)
  end)
end)
