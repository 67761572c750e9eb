-- Custom commands and scripts in a cluster: the kit compares the members' rows after each entry, while the handlers
-- here give another result on each member and at each call.
local fake_node = require "spec.kv.fake_node"
local kit = require "spec.kv.cluster.kit"
local kv_kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local old_format = require "spec.kv.old_format"
local replica = require "lunode.replica"
local resp = require "lunode.resp"

local function prepare(state)
  local kv = require "lunode.kv"
  require("lunode.kv.custom.handler").INSTRUCTIONS = state.instructions or 100000
  local count = 0
  local function add(name, run, flag)
    kv.command(name, { arity = -2, flags = { flag or "write" }, keys = { 1, 1, 1 }, run = run })
  end
  local driver = require "lunode.raft.driver"
  local open = driver.open
  function driver.open(options)
    options.format = state.format or options.format
    return open(options)
  end
  if state.lacks_file then
    kv.command = function() end -- also omits the kit's command, so that this member logs no declarations
  end
  add("STAMP", function(ctx, key)
    count = count + 1
    local stamp = ("%s.%d.%d"):format(state.id, state.lives, count)
    ctx:call("SADD", key .. ":set", stamp, stamp .. "+")
    ctx:call("ZADD", key .. ":zset", count, stamp)
    ctx.db:set(key .. ":last", stamp, ctx.now + 500)
    stamp = stamp .. " " .. ctx:call("SPOP", key .. ":set")
    return { ctx:call("RPUSH", key, stamp), stamp }
  end)
  add("WHO", function()
    return state.id
  end, "readonly")
  add("TELL", function(ctx, key)
    return ctx:call("PUBLISH", key, state.id)
  end)
  add("REFUSE", function(ctx, key)
    ctx:call("RPUSH", key, "undone")
    error(resp.error("NO " .. state.id), 0)
  end)
  add("RUN", function(ctx, ...)
    return ctx:call(...)
  end)
  add("UNDO", function(ctx, ...)
    ctx:call(...)
    error(resp.error "UNDONE", 0)
  end)
  add("ENDLESS", function(ctx, key)
    ctx:call("RPUSH", key, "undone")
    while true do end -- luacheck: ignore 542
  end)
  add("LARGE", function(ctx, key)
    ctx.db:set(key, ("x"):rep(5 << 20))
  end)
  add("FILL", function(ctx, key, bytes, times)
    for _ = 1, tonumber(times) do
      ctx:call("RPUSH", key, ("x"):rep(tonumber(bytes)))
    end
    return true
  end)
  for name, flag in pairs { LOOK = "readonly", LOOK_AND_WRITE = "write" } do -- in any order
    add(name, function(ctx, key)
      local db = ctx.db
      ctx:call("GET", key .. 1)
      ctx:call("SORT_RO", key .. 2, "LIMIT", 0, 1, "ALPHA")
      db:get(key .. 3)
      db.collections:read(key .. 4, require("lunode.kv.keys").SET)
      return flag == "write" and ctx:call("INCR", key .. 5) or 1
    end, flag)
  end
  add("MARK", function()
    state.is_marked = true
  end)
  add("PROMOTE", function(ctx, key)
    ctx:call("SWAPDB", 0, 1)
    return key == "fail" and error(resp.error "REJECTED", 0) or ctx:call("EVAL", "return 1", 0)
  end)
  add("TRY", function(ctx, ...)
    return (pcall(ctx.call, ctx, ...))
  end, "readonly")
  add("EXPIRED", function(ctx, key)
    ctx.db:set(key, "v", -5)
  end)
  add("SLOW", function(ctx, key)
    ctx:call("RPUSH", key, "first")
    for _ = 1, 5000000 do end -- luacheck: ignore 542
    return ctx:call("RPUSH", key, state.id)
  end)
  add("UNTIL", function(ctx, key)
    while not state.may_end do end -- luacheck: ignore 542
    return ctx:call("RPUSH", key, "done")
  end)
  add("MEMBER", function(ctx, key)
    local db = ctx.db
    local c = db.collections:create(key, require("lunode.kv.keys").SET)
    local member = state.id .. c.count
    db.store:put(c.prefix .. require("lunode.kv.keys").row(member):sub(4), "") -- the hash and the member
    c.count = c.count + 1
    db.collections:changed(c)
    return member
  end)
  add("NEXT", function(ctx, key)
    return ctx:call("RPUSH", key, ctx:call("LLEN", key) + 1)
  end)
  add("UNPRINTABLE", function()
    error(setmetatable({}, { __tostring = error }))
  end)
  kv.command("PEEK", {
    arity = 2, flags = { "readonly" }, group = "string",
    getkeys = function()
      return { { at = 1, access = "RO access" } }
    end,
    run = function(ctx, key)
      return ctx:call("GET", key)
    end,
  })
  local function count_up(ctx, ...)
    return ctx:call("INCR", (select(-1, ...)))
  end
  for name, options in pairs { -- in any order
    NO_KEYS = { keys = { 0, 0, 0 } }, NO_STEP = { keys = { 2, 2, 0 } }, OPTIONAL = { keys = { 2, 3, 1 } },
    COUNTED_KEYS = { numkeys = { 1 } }, BEHIND = { behind = { { "1" } } },
    FOUND = { getkeys = function(args)
      return { args[1] + 1, { at = 9 } }
    end },
  } do
    options.arity, options.flags, options.run = -3, { "write" }, count_up
    kv.command(name, options)
  end
  kv.command("CACHING", { arity = 1, flags = { "readonly" }, effect = "write", run = function()
    while true do end -- luacheck: ignore 542
  end })
  add("EXIT", function(ctx) -- as os.exit would: the process proposes nothing more, and ends
    ctx.node.cluster.propose, ctx.node.cluster.propose_awaited = function() end, function() end
    require("lunode.loop").stop()
  end)
end

