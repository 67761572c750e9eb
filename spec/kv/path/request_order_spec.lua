-- A connection's commands take effect in the order in which it sent them, and at most once, on members and on shards.

local cluster_kit = require "spec.kv.cluster.kit"
local kv_kit = require "spec.kv.sim_kit"
local moves_kit = require "spec.kv.groups.moves_kit"
local resp = require "lunode.resp"
local session = require "spec.kv.sim_session"

local OK = { ok = "OK" }
local HOME, LOCKED, FREE = moves_kit.key(0), moves_kit.key(10000), moves_kit.key(10001) -- in g1, g2 and g2

-- Starts a transaction that locks LOCKED in g2 for about half a second, and then sets it to "v". Returns when the lock
-- is in g2's log, but not applied yet.
local function lock(world, moving)
  local node = moving.groups.g2:is_up "g2-1"
  world:fault { kind = "disk_latency", nodes = { "g1-1", "g2-1" }, seconds = 0.2, duration = 1 }
  local last = node.cluster.core.log.last
  session.open(world, moving.places[1]):send { "MSET", HOME, "v", LOCKED, "v" }
  assert(world:run_until(function()
    return node.cluster.core.log.last > last
  end, 5))
end

for where, index in pairs { ["its own group"] = 2, ["another group"] = 1 } do
  sim_it("a command that meets a lock in " .. where .. " is not overtaken", { seeds = 1, full = 10 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true })
    local writer, watcher = session.open(world, moving.places[index]), session.open(world, moving.places[index])
    writer:call { "SET", FREE, "old" }
    watcher:call { "PING" }
    lock(world, moving)
    writer:send({ "DEL", FREE, LOCKED }, { "SET", FREE, "new" }, { "GET", FREE })
    watcher:send({ "WATCH", FREE, LOCKED }, { "GET", FREE })
    assert.equal("new", writer:reply())
    assert.equal("new", writer:call { "GET", FREE })
    local seen = watcher:reply()
    local reply = watcher:call({ "MULTI" }, { "GET", FREE }, { "EXEC" })
    assert.is_true(reply == resp.null or reply[1] == seen)
  end)
end

sim_it("a script that has written is not run again, whatever its error", { seeds = 1 }, function(world)
  local moving = moves_kit.start(world, { g1 = 1, g2 = 1 })
  local errors = { "TRYAGAIN later", "CLUSTERDOWN Hash slot not served", "MOVED 10000 g2-1:16380" }
  for i, place in ipairs(moving.places) do
    for k, err in ipairs(errors) do
      local script = "redis.call('incr', KEYS[1]) return redis.error_reply(ARGV[1])"
      assert.same({ { err = err }, tostring((i - 1) * #errors + k) },
        kv_kit.ask_at(world, place, { "EVAL", script, "1", LOCKED, err }, { "GET", LOCKED }))
    end
  end
end)

sim_it("a script that has written is not run again after an error that it raises", { seeds = 1 }, function(world)
  local moving, count = moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true }), 0
  kv_kit.ask_at(world, moving.places[1], { "ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-@dangerous" })
  for _, place in ipairs(moving.places) do
    for _, login in ipairs { { "PING" }, { "AUTH", "app", "pw" } } do
      for _, ending in ipairs { "error({ err = 'TRYAGAIN later' })", "redis.call('get', ARGV[1])" } do
        local replies = kv_kit.ask_at(world, place, login,
          { "EVAL", "redis.call('incr', KEYS[1]) " .. ending, "1", LOCKED, HOME }, { "GET", LOCKED })
        count = count + 1
        assert.is_string(replies[2].err)
        assert.equal(tostring(count), replies[3])
      end
    end
  end
end)

sim_it("a read-only script's own TRYAGAIN is its reply, at once", { seeds = 1 }, function(world)
  local client = session.open(world, moves_kit.start(world, { g1 = 1, g2 = 1 }).places[1])
  client:call { "SET", FREE, "v" }
  local began = world.now
  client:call({ "EVAL_RO", "return redis.error_reply('TRYAGAIN later')", "1", FREE }, { "GET", FREE })
  assert.same({ OK, { err = "TRYAGAIN later" }, "v" }, client.replies)
  assert.is_true(world.now < began + 0.1)
end)

