-- What a custom command costs and touches beside other commands, and what it sees of its client.
local connections = require "spec.kv.groups.transactions.worlds"
local fake_node = require "spec.kv.fake_node"
local kit = require "spec.kv.cluster.kit"
local kv_kit = require "spec.kv.sim_kit"
local mixtures = require "spec.workloads.kv.mixtures"
local moves_kit = require "spec.kv.groups.moves_kit"
local resp = require "lunode.resp"

local ONE, NEAR = { seeds = 1 }, { seeds = 1, world = { latency = { min = 0.00002, max = 0.0001 } } }

-- Each changes the key that it gets, which holds the string "1".
local WRITES = {
  short = function(ctx, key) ctx:call("INCR", key) end,
  long = function(ctx, key) ctx:call("INCRBYFLOAT", key, 0.5) end,
  script = function(ctx, key) ctx:call("EVAL", "redis.call('INCR', KEYS[1])", 1, key) end,
  nested = function(ctx, key) ctx:call("DERIVE", key:sub(1, -2), "short") end,
  set = function(ctx, key) ctx.db:set(key, "2") end,
  add = function(ctx, key) ctx.db:add(key, 1) end,
  expiry = function(ctx, key) ctx.db:set_expiry(key, ctx.now + 100000) end,
  row = function(ctx, key)
    local row, old = ctx.db:find(key)
    ctx.db:put(row, old, old .. "0")
  end,
  collection = function(ctx, key)
    local keys, db = require "lunode.kv.keys", ctx.db
    local c = db.collections:replace(key, keys.SET)
    db.store:put(keys.member_row(c.prefix, "m"), "")
    c.count = 1
    db.collections:changed(c)
  end,
}

local function prepare(state)
  local kv, driver = require "lunode.kv", require "lunode.raft.driver"
  local open = driver.open
  function driver.open(options)
    options.format = state.format or options.format
    return open(options)
  end
  local function add(name, run)
    kv.command(name, { arity = -2, flags = { "write" }, keys = { 1, 1, 1 }, run = run })
  end
  state.add = add
  add("NEXT", function(ctx, key)
    return ctx:call("RPUSH", key, ctx:call("LLEN", key) + 1)
  end)
  add("UNDO", function(ctx, ...)
    ctx:call(...)
    error(resp.error "UNDONE", 0)
  end)
  add("BOTH", function(ctx, key, ...)
    ctx:call("DEL", key)
    return ctx:call(...)
  end)
  add("WHO", function(ctx)
    return ("%s/%d"):format(ctx.session and "client", ctx:protocol())
  end)
  kv.command("DERIVE", {
    arity = 3, flags = { "write" }, getkeys = function() return { { at = 1 } } end,
    run = function(ctx, key, how) WRITES[how](ctx, key .. "+") end,
  })
  for i = 1, 30 do
    add("UNUSED" .. i, function() end)
  end
end

local function start(world, format)
  local cluster = kit.cluster(world, 3, { prepare = function(state)
    state.format = format
    prepare(state)
  end })
  local leader = cluster:leader()
  world:run(1)
  return cluster, cluster:is_up(leader), { host = leader == "n1" and "n2" or "n1", port = 6380, patience = 10 }
end

-- Whether a command breaks a watch of a key.
local function breaks(world, place, key, words)
  local replies = kv_kit.ask_at(world, place, { "MSET", "{k}", "1", "{k}+", "1" }, { "WATCH", key }, words, { "MULTI" },
    { "ECHO", "ran" }, { "EXEC" })
  assert(not (type(replies[3]) == "table" and replies[3].err and replies[3].err ~= "UNDONE"), words[3])
  return not (type(replies[6]) == "table" and replies[6][1] == "ran")
end