-- Sends commands all at once. The list gets the replies, and `closed` when the connection has ended.
local function send(world, host, commands, stays)
  local replies, rest = {}, ""
  world.asked = (world.asked or 0) + 1
  world:node("asks" .. world.asked, function()
    require("lunode.tcp_client").connect(host, 6380, {
      on_connect = function(conn, err)
        replies.closed = err ~= nil or nil
        for _, words in ipairs(err and {} or commands) do
          conn:write(resp.command(table.unpack(words)))
        end
      end,
      on_read = function(conn, data)
        rest = rest .. data
        local reply, next_at = resp.decode(rest)
        while reply ~= nil do
          replies[#replies + 1], rest = reply, rest:sub(next_at)
          reply, next_at = resp.decode(rest)
        end
        if #replies == #commands and not stays then
          conn:close()
        end
      end,
      on_close = function()
        replies.closed = true
      end,
    })
  end)
  return replies
end

local function ask(world, host, ...)
  local replies = send(world, host, { ... })
  assert(world:run_until(function()
    return replies.closed
  end, 60), "no reply")
  return table.unpack(replies)
end

local function prepare_unlimited(state)
  state.instructions = math.maxinteger
  prepare(state)
end

local function start(world, options)
  options = options or {}
  options.prepare = options.prepare or prepare
  local cluster = kit.cluster(world, 3, options)
  local leader = cluster:leader()
  world:run(1)
  return cluster, leader, leader == "n1" and "n2" or "n1"
end

local STAMP_SCRIPT = "redis.call('SET', 'who', redis.call('WHO', 'k')) redis.pcall('REFUSE', 'k') "
  .. "return redis.call('STAMP', 'k')"

local function mixed(id)
  return {
    { "STAMP", "k" }, { "INCR", "n" }, { "STAMP", "k" }, { "REFUSE", "k" }, { "STAMP", "k" }, { "LLEN", "k" },
    { "MULTI" }, { "STAMP", "k" }, { "EVAL", STAMP_SCRIPT, "0" }, { "EXEC" },
    { "EVAL", STAMP_SCRIPT, "0" }, { "ONCE", id, "STAMP", "k" }, { "ECHO", id },
  }
end

-- Each acknowledged stamp is at the position that its reply names. Returns their number.
local function check_stamps(reply, list)
  if type(reply) ~= "table" then
    return 0
  elseif math.type(reply[1]) and type(reply[2]) == "string" then
    assert.equal(reply[2], list[reply[1]])
    return 1
  end
  local count = 0
  for _, one in ipairs(reply) do
    count = count + check_stamps(one, list)
  end
  return count
end

-- The reply to a command after a replay of a member's log, as a continuous backup has it.
local function restore(node, ...)
  local source, restored = require("lunode.kv.cluster.followed").new(node), fake_node.new()
  for _, entry in ipairs(source.log():read(1, source.last(), 1 << 30)) do
    local payload = source.translate(entry, 0).payload
    local time, seed, at = replica.HEAD:unpack(payload)
    restored.writes:apply { time = time, seed = seed, payload = payload:sub(at) }
  end
  local reply = restored:client()(...)
  restored:close()
  return reply
end

describe("a custom command in a cluster", function()
  sim_it("runs on the leader alone: pipelined, in MULTI, EVAL and ONCE", { seeds = 1 }, function(world)
    local cluster, leader = start(world)
    for i, name in ipairs(cluster.names) do
      local replies = { ask(world, name, table.unpack(mixed(name))) }
      local list, who = ask(world, name, { "LRANGE", "k", "0", "-1" }, { "GET", "who" })
      assert.same({ 7, 7 * i, 7 * i - 4 }, { check_stamps(replies, list), #list, replies[6] })
      assert.same({ "NO " .. leader, leader, name }, { replies[4].err, who, replies[13] })
      assert.matches("^" .. leader, list[#list])
    end
    cluster:agree()
  end)

  sim_it("takes one round trip for a pipeline, also if calls write and then raise", { seeds = 1 }, function(world)
    local cluster, leader = start(world)
    local commands, before = {}, cluster:is_up(leader).cluster.applied
    for i = 1, 40 do
      commands[#commands + 1] = i % 4 == 0 and { "SADD", "k:set", i } or { "STAMP", "k" }
      commands[#commands + 1] = { "REFUSE", i % 2 == 0 and "k" or "new" }
    end
    local replies = { ask(world, leader, table.unpack(commands)) }
    assert.is_true(cluster:is_up(leader).cluster.applied - before <= 8)
    local list, left = ask(world, leader, { "LRANGE", "k", "0", "-1" }, { "SMEMBERS", "k:set" })
    assert.equal(30, check_stamps(replies, list))
    for _, member in ipairs(left) do -- the handlers popped the same members as the real run
      assert.falsy((table.concat(list, "\n") .. "\n"):find(" " .. member .. "\n", 1, true))
    end
    cluster:agree()
  end)

  local NEXT, PUSH = { "NEXT", "k" }, "return redis.call('RPUSH', 'k', redis.call('LLEN', 'k') + 1)"
  for name, commands_of in pairs {
    ONCE = function(i)
      return { "ONCE", "id" .. i, "NEXT", "k" }, { "ONCE", "id" .. i, "NEXT", "k" }, NEXT
    end,
    transactions = function()
      return { "MULTI" }, NEXT, { "REFUSE", "k" }, { "LLEN", "k" }, { "EVAL", PUSH, "0" }, { "EXEC" }
    end,
    ["one transaction"] = function(i)
      local list = { NEXT, NEXT }
      list[#list + 1] = i == 50 and { "EXEC" } or nil
      return table.unpack(i == 1 and { { "MULTI" }, NEXT, NEXT } or list)
    end,
    scripts = function()
      return { "EVAL", "redis.pcall('REFUSE', 'k') return redis.call('NEXT', 'k')", "0" }, { "EVAL", PUSH, "0" }
    end,
  } do
    for _, format in ipairs { 5, 6 } do
      sim_it(("sees the writes before it in %s, and shares a round trip from format 6: %d"):format(name, format),
        { seeds = 1 }, function(world)
          local cluster, leader, follower = start(world, { prepare = function(state)
            state.format = format
            prepare(state)
          end })
          local commands, expected, before = {}, {}, cluster:is_up(leader).cluster.applied
          for i = 1, 50 do
            local own = { commands_of(i) }
            table.move(own, 1, #own, #commands + 1, commands)
            expected[2 * i - 1], expected[2 * i] = tostring(2 * i - 1), tostring(2 * i)
          end
          ask(world, follower, table.unpack(commands))
          cluster:agree()
          assert.equal(format == 6, cluster:is_up(leader).cluster.applied - before < 25)
          assert.same(expected, ask(world, leader, { "LRANGE", "k", "0", "-1" }))
          assert.same(expected, restore(cluster:is_up(follower), "LRANGE", "k", "0", "-1"))
        end)
    end
  end

  sim_it("gets nothing from a script that the script's user may not read", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    ask(world, leader, { "MSET", "secret", "s", "k1", "v" },
      { "ACL", "SETUSER", "ann", "on", "nopass", "~[^s]*", "+eval", "+run", "+@string" })
    local leak = { "EVAL", "return redis.call('RUN', 'SETNX', 'k', 1) .. redis.call('RUN', 'GETSET', 'k', "
      .. "tostring(redis.pcall('GET', 'secret') == 's')) .. redis.call('RUN', 'GET', 'k')", "0" }
    for _, host in ipairs { leader, follower } do
      local _, first, second, allowed, denied = ask(world, host, { "AUTH", "ann", "x" }, leak, leak,
        { "EVAL", "return redis.call('PEEK', 'k1')", "0" }, { "EVAL", "return redis.call('PEEK', 'secret')", "0" })
      assert.matches("false$", first)
      assert.same({ "0falsefalse", "v" }, { second, allowed })
      assert.matches("can't access", denied.err)
    end
    cluster:agree()
  end)

  sim_it("replies in order in a pipeline of calls that publish, fail or have many arguments", { seeds = 1 },
    function(world)
      local cluster, leader, follower = start(world)
      local heard, long = send(world, follower, { { "SUBSCRIBE", "news" } }, true), { "RUN", "RPUSH", "long" }
      world:run(1)
      for i = 1, 100 do
        long[#long + 1] = i
      end
      local tell, add = { "TELL", "news" }, { "RUN", "INCR", "n" }
      local replies = { ask(world, leader, add, tell, tell, { "UNDO", "INCR", "n" }, add, { "ENDLESS", "k" }, add, long,
        add, { "EVAL", "return redis.call('INCR', 'n')", "0" }, add, tell) }
      for i, reply in ipairs(replies) do
        replies[i] = type(reply) == "table" and reply.err:match "%u+" or reply
      end
      assert.same({ 1, 0, 0, "UNDONE", 2, "ERR", 3, 100, 4, 5, 6, 0 }, replies)
      cluster:agree()
      world:run(1)
      assert.equal(1 + 3, #heard)
    end)

  sim_it("replies in a pipeline as the built-in commands that it calls, between calls that are undone",
    { seeds = 1, full = 50 }, function(world)
      local cluster, leader = start(world, { overlay = 8 << 20 })
      local rng, wrapped, direct = world:stream "commands", {}, {}
      local function draw()
        local n = rng:integer(1, 6)
        return rng:pick {
          { "INCR", "n" }, { "SETBIT", "b", rng:pick { 0, 300000 } + n, rng:integer(0, 1) }, { "BITCOUNT", "b" },
          { "RPUSH", "l", n }, { "LINSERT", "l", "BEFORE", n, 0 }, { "LRANGE", "l", 0, -1 },
          { "ZADD", "z", n, ("m"):rep(n * n * 300) }, { "ZREMRANGEBYSCORE", "z", n, n }, { "ZCOUNT", "z", n, 9 },
          { "DEL", rng:pick { "n", "b", "l", "x", "z" } }, { "DBSIZE" }, { "XADD", "x", "0-*", n, n },
          n == 1 and { "FLUSHDB" } or n == 2 and { "MOVE", "n", 1 } or { "HINCRBY", "h", n, 1 },
        }
      end
      for i = 1, 100 do
        direct[i] = draw()
        wrapped[2 * i - 1], wrapped[2 * i] = { "UNDO", table.unpack(draw()) }, { "RUN", table.unpack(direct[i]) }
      end
      local replies = { ask(world, leader, table.unpack(wrapped)) }
      ask(world, leader, { "FLUSHALL" })
      for i, expected in ipairs { ask(world, leader, table.unpack(direct)) } do
        assert.same({ i, { err = "UNDONE" }, expected }, { i, replies[2 * i - 1], replies[2 * i] })
      end
      cluster:agree()
    end)

  sim_it("keeps what was acknowledged through crashes and snapshots", { seeds = 1, full = 100 }, function(world)
    local cluster = start(world, { log_keep = 1, segment = 4096 })
    local sent, seed = {}, world.seed
    for round = 1, 8 do
      for _, name in ipairs(cluster.names) do
        sent[#sent + 1] = send(world, name, mixed(name .. round))
      end
      seed = (seed * 1103515245 + 12345) % (1 << 31)
      world:run(seed % 40 / 1000)
      if round % 2 == 0 then
        local victim = seed // 40 % 3 == 0 and cluster.names[round % 3 + 1] or cluster:leader()
        world:kill(victim)
        world:run(1.5)
        world:restart(victim)
        cluster:run(1)
      end
    end
    cluster:run(8)
    cluster:agree()
    local list, count = ask(world, "n1", { "LRANGE", "k", "0", "-1" }), 0
    for _, replies in ipairs(sent) do
      assert.is_true(replies.closed, "a client still waits")
      assert.equal(#replies == 13 and "string" or "nil", type(replies[13]))
      count = count + check_stamps(replies, list)
    end
    assert.is_true(count > 50)
  end)

  for name, commands in pairs {
    alone = { { "STAMP", "k" }, { "LLEN", "k" }, { "ECHO", "last" } },
    ["in a transaction"] = { { "MULTI" }, { "RPUSH", "k", "first" }, { "STAMP", "k" }, { "EXEC" }, { "ECHO", "last" } },
  } do
    sim_it("is answered UNKNOWN by a member that is cut off before the recording: " .. name, { seeds = 1 },
      function(world)
        local cluster, leader, follower = start(world, { log_keep = 1, segment = 4096 })
        local replies = send(world, follower, commands)
        assert(world:run_until(function()
          return cluster:is_up(follower).writes.applier.waiting_since
        end, 10))
        world:partition { { follower }, { leader, (("n1n2n3"):gsub(leader, ""):gsub(follower, "")) } }
        local _, stale = ask(world, follower, { "READMODE", "STALE" }, { "LLEN", "k" })
        assert.is_true(stale == 0 or stale.err:find "^BUSY" ~= nil, "half a transaction can be read")
        assert(world:run_until(function()
          return replies.closed
        end, 10))
        assert.matches("^UNKNOWN", replies[name == "alone" and 1 or 4].err)
        for _ = 1, 30 do
          ask(world, leader, { "SET", "filler", ("x"):rep(2000) })
        end
        world:heal()
        cluster:agree()
        assert.equal(1, cluster.states[follower].replaced)
        assert.equal(name == "alone" and 2 or 3, ask(world, follower, { "STAMP", "k" })[1])
      end)
  end

  sim_it("is served by followers while one entry waits for many recordings", { seeds = 1 }, function(world)
    local cluster, _, follower = start(world)
    local commands = {}
    for i = 1, 200 do
      commands[2 * i - 1], commands[2 * i] = { "FUNCTION", "FLUSH" }, { "RUN", "INCR", "k" } -- the first ends a trial
    end
    world:fault { kind = "disk_latency", nodes = cluster.names, seconds = 0.1 }
    local began, replies = world.now, send(world, follower, commands)
    assert(world:run_until(function()
      return world.now > began + 5
    end, 10))
    assert.is_nil(replies.closed)
    local later = send(world, follower, { { "SET", "other", "1" }, { "GET", "other" } })
    assert(world:run_until(function()
      return replies.closed and later.closed
    end, 60))
    assert.same({ 200, "1" }, { replies[400], later[2] })
  end)

  sim_it("fails alone if its handler is faulty", {
    seeds = 1, allow = { "the command %a+ raised an error" },
  }, function(world)
    local cluster, _, follower = start(world)
    local endless, length = ask(world, follower, { "ENDLESS", "k" }, { "LLEN", "k" })
    assert.matches("ended and undone: it takes more than", endless.err)
    assert.equal(0, length)
    assert.matches("^ERR internal error", ask(world, follower, { "UNPRINTABLE", "k" }).err)
    cluster:agree()
    for _, name in ipairs(cluster.names) do
      assert.equal(1, cluster.states[name].lives)
    end
  end)

  sim_it("does not add a follower's wait for its recording to the time of EXEC", { seeds = 1 }, function(world)
    local cluster = kit.cluster(world, 3, { prepare = prepare })
    local follower = cluster:leader() == "n1" and "n2" or "n1"
    ask(world, follower, { "MULTI" }, { "RUN", "SET", "k", "v" }, { "EXEC" })
    assert.matches("cmdstat_exec:calls=1,usec=0,", (ask(world, follower, { "INFO", "commandstats" })))
  end)

  sim_it("is refused once the recording would not fit into an entry, before format 5", { seeds = 1 }, function(world)
    local cluster = kit.cluster(world, 1, { prepare = prepare, overlay = 64 << 20 })
    old_format.hold(cluster:is_up(cluster:leader()).db, 4)
    local script = "local r = {} for i = 1, 4 do r[i] = redis.pcall('LARGE', 'k') end redis.call('DEL', 'k') return r"
    local replies, refusal = ask(world, "n1", { "EVAL", script, "0" }, { "MEMBER", "k" })
    assert.same({ resp.null, resp.null }, { replies[1], replies[2] })
    assert.matches("ended and undone: its calls and its reply take more than", replies[3].err)
    assert.matches("upgrade", refusal.err)
  end)

  sim_it("drops a long handler when a snapshot replaces the member's state", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world, { prepare = prepare_unlimited, log_keep = 1, segment = 4096 })
    local node = cluster:is_up(leader)
    send(world, follower, { { "SLOW", "k" } })
    assert(world:run_until(function()
      return node.db.writing
    end, 10))
    node.writes.applier.apply = function() -- the handler's next slice is late
      return false
    end
    world:partition { { leader }, { follower, (("n1n2n3"):gsub(leader, ""):gsub(follower, "")) } }
    cluster:run(5)
    for _ = 1, 30 do
      ask(world, follower, { "SET", "filler", ("x"):rep(2000) })
    end
    world:heal()
    assert(world:run_until(function()
      return cluster.states[leader].replaced == 1
    end, 30))
    node.writes.applier.apply = nil
    cluster:agree()
    assert.same({ leader, 4 }, { ask(world, leader, { "WHO", "k" }, { "SLOW", "k" }) })
  end)

  sim_it("gets its recording committed by a member that first needs a snapshot", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world, { log_keep = 1, segment = 4096 })
    local lagging = ("n1n2n3"):gsub(leader, ""):gsub(follower, "")
    world:kill(lagging)
    for _ = 1, 30 do
      ask(world, leader, { "SET", "filler", ("x"):rep(2000) })
    end
    local node = cluster:is_up(leader)
    send(world, leader, { { "SET", "before", "1" }, { "STAMP", "k" } })
    assert(world:run_until(function()
      return node.writes.applier.waiting_since
    end, 10))
    world:kill(follower)
    world:restart(lagging)
    cluster:run(10)
    assert.same({ "1", 1 }, { ask(world, lagging, { "GET", "before" }, { "LLEN", "k" }) })
    world:restart(follower)
    cluster:agree()
  end)

  sim_it("has a recording that is larger than an entry, also across a change of leader and in a backup", { seeds = 1 },
    function(world)
      local cluster, leader, follower = start(world, { overlay = 64 << 20 })
      local script = "for i = 1, 4 do redis.call('LARGE', 'k') end local n = redis.call('STRLEN', 'k') "
        .. "redis.call('SET', 'k', n) return n"
      local before = cluster:is_up(follower).cluster.core.commit
      send(world, follower, { { "EVAL", script, "0" } })
      assert(world:run_until(function()
        return cluster:is_up(follower).cluster.core.commit >= before + 2 -- the command and one chunk
      end, 10))
      world:kill(leader)
      cluster:run(10)
      assert.equal(tostring(5 << 20), ask(world, follower, { "GET", "k" }))
      assert.equal(tostring(5 << 20), restore(cluster:is_up(follower), "GET", "k"))
    end)

  sim_it("has a recording that exceeds the leader's limit on unapplied entries", { seeds = 1 }, function(world)
    local _, _, follower = start(world, { overlay = 64 << 20 })
    local script = "for i = 1, 10 do redis.call('LARGE', 'k') end return redis.call('DEL', 'k')"
    assert.same({ 1, 1 }, { ask(world, follower, { "EVAL", script, "0" }, { "INCR", "k" }) })
  end)

  sim_it("keeps its leader while that repeats the calls of a long handler", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world, { prepare = prepare_unlimited })
    local node = cluster:is_up(leader)
    local term, timeout = node.cluster:term(), node.cluster:election_timeout()
    local function stall(seconds)
      world:pause(leader)
      world:run(seconds)
      world:resume(leader)
    end
    send(world, follower, { { "UNTIL", "k" } })
    assert(world:run_until(function()
      return node.db.writing
    end, 10))
    local commit = node.cluster.core.commit
    stall(timeout / 2)
    -- Each iteration of the leader's loop takes 10 simulated microseconds, but a whole slice of the handler's real
    -- processor time. So the leader runs only to send a heartbeat, and not while that is in flight.
    for _ = 1, 5 do
      local heard = cluster:is_up(follower).cluster.core.election_deadline
      world:run(25e-6)
      stall(timeout / 2)
      assert.not_equal(heard, cluster:is_up(follower).cluster.core.election_deadline)
    end
    cluster.states[leader].may_end = true
    assert(world:run_until(function()
      return node.cluster.core.commit > commit
    end, 10))
    stall(timeout * 3)
    cluster:agree()
    assert.same({ term, 1 }, { node.cluster:term(), ask(world, follower, { "LLEN", "k" }) })
  end)

  sim_it("keeps its leader while that tries a long script without a pause", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    local driver = cluster:is_up(leader).cluster
    local term = driver:term()
    send(world, follower, { { "EVAL", "redis.call('NEXT', 'k') for _ = 1, 40000 do end redis.call('MARK', 1)", "0" } })
    assert(world:run_until(function()
      return cluster.states[leader].is_marked
    end, 10))
    world:pause(leader) -- simulated code takes no time
    world:run(3 * driver:election_timeout())
    world:resume(leader)
    cluster:agree()
    assert.same({ term, 1 }, { driver:term(), ask(world, follower, { "LLEN", "k" }) })
  end)

  local function start_with_little_space(world, where)
    local _, leader = start(world, { prepare = prepare_unlimited, segment = 256 << 10 })
    ask(world, leader, { "SET", "other", "1" })
    for _, id in ipairs { "n1", "n2", "n3" } do
      world:get(id).disk.free = (id == leader) == (where == "leader") and 1 << 20 or nil
    end
    world:run(1) -- the members report it
    return leader
  end

  for _, where in ipairs { "leader", "followers" } do
    sim_it("is refused if its recording does not fit on the disks of the " .. where, { seeds = 1 }, function(world)
      local leader = start_with_little_space(world, where)
      assert.matches("^MISCONF", ask(world, leader, { "FILL", "k", 1 << 20, 2 }).err)
      assert.same({ 0, 1 }, { ask(world, leader, { "LLEN", "k" }, { "DEL", "other" }) })
      assert.same({ 1, 2 }, { ask(world, leader, { "FILL", "k", 20000, 2 }, { "LLEN", "k" }) })
    end)
  end

  sim_it("is refused if one follower is down and its recording does not fit on the other", { seeds = 1 },
    function(world)
      local _, leader, follower = start(world, { prepare = prepare_unlimited, segment = 256 << 10 })
      ask(world, leader, { "SET", "other", "1" })
      for _, id in ipairs { "n1", "n2", "n3" } do
        world:get(id).disk.free = id ~= leader and id ~= follower and 1 << 20 or nil
      end
      world:kill(follower)
      world:run(3)
      assert.matches("^MISCONF.*unreachable", ask(world, leader, { "FILL", "k", 1 << 20, 2 }).err)
      assert.same({ 0, 1 }, { ask(world, leader, { "LLEN", "k" }, { "DEL", "other" }) })
    end)

  sim_it("is refused by a new leader, whose followers have no room for its recording", { seeds = 1 }, function(world)
    local cluster, leader, successor = start(world, { prepare = prepare_unlimited, segment = 256 << 10 })
    for _, id in ipairs { "n1", "n2", "n3" } do
      world:get(id).disk.free = id ~= successor and 1 << 20 or nil
    end
    world:run(1)
    cluster:is_up(leader).cluster:transfer(successor, function() end)
    assert(world:run_until(function()
      return cluster:is_up(successor).cluster:is_leader()
    end, 10))
    assert.matches("^MISCONF", ask(world, successor, { "FILL", "k", 1 << 20, 2 }).err)
  end)

  -- Isolates a follower while its transaction waits for a recording. `before` runs while that is in flight.
  local function isolate_in_transaction(world, before, options)
    local cluster, leader, follower = start(world, options)
    local node = cluster:is_up(follower)
    world.net:between(leader, follower, { latency = 0.01 })
    send(world, follower, { { "MULTI" }, { "STAMP", "k" }, { "EXEC" } })
    world:run(0.005)
    local result = before(follower)
    assert(world:run_until(function()
      return node.lasting
    end, 1))
    world:partition { { follower }, { leader, (("n1n2n3"):gsub(leader, ""):gsub(follower, "")) } }
    return leader, follower, result, node
  end

  sim_it("lets a write time out while a transaction waits for its recording", { seeds = 1 }, function(world)
    local _, _, replies = isolate_in_transaction(world, function(follower)
      return send(world, follower, { { "RUN", "SET", "x", "old" } })
    end)
    world:run(15)
    assert.is_string(replies[1].err)
  end)

  sim_it("does not delay a shutdown beyond its grace period", { seeds = 1 }, function(world)
    local _, follower, _, node = isolate_in_transaction(world, function() end, { election_timeout = 5 })
    world:get(follower):signal "TERM"
    world:run(6)
    assert.is_true(node.closed)
  end)

  for _, when in ipairs { "before", "while" } do
    sim_it(("drops an abandoned write that came %s a transaction waited"):format(when), { seeds = 1 }, function(world)
      local function write(follower)
        send(world, follower, { { "RUN", "SET", "x", "old" } })
      end
      local leader, follower = isolate_in_transaction(world, when == "before" and write or function() end)
      if when == "while" then
        write(follower)
      end
      world:run(1.5)
      world:kill("asks" .. world.asked)
      ask(world, leader, { "SET", "x", "new" })
      world:heal()
      world:run(5)
      assert.equal("new", ask(world, follower, { "GET", "x" }))
    end)
  end

  sim_it("continues as soon as its recording is committed, also in a large entry", { seeds = 1 }, function(world)
    local _, leader = start(world)
    local commands, value = {}, ("x"):rep(1500)
    for i = 1, 400, 2 do -- PUBLISH ends a trial, so each call has its own round trip
      commands[i], commands[i + 1] = { "RUN", "RPUSH", "k", value }, { "PUBLISH", "channel", "m" }
    end
    local began = world.now
    assert.equal(200, select(399, ask(world, leader, table.unpack(commands))))
    assert.is_true(world.now - began < 1.5, world.now - began)
  end)

  sim_it("stops recording many short calls before they fill the disks", { seeds = 1 }, function(world)
    local leader, commands = start_with_little_space(world, "followers"), { { "MULTI" } }
    for i = 1, 6000 do
      commands[i + 1] = { "FILL", "k", 180, 1 }
    end
    commands[#commands + 1] = { "EXEC" }
    local replies = select(#commands, ask(world, leader, table.unpack(commands)))
    local length, deleted = ask(world, leader, { "LLEN", "k" }, { "DEL", "other" })
    assert.same({ 1, 1 }, { replies[length], deleted })
    assert.matches("was not executed", replies[#replies].err)
  end)

  sim_it("keeps no part of a write that needs the flag", { seeds = 1 }, function(world)
    local cluster, leader = start(world)
    ask(world, leader, { "RPUSH", "from", "x" }, { "EXPIRE", "from", "100" })
    ask(world, leader, { "TRY", "LMOVE", "from", "to", "LEFT", "RIGHT" })
    assert.same({ 1, 0 }, { ask(world, leader, { "LLEN", "from" }, { "LLEN", "to" }) })
    cluster:agree()
  end)

  sim_it("counts SWAPDB as a write in and before a script", { seeds = 1 }, function(world)
    local _, leader = start(world)
    local _, failed, kept, refused, still = ask(world, leader, { "SET", "k", "live" },
      { "EVAL", "return redis.pcall('PROMOTE', 'fail')", "0" }, { "GET", "k" }, { "PROMOTE", "k" }, { "GET", "k" })
    assert.matches("REJECTED", failed.err)
    assert.matches("already written", refused.err)
    assert.same({ "live", "live" }, { kept, still })
  end)

  sim_it("removes a key to which it has given a negative expiry time", { seeds = 1 }, function(world)
    local _, leader = start(world)
    ask(world, leader, { "EXPIRED", "k" })
    world:run(3)
    assert.equal(0, ask(world, leader, { "DBSIZE" }))
  end)

  sim_it("lets the leader's loop turn during a long handler, and hides its writes", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world, { prepare = prepare_unlimited })
    local replies = send(world, follower, { { "SLOW", "k" }, { "MULTI" }, { "SLOW", "k" }, { "EXEC" },
      { "EVAL", "return redis.call('SLOW', 'k')", "0" } })
    assert(world:run_until(function()
      return cluster:is_up(leader).db.writing
    end, 10))
    assert.is_true(cluster:is_up(leader).lasting.is_hold)
    local _, length = ask(world, leader, { "READMODE", "STALE" }, { "LLEN", "k" })
    assert(world:run_until(function()
      return replies.closed
    end, 10))
    cluster:agree()
    assert.same({ 0, 2, { 4 }, 6 }, { length % 2, replies[1], replies[4], replies[5] })
  end)

  sim_it("writes a collection through ctx.db.collections", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    ask(world, follower, { "MEMBER", "k" }, { "SADD", "k", "a" }, { "MEMBER", "k" })
    assert.same({ 1, 1, 1 }, ask(world, follower, { "SMISMEMBER", "k", leader .. 0, "a", leader .. 2 }))
    cluster:agree()
  end)

  sim_it("is routed to its shard, also in a transaction over several, and follows its slot", { seeds = 1 },
    function(world)
      local moving = moves_kit.start(world, { g1 = 3, g2 = 1 }, { prepare = prepare, cross_slot = true })
      local low, high, place = moves_kit.key(5), moves_kit.key(16000), moving.groups.g2.places[1]
      local function stamp()
        return kv_kit.ask_at(world, place, { "STAMP", low }, { "MULTI" }, { "STAMP", low }, { "STAMP", high },
          { "EXEC" })
      end
      local before = stamp()
      moving:move(5, 5, "g1", "g2")
      local during = stamp()
      moving:wait()
      local lists = kv_kit.ask_at(world, place, { "LRANGE", low, "0", "-1" }, { "LRANGE", high, "0", "-1" })
      assert.equal(4, check_stamps({ before[1], before[5][1], during[1], during[5][1] }, lists[1]))
      assert.equal(2, check_stamps({ before[5][2], during[5][2] }, lists[2]))
    end)

  local LOW, HIGH = moves_kit.key(5), moves_kit.key(16000)

  sim_it("has derived keys tracked if it is forwarded to another shard", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { prepare = prepare })
    local other = moves_kit.key(16001)
    for _, call in ipairs { { "LOOK", HIGH }, { "EVAL_RO", "return redis.call('GET', KEYS[1] .. 1)", "1", HIGH } } do
      local replies = send(world, "g1-1", { { "HELLO", "3" }, { "CLIENT", "TRACKING", "ON" }, call }, true)
      world:run(1)
      local before = #replies
      for _ = 1, 2 do
        kv_kit.ask_at(world, moving.groups.g2.places[1], { "SET", HIGH .. 1, "v" }, { "SET", other, "v" })
        world:run(0.1)
      end
      assert.same({ before + 1, HIGH .. 1 }, { #replies, replies[#replies][2][1] })
    end
  end)

  sim_it("breaks a watch and is kept by all members, however it declares its keys", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    send(world, follower, { { "BLPOP", "nothing", "0" } })
    for _, name in ipairs { "NO_KEYS", "NO_STEP", "OPTIONAL", "COUNTED_KEYS", "BEHIND", "FOUND" } do
      local replies = { ask(world, leader, { name, "1", name }, { "WATCH", name }, { "ONCE", name, name, "1", name },
        { "MULTI" }, { "SET", name, "stale" }, { "EXEC" }) }
      assert.same({ name, 1, 2, "2" }, { name, replies[1], replies[3], ask(world, follower, { "GET", name }) })
    end
    cluster:agree()
  end)

  sim_it("is subject to the ACL for keys that follow a word, and fails if getkeys does", {
    seeds = 1, allow = { "the command found raised" },
  }, function(world)
    local _, leader = start(world)
    ask(world, leader, { "ACL", "SETUSER", "ann", "on", "nopass", "~own", "+@all" })
    local _, other, own, failed, count = ask(world, leader, { "AUTH", "ann", "x" }, { "BEHIND", "1", "other" },
      { "BEHIND", "1", "own" }, { "FOUND", "no number", "own" }, { "GET", "own" })
    assert.matches("^NOPERM", other.err)
    assert.same({ 1, true, "1" }, { own, failed.err ~= nil, count })
  end)

  sim_it("has the keys that it reads tracked, also on a follower and in a script", { seeds = 1 }, function(world)
    local _, leader, follower = start(world)
    for _, call in ipairs {
      { "LOOK", "a" }, { "LOOK_AND_WRITE", "b" }, { "EVAL_RO", "return redis.call('LOOK', KEYS[1])", "1", "c" },
    } do
      local key = call[#call]
      local replies = send(world, follower, { { "HELLO", "3" }, { "CLIENT", "TRACKING", "ON" }, call }, true)
      world:run(1)
      ask(world, leader, { "MSET", key .. 1, "v", key .. 2, "v", key .. 3, "v", key .. 4, "v", key .. 5, "1" })
      world:run(1)
      local told = {}
      for i = 4, #replies do
        told[i - 3] = replies[i][2][1]
      end
      assert.same({ key .. 1, key .. 2, key .. 3, key .. 4 }, told)
    end
  end)

  sim_it("is ended at its limits if it reads with the effect of a write", { seeds = 1 }, function(world)
    local _, leader = start(world)
    assert.matches("was ended", ask(world, leader, { "CACHING" }).err)
  end)

  sim_it("runs once under ONCE after its slot has moved, if getkeys finds its key", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { prepare = prepare })
    local function call()
      return kv_kit.ask_at(world, moving.places[1], { "ONCE", "id", "FOUND", "1", LOW },
        { "OPTIONAL", "1", LOW .. "o" })
    end
    assert.same({ 1, 1 }, call())
    moving:move(5, 5, "g1", "g2")
    moving:wait()
    assert.same({ 1, 2 }, call())
  end)

  local function remove_file(world, group, name)
    world:kill(name)
    group.states[name].lacks_file = true
    world:restart(name)
  end

  sim_it("fails alone in a locked part of a transaction, if its shard has lost it since", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { prepare = prepare_unlimited, cross_slot = true })
    local home, other = moving.groups.g1, moving.groups.g2
    send(world, home.names[1], { { "MULTI" }, { "UNTIL", LOW }, { "INCR", HIGH .. "n" }, { "NEXT", HIGH },
      { "INCR", HIGH .. "n" }, { "EXEC" } })
    assert(world:run_until(function()
      return home:is_up(home.names[1]).lasting
    end, 10))
    remove_file(world, other, other.names[1])
    home.states[home.names[1]].may_end = true
    world:run(10)
    assert.same({ 1, 0, "2" },
      kv_kit.ask_at(world, home.places[1], { "LLEN", LOW }, { "LLEN", HIGH }, { "GET", HIGH .. "n" }))
  end)

  for _, size in ipairs { 1, 3 } do
    sim_it(("is refused in a transaction for another shard, if 1 of %d members lacks it"):format(size), { seeds = 1 },
      function(world)
        local moving = moves_kit.start(world, { g1 = 1, g2 = size }, { prepare = prepare, cross_slot = true })
        local other, place = moving.groups.g2, moving.groups.g1.places[1]
        remove_file(world, other, other.names[size])
        world:run(5)
        for _, key in ipairs { LOW, HIGH } do
          local replies = kv_kit.ask_at(world, place, { "MULTI" }, { "RPUSH", key, "x" }, { "NEXT", HIGH }, { "EXEC" },
            { "LLEN", key })
          assert.matches("does not know", replies[4].err)
          assert.equal(0, replies[5])
        end
      end)
  end

  sim_it("does not hold up a slot migration, although nearly every entry waits", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 3, g2 = 1 }, { prepare = prepare })
    local leader, key, is_loaded = moving.groups.g1:leader(), moves_kit.key(9), true
    local function load()
      send(world, leader, { { "INCR", key .. "n" }, { "NEXT", key } })
      return is_loaded and world:at(world.now + 0.02, load)
    end
    world:fault { kind = "disk_latency", nodes = moving.groups.g1.names, seconds = 0.02 }
    load()
    world:run(0.5)
    moving:move(5, 5, "g1", "g2")
    moving:wait(4)
    is_loaded = false
    assert.not_matches("advance first", world:trace())
  end)

  sim_it("does not hold up a rebuild, although nearly every entry waits", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    local is_loaded = true
    local function load()
      for _, name in ipairs(cluster.names) do -- an entry from each, so that the next one is always committed
        send(world, name, { { "NEXT", "k" } })
      end
      return is_loaded and world:at(world.now + 0.02, load)
    end
    world:fault { kind = "disk_latency", nodes = cluster.names, seconds = 0.02 }
    load()
    world:run(0.5)
    local replies = send(world, leader, { { "RAFT", "REBUILD", follower } })
    assert(world:run_until(function()
      return cluster.states[follower].replaced == 1
    end, 4), replies[1] and replies[1].err)
    is_loaded = false
  end)

  sim_it("is given up after it has ended two leaders", { seeds = 1 }, function(world)
    local cluster, leader = start(world)
    send(world, leader, { { "EXIT", "k" } })
    cluster:run(15)
    cluster:agree()
    assert.equal(5, cluster.states.n1.lives + cluster.states.n2.lives + cluster.states.n3.lives)
    assert.equal(1, ask(world, "n1", { "STAMP", "k" })[1])
  end)

  sim_it("is applied by a member that lacks its file", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    world:kill(follower)
    assert.equal(7, ask(world, leader, table.unpack(mixed "id")) and ask(world, leader, { "LLEN", "k" }))
    cluster.states[follower].lacks_file = true
    world:restart(follower)
    cluster:agree()
    assert.equal(7, ask(world, follower, { "LLEN", "k" }))
  end)

  for _, role in ipairs { "leader", "follower" } do
    sim_it("does not replace a built-in command that a " .. role .. " without its file has logged", { seeds = 1 },
      function(world)
        local cluster, leader, follower = start(world, { prepare = function(state)
          for _, name in ipairs(state.has_file and { "INCR", "GET", "XGROUP|CREATE" } or {}) do
            require("lunode.kv").command(name, { arity = -2, flags = { "write" }, replace = true, run = function(ctx)
              return ctx:call("INCRBY", "n", 100)
            end })
          end
        end })
        local updated = ("n1n2n3"):gsub(leader, ""):gsub(follower, "")
        world:kill(updated)
        ask(world, leader, { "INCR", "n" })
        cluster.states[updated].has_file = true
        world:restart(updated)
        cluster:run(2)
        if role == "follower" then
          ask(world, leader, { "RAFT", "TRANSFER", updated })
          cluster:run(2)
          assert.equal(updated, cluster:leader())
        end
        local replies = { ask(world, leader, { "INCR", "n" }, { "ONCE", "id", "INCR", "n" },
          { "EVAL", "return redis.call('INCR', 'n')", "0" }, { "MULTI" }, { "INCR", "n" }, { "GET", "n" }, { "EXEC" },
          { "XGROUP", "CREATE", "x", "g", "0", "MKSTREAM" }) }
        assert.same({ 2, 3, 4, { 5, "5" } }, { replies[1], replies[2], replies[3], replies[7] })
        cluster:agree()
        assert.same({ { "5" }, 1 }, { ask(world, updated, { "MGET", "n" }, { "EXISTS", "x" }) })
        assert.equal(role == "follower", ask(world, updated, { "INCR", "n" }) == 105) -- the leader's code decides
      end)
  end

  for format, expected in pairs { [5] = { "2", resp.null }, [6] = { "1", "1" } } do -- 0.3.0 repeats the first call
    sim_it("has its own recording for each ONCE in a script from format 6: " .. format, { seeds = 1 }, function(world)
      local cluster, _, follower = start(world, { prepare = function(state)
        state.format = format
        prepare(state)
      end })
      local script = "for _, k in ipairs(KEYS) do redis.call('ONCE', k, 'RUN', 'INCR', k) end "
        .. "return redis.call('MGET', unpack(KEYS))"
      assert.same(expected, ask(world, follower, { "EVAL", script, "2", "a", "b" }))
      cluster:agree()
    end)
  end

  sim_it("stays in a user's rules on a member that applies them without its file", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    world:kill(follower)
    ask(world, leader, { "ACL", "SETUSER", "ann", "on", "+@all", "-stamp", "+who" },
      { "ACL", "SETUSER", "ann", "-get" })
    cluster.states[follower].lacks_file = true
    world:restart(follower)
    cluster:agree()
    assert.matches("%+@all %-stamp %-get$", ask(world, follower, { "ACL", "LIST" })[1])
  end)

  sim_it("is unknown to ONCE in a script that a member without its file has logged", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    world:kill(follower)
    cluster.states[follower].lacks_file = true
    world:restart(follower)
    cluster:run(2)
    local reply = ask(world, follower, { "EVAL", "return redis.pcall('ONCE', 'id', 'STAMP', 'k')", "0" })
    assert.matches("unknown command", reply.err)
    assert.equal(0, ask(world, leader, { "EXISTS", "k" }))
    cluster:agree()
  end)

  sim_it("cannot be in the rules of a changed user while a member lacks it", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    assert.is_nil(ask(world, leader, { "ACL", "SETUSER", "ann", "on", "+stamp" }).err)
    local function restart(lacks_file)
      cluster:agree()
      world:get(follower):signal "TERM"
      cluster:run(2)
      cluster.states[follower].lacks_file = lacks_file
      world:restart(follower)
      cluster:run(2)
    end
    restart(true)
    for _, case in ipairs {
      { leader, "bob", "+STAMP" }, { leader, "bob", "(+stamp)" }, { leader, "ann", ">new" }, { follower, "ann", "off" },
    } do
      assert.matches(follower .. " does not know 'stamp'",
        ask(world, case[1], { "ACL", "SETUSER", case[2], case[3] }).err)
    end
    assert.is_nil(ask(world, leader, { "ACL", "SETUSER", "-stamp", "+get", "~a-stamp" }).err)
    restart(false)
    assert.is_nil(ask(world, leader, { "ACL", "SETUSER", "ann", ">new" }).err)
    cluster:agree()
  end)

  sim_it("publishes once, and like a script it counts no subscriber", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    local heard = { send(world, leader, { { "SUBSCRIBE", "news" } }, true),
      send(world, follower, { { "SUBSCRIBE", "news" } }, true) }
    world:run(0.5)
    local script = "local n = redis.call('PUBLISH', 'news', 'script') + redis.call('TELL', 'news') "
      .. "redis.pcall('REFUSE', 'k') return redis.call('INCRBY', 'n', n)"
    assert.same({ 0, 0, 1 }, { ask(world, leader, { "TELL", "news" }, { "EVAL", script, "0" },
      { "PUBLISH", "news", "direct" }) })
    cluster:agree()
    world:run(0.5)
    for _, messages in ipairs(heard) do
      assert.equal(5, #messages)
      assert.same({ leader, "script", leader }, { messages[2][3], messages[3][3], messages[4][3] })
    end
  end)

  sim_it("is replayed from a continuous backup without its file, and a killed script is not", { seeds = 1 },
    function(world)
      local cluster, leader, follower = start(world, { overlay = 1 << 20 })
      ask(world, follower, table.unpack(mixed "id"))
      local script = "redis.call('RPUSH', 'k', 'killed') for i = 1, 90000 do end"
      local killed = send(world, leader, { { "EVAL", script, "0" } })
      assert(world:run_until(function()
        return cluster:is_up(leader).lasting
      end, 10))
      cluster:is_up(leader).lasting.verdict:ask_to_kill()
      cluster:agree()
      local list = ask(world, leader, { "LRANGE", "k", "0", "-1" })
      assert.matches("killed", killed[1].err)
      assert.equal(7, #list)

      assert.same(list, restore(cluster:is_up(follower), "LRANGE", "k", "0", "-1"))
      assert.same(ask(world, leader, { "SMEMBERS", "k:set" }), restore(cluster:is_up(follower), "SMEMBERS", "k:set"))
    end)
end)

describe("a member that looks ahead in the log for a recording", function()
  sim_it("gets past a new leader's first entry, even if a large one follows", { seeds = 1 }, function(world)
    local cluster = kit.cluster(world, 3, { overlay = 1 << 24 })
    local old = cluster:leader()
    world:kill(old)
    local driver = cluster:is_up(cluster:leader()).cluster
    local first = driver.core.noop_index
    driver:propose(("\0"):rep(2 << 20), function() end) -- with the tag of term 0, it does nothing
    world:run(1)
    assert.equal(first + 1, driver:committed(first)().index)
  end)

  sim_it("reads little more than it uses, however far behind it is", { seeds = 1 }, function(world)
    local cluster = kit.cluster(world, 3)
    local driver = cluster:is_up(cluster:leader()).cluster
    local log = driver.core.log
    local first, entries, count = log.last + 1, log.entries, 0
    for _ = 1, 20 do
      driver:propose(("\0"):rep(32), function() end)
    end
    world:run(0.2)
    function log.entries(...)
      local list = entries(...)
      count = count + #list
      return list
    end
    local next_entry = driver:committed(first)
    for used = 1, 20 do
      assert.equal(first + used - 1, next_entry().index)
      assert.is_true(count <= 3 * used)
    end
    log.entries = entries
  end)
end)