sim_it("a transaction over several groups is refused if HELLO changes its protocol", { seeds = 1 }, function(world)
  local client = session.open(world, moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true }).places[1])
  local function run(version)
    return client:call({ "MULTI" }, { "INCR", HOME }, { "HELLO", version }, { "INCR", FREE }, { "EXEC" })
  end
  assert.matches("^ERR HELLO cannot change the protocol .* not executed", run("3").err)
  local reply = run "2"
  assert.same({ 1, 1 }, { reply[1], reply[3] })
end)

sim_it("a restricted user's script in a transaction goes to the group of its keys", { seeds = 1 }, function(world)
  local moving = moves_kit.start(world, { g1 = 1, g2 = 1 }, { cross_slot = true })
  local client = session.open(world, moving.places[1])
  assert.same(OK, client:call { "ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-@dangerous" })
  assert.same({ -1, 1 }, client:call({ "AUTH", "app", "pw" }, { "MULTI" }, { "DECR", HOME },
    { "EVAL", "return redis.call('incr', KEYS[1])", "1", LOCKED }, { "EXEC" }))
end)

sim_it("members answer a mixed pipeline in order, under the user of each command", { seeds = 1 }, function(world)
  local cluster = cluster_kit.cluster(world, 3)
  cluster:leader()
  local large, noperm = ("x"):rep(40000), { err = "NOPERM this user has no permissions to run the 'del' command" }
  local wrong_type = { err = "WRONGTYPE Operation against a key holding the wrong kind of value" }
  kv_kit.ask_at(world, cluster.places[1], { "ACL", "SETUSER", "reader", "on", ">pw", "~*", "+get" })
  for _, place in ipairs(cluster.places) do
    local commands, expected = {}, {}
    for i, step in ipairs {
      { { "SET", "n", "1" }, OK }, { { "INCR", "n" }, 2 }, { { "LPUSH", "n", "x" }, wrong_type },
      { { "INCR", "n" }, 3 }, { { "GET", "n" }, "3" }, { { "LLEN", "n" }, wrong_type }, { { "STRLEN", "n" }, 1 },
      { { "GET" }, { err = "ERR wrong number of arguments for 'get' command" } }, { { "PING" }, { ok = "PONG" } },
      { { "SET", "l", large }, OK }, { { "SET", "l", large }, OK }, { { "GET", "l" }, large },
      { { "GET", "l" }, large }, { { "GET", "l" }, large }, { { "DEL", "l" }, 1 }, { { "GET", "l" }, resp.null },
      { { "AUTH", "reader", "pw" }, OK }, { { "DEL", "n" }, noperm }, { { "GET", "n" }, "3" },
    } do
      commands[i], expected[i] = step[1], step[2]
    end
    assert.same(expected, kv_kit.ask_at(world, place, table.unpack(commands)))
  end
  cluster:agree()
end)