describe("custom commands", function()
  sim_it("share a trial across other commands in a cluster", ONE, function(world)
    local cluster, leader, place = start(world)
    for _, mixture in ipairs(mixtures.ALL) do
      mixtures.check_cost(world, leader, place, mixture, "k", { "NEXT", "k" })
    end
    mixtures.check_cost(world, leader, place, { name = "writes that are undone", mix = function(call, key)
      return { "WATCH", key }, { "UNDO", "MOVE", key, "1" }, { "UNDO", "SWAPDB", "0", "1" }, { "MULTI" }, call,
        { "EXEC" }
    end }, "k", { "NEXT", "k" })
    cluster:agree()
  end)

  for _, cross_slot in ipairs { false, true } do
    sim_it("share a trial across other commands on a shard; cross-slot " .. tostring(cross_slot), ONE, function(world)
      local moving = moves_kit.start(world, { g1 = 2, g2 = 1 }, { prepare = prepare, cross_slot = cross_slot })
      local key = moves_kit.key(5)
      for _, mixture in ipairs(mixtures.ALL) do
        for _, place in ipairs(mixture.is_unsharded and {} or moving.places) do
          mixtures.check_cost(world, moving.groups.g1:is_up "g1-1", place, mixture, key, { "NEXT", key })
        end
      end
    end)
  end

  sim_it("are predicted exactly by a trial, which leaves no trace", ONE, function(world)
    local cluster, _, place = start(world)
    local SCRIPT = "redis.call('RPUSH','k',redis.call('LLEN','k')+1)"
    local sha = require("lunode.script").sha1(SCRIPT)
    for _, pipeline in ipairs {
      "WATCH w; INCR w; MULTI; NEXT k; EXEC",
      "WATCH w; UNDO INCR w; NEXT k; MULTI; NEXT k; EXEC",
      "MULTI; NEXT k; EXEC; UNDO INCR w",
      "MULTI; SELECT 1; NEXT k; SELECT 0; NEXT k; EXEC",
      "SWAPDB 0 1; NEXT k",
      ("EVALSHA %s 0; SCRIPT LOAD %s; EVALSHA %s 0"):format(sha, SCRIPT, sha),
    } do
      local commands = {}
      for text in ("FLUSHALL; WATCH v; NEXT k; " .. pipeline .. "; NEXT k; LRANGE k 0 -1"):gmatch "[^;]+" do
        commands[#commands + 1] = {}
        for word in text:gmatch "%S+" do
          table.insert(commands[#commands], word)
        end
      end
      local list = table.remove(kv_kit.ask_at(world, place, table.unpack(commands)))
      for i = 1, math.max(#list, 2) do
        assert.equal(tostring(i), list[i], pipeline)
      end
    end
    cluster:agree()
  end)

  sim_it("reach a script that has run before they were added", ONE, function(world)
    local cluster, _, place = start(world)
    local function call_twice(name) -- the second call refers to the stored declarations
      local script = { "EVAL", "return redis.call(ARGV[1], 'k')", "0", name }
      kv_kit.ask_at(world, place, script)
      world:run(0.5)
      return kv_kit.ask_at(world, place, script)[1]
    end
    assert.equal(2, call_twice "NEXT")
    for _, name in ipairs(cluster.names) do
      cluster.states[name].add("LATER", function() return 7 end)
    end
    assert.equal(7, call_twice "LATER")
  end)

  sim_it("take about two round trips for clients that each wait for their reply", NEAR, function(world)
    local cluster = start(world)
    local place = { host = cluster:leader(), port = 6380, patience = 10 }
    for i, name in ipairs(cluster.names) do
      world:fault { kind = "latency", nodes = { name, cluster.names[i % 3 + 1] }, latency = 0.001 }
    end
    local function seconds(name, words)
      local began, left = world.now, 8
      for i = 1, left do
        world:node(name .. i, function()
          local task = require "lunode.task"
          task.spawn(function()
            local connection = connections.connect(place)
            task.sleep(i * 0.0005)
            for _ = 1, 30 do
              assert(math.type(connection.ask(words)))
            end
            left = left - 1
          end)
        end)
      end
      assert(world:run_until(function() return left == 0 end, 30))
      return world.now - began
    end
    local ratio = seconds("custom", { "NEXT", "k" }) / seconds("plain", { "RPUSH", "l", "x" })
    assert(ratio < 2, ratio)
  end)

  sim_it("touch the keys that they change, and no others", ONE, function(world)
    local cluster, _, place = start(world)
    local calls = {
      { "ONCE", "id", "DERIVE", "{k}", "short" }, { "EVAL", "redis.call('DERIVE', KEYS[1], 'set')", "1", "{k}" },
    }
    for _, how in ipairs(require("lunode.sorted").keys(WRITES)) do
      calls[#calls + 1] = { "DERIVE", "{k}", how }
    end
    for _, words in ipairs(calls) do
      assert.is_true(breaks(world, place, "{k}+", words), words[3])
      words[2] = words[1] == "ONCE" and "another" or words[2]
      assert.is_false(breaks(world, place, "{k}", words), words[3])
    end
    assert.is_false(breaks(world, place, "{k}", { "UNDO", "INCR", "{k}" }))
    assert.same({ "1" }, kv_kit.ask_at(world, place, { "WATCH", "{k}+" }, { "SELECT", "1" },
      { "DERIVE", "{k}", "short" }, { "MULTI" }, { "GET", "{k}+" }, { "EXEC" })[6])
    assert.is_false(breaks(world, place, "{k}", { "BOTH", "{k}+", "SETNX", "{k}", "2" }))
    assert.is_false(breaks(world, place, "none", { "BOTH", "none", "EXPIRE", "none", "9" }))
    assert.is_false(breaks(world, place, "none", { "EVAL", "redis.call('EXPIRE', 'none', 9)", "0" }))
    cluster:agree()
  end)

  sim_it("touch what they declare in entries of format 6", ONE, function(world)
    local _, _, place = start(world, 6)
    assert.is_true(breaks(world, place, "unrelated", { "DERIVE", "{k}", "short" }))
  end)

  it("touch the keys that they change on a standalone node", function()
    local custom = require "lunode.kv.custom"
    custom.command("DERIVE", { arity = 3, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx, key, how)
      return WRITES[how] and (WRITES[how](ctx, key .. "+") or 1) or ctx.node.db:set(key, "unrecorded")
    end })
    local node = fake_node.new()
    finally(function()
      node:close()
      custom.set_commands {}
    end)
    local call = node:client()
    local function runs(key, how)
      call("MSET", "k", "1", "k+", "1")
      call("WATCH", key)
      call("DERIVE", "k", how)
      call("MULTI")
      call("ECHO", "ran")
      local replies = call("EXEC")
      return type(replies) == "table" and replies[1] == "ran"
    end
    for how in pairs(WRITES) do
      assert.same({ how, true, false }, { how, runs("k", how), runs("k+", how) })
    end
    assert.is_false(runs("k", "past the recording"))
  end)

  sim_it("see no client through any member", ONE, function(world)
    local cluster = start(world)
    for _, place in ipairs(cluster.places) do
      local replies = kv_kit.ask_at(world, place, { "HELLO", "3" }, { "WHO", "k" }, { "WHO", "k" })
      assert.same({ "nil/2", "nil/2" }, { replies[2], replies[3] })
    end
  end)

  sim_it("are declared only where they are needed, also for a member that gets a snapshot", ONE, function(world)
    local cluster, leader, place = start(world)
    local script = { "EVAL", "return redis.call('NEXT', 'k')", "0" }
    local at_leader = { host = cluster:leader(), port = 6380, patience = 10 }
    kv_kit.ask_at(world, at_leader, script, { "FLUSHALL" })
    kv_kit.ask_at(world, at_leader, { "RAFT", "REBUILD", place.host })
    assert(world:run_until(function() return cluster.states[place.host].replaced == 1 end, 5))
    local first = leader.cluster.applied + 1
    local replies = kv_kit.ask_at(world, at_leader, script, { "ONCE", "id", "NEXT", "k" }, { "MULTI" }, { "NEXT", "k" },
      script, { "EXEC" }, { "MULTI" }, { "INCR", "n" }, { "EXEC" })
    assert.same({ 1, 2, { 3, 4 }, { 1 } }, { replies[1], replies[2], replies[6], replies[9] })
    local logged = ""
    for entry in leader.cluster:committed(first) do
      logged = logged .. entry.bytes
    end
    assert.same({ "next" }, { logged:match "next", logged:match "unused" })
    cluster:agree()
  end)
end)

describe("a write that changes no key", function()
  local LOAD = { "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() end)" }
  local COMMANDS = {
    { "SCRIPT", "LOAD", "return 1" }, { "SCRIPT", "FLUSH" }, LOAD, { "FUNCTION", "DELETE", "lib" }, LOAD,
    { "FUNCTION", "FLUSH" },
  }
  for format, outcome in pairs { [6] = "breaks every watch", [7] = "breaks no watch" } do
    sim_it(("%s in entries of format %d"):format(outcome, format), ONE, function(world)
      local cluster, leader, place = start(world, format)
      for _, words in ipairs(COMMANDS) do
        assert.equal(format == 6, breaks(world, place, "{k}", words), words[1] .. " " .. words[2])
      end
      kv_kit.ask_at(world, place, { "ONCE", "id", "INCR", "n" })
      for _, words in ipairs { { "once_forget", tostring(1 << 50) }, { "member", "n1", "n1:6380" } } do
        local submit = leader.writes.submit
        function leader.writes:submit(request)
          submit(self, request)
          if request.entry.name == "watch" then
            self.submit = submit
            self:internal(table.unpack(words))
          end
        end
        local at_leader = { host = cluster:leader(), port = 6380, patience = 10 }
        assert.equal(format == 6, breaks(world, at_leader, "{k}", { "PING" }), words[1])
      end
      cluster:agree()
    end)
  end
end)