sim_it("members put a slow command that fails into the slow log", { seeds = 1 }, function(world)
  local cluster, value = cluster_kit.cluster(world, 3), ("v"):rep(100)
  cluster:leader()
  for _, place in ipairs(cluster.places) do
    kv_kit.ask_at(world, place, { "CONFIG", "SET", "slowlog-log-slower-than", "0" }, { "SET", "n", "1" })
  end
  for _, place in ipairs(cluster.places) do
    for _, words in ipairs { { "LPUSH", "n", value }, { "HSET", "n", "f", value }, { "HGET", "n", value } } do
      local replies = kv_kit.ask_at(world, place, words, { "SLOWLOG", "GET", "1" })
      assert.matches("^WRONGTYPE", replies[1].err)
      assert.same(words[#words], table.remove(replies[2][1][4]))
    end
  end
  cluster:agree()
end)

sim_it("a change of a user applies to the commands pipelined behind it", { seeds = 1 }, function(world)
  local cluster = cluster_kit.cluster(world, 3)
  cluster:leader()
  for _, place in ipairs(cluster.places) do
    kv_kit.ask_at(world, place, { "ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all" })
    local replies = kv_kit.ask_at(world, place, { "AUTH", "app", "pw" }, { "ACL", "SETUSER", "app", "-get" },
      { "GET", "a" })
    assert.matches("^NOPERM", tostring(type(replies[3]) == "table" and replies[3].err))
  end
end)

sim_it("MONITOR does not show what other groups forward", { seeds = 1 }, function(world)
  local moving = moves_kit.start(world, { g1 = 1, g2 = 1 })
  local seen, place = {}, moving.places[2]
  world:node("monitor", function()
    require("lunode.tcp_client").connect(place.host, place.port, { on_read = function(_, data)
      seen[#seen + 1] = data
    end }):write "MONITOR\r\n"
  end)
  world:run(1)
  kv_kit.ask_at(world, moving.places[1], { "SET", FREE, "forwarded" })
  kv_kit.ask_at(world, place, { "SET", FREE, "own" })
  world:run(1)
  assert.matches('"own"', table.concat(seen))
  assert.not_matches('"forwarded"', table.concat(seen))
end)

describe("a client's messages", function()
  -- Returns a function that gives the messages that a subscriber of the node has got so far.
  local function subscribe(world, place)
    local seen = {}
    world:node("subscriber", function()
      require("lunode.tcp_client").connect(place.host, place.port, { on_read = function(_, data)
        seen[#seen + 1] = data
      end }):write "SUBSCRIBE news\r\n"
    end)
    world:run(0.1)
    return function()
      return (table.concat(seen):gsub(".-<(%d)>\r\n", "%1"):match "^%d*")
    end
  end

  local function script(key, message)
    return { "EVAL", "redis.call('publish', 'news', ARGV[1])", "1", key, message }
  end

  sim_it("arrive in order, also from transactions and scripts", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 1, g3 = 1 }, { cross_slot = true })
    local messages, client = subscribe(world, moving.places[3]), session.open(world, moving.places[2])
    world:fault { kind = "latency", nodes = { "g1-1", "g3-1" }, latency = 0.03 }
    client:call(script(HOME, "<1>"), { "PUBLISH", "news", "<2>" }, { "MULTI" }, { "MSET", HOME, "v", FREE, "v" },
      { "PUBLISH", "news", "<3>" }, { "EXEC" }, { "PUBLISH", "news", "<4>" })
    world:run(1)
    assert.equal("1234", messages())
  end)

  sim_it("do not let a blocking command's reply overtake that of their script", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 1 })
    world:fault { kind = "latency", nodes = moving.nodes, latency = 0.03 }
    local replies = kv_kit.ask_at(world, require("spec.kv.groups.kit").redirecting(moving.places[1]),
      { "EVAL", "return redis.call('publish', 'news', 'x')", "1", HOME }, { "BLPOP", HOME, "0.01" })
    assert.same({ 0, resp.null }, replies)
  end)

  sim_it("do not overtake the writes before them", { seeds = 1 }, function(world)
    local moving = moves_kit.start(world, { g1 = 1, g2 = 1 })
    local messages, client = subscribe(world, moving.places[1]), session.open(world, moving.places[1])
    world:fault { kind = "disk_latency", nodes = { "g2-1" }, seconds = 0.3 }
    client:send({ "SET", FREE, "v" }, { "PUBLISH", "news", "<1>" })
    assert(world:run_until(function() return messages() == "1" end, 2))
    assert.same(OK, client.replies[1])
  end)

  sim_it("delay a script only once if another group is down", { seeds = 1 }, function(world)
    local client = session.open(world, moves_kit.start(world, { g1 = 1, g2 = 1 }).places[1])
    client:call(script(HOME, "<0>"))
    world:crash "g2-1"
    local began = world.now
    for _ = 1, 5 do
      assert.equal(resp.null, client:call(script(HOME, "<1>")))
    end
    assert.is_true(world.now < began + 0.8)
  end)
end)

sim_it("a protocol error follows the replies to the writes before it", { seeds = 1 }, function(world)
  local cluster = cluster_kit.cluster(world, 3)
  cluster:leader()
  for i, place in ipairs(cluster.places) do
    kv_kit.ask_at(world, place, { "SET", "ready", "1" })
    local received = {}
    world:node("careless" .. i, function()
      require("lunode.tcp_client").connect(place.host, place.port, {
        on_read = function(_, data)
          received[#received + 1] = data
        end,
        on_close = function()
          received.is_closed = true
        end,
      }):write(("INCR k%d\r\n"):format(i):rep(2) .. "*1\r\n$x\r\n")
    end)
    assert(world:run_until(function() return received.is_closed end, 10))
    assert.equal(":1\r\n:2\r\n-ERR Protocol error: invalid bulk length\r\n", table.concat(received))
  end
end)
