-- What clients of a sharded deployment notice when another group's leader freezes, or when a slot migrates.

local groups_kit = require "spec.kv.groups.kit"
local kit = require "spec.kv.groups.moves_kit"
local kv_kit = require "spec.kv.sim_kit"
local script = require "lunode.script"
local session = require "spec.kv.sim_session"

local OK = { ok = "OK" }
local KEY, FAR = kit.key(5), kit.key(16000) -- of the first and the last group

local function at(host)
  return { host = host, port = 6380, patience = 60 }
end

local function ask(world, host, ...)
  return kv_kit.ask_at(world, at(host), ...)
end

-- Returns the messages that a subscriber has received so far; `is_closed` is set when its connection ends.
local function subscribe(world, host, command, channel)
  local messages = { is_closed = false }
  world:node("subscriber" .. #world.nodes, function()
    local resp = require "lunode.resp"
    require("lunode.tcp_client").connect(host, 6380, {
      decoder = resp.split,
      on_connect = function(conn)
        conn:write(resp.command(command, channel))
      end,
      on_message = function(_, bytes)
        local words = resp.decode(bytes)
        messages.reply = messages.reply or words.err or words[1]
        messages[#messages + 1] = words[1] and words[1]:find "message$" and words[#words] or nil
      end,
      on_end = function(conn)
        conn:close()
      end,
      on_close = function()
        messages.is_closed = true
      end,
    })
  end)
  assert(world:run_until(function()
    return messages.reply
  end, 10))
  return messages
end

-- Sends commands one at a time until `stops` is set, and records the numbers of those that succeeded.
local function repeat_command(world, host, pause, words_of)
  local sent = { stops = false, failures = {}, slowest = 0 }
  world:node("client" .. #world.nodes, function()
    local loop, task = require "lunode.loop", require "lunode.task"
    task.spawn(function()
      local client <close> = require("lunode.redis").connect(host .. ":6380", { timeout = 60 })
      local number = 0
      while not sent.stops do
        number = number + 1
        local began = loop.now()
        local _, err = client:call(table.unpack(words_of(number)))
        table.insert(err and sent.failures or sent, tostring(number))
        sent.slowest = math.max(sent.slowest, loop.now() - began)
        task.sleep(pause)
      end
    end)
  end)
  return sent
end

local function publish(world, host, pause)
  return repeat_command(world, host, pause, function(number)
    return { "SPUBLISH", KEY, number }
  end)
end

-- A message whose SPUBLISH has failed may or may not arrive.
local function assert_received(sent, messages)
  local is_optional, required = {}, {}
  for _, number in ipairs(sent.failures) do
    is_optional[number] = true
  end
  for _, number in ipairs(messages) do
    required[#required + 1] = not is_optional[number] and number or nil
  end
  assert.is_true(#sent > 10)
  assert.equal(table.concat(sent, " "), table.concat(required, " "))
  assert.is_false(messages.is_closed)
end

describe("when another group's leader freezes", function()
  sim_it("every forwarded command is answered, and subscriptions continue", { seeds = 1, full = 20 }, function(world)
    local moving = kit.start(world, { g1 = 3, g2 = 1 }, { cross_slot = true })
    local leader = moving.groups.g1:leader()
    ask(world, leader, { "SET", KEY, "1" })
    for _, name in ipairs(moving.nodes) do
      ask(world, name, { "CONFIG", "SET", "notify-keyspace-events", "KEA" })
    end
    ask(world, "g2-1", { "EVAL", "return 1", "1", KEY })
    local messages = subscribe(world, "g2-1", "SSUBSCRIBE", KEY)
    local events = subscribe(world, "g2-1", "SUBSCRIBE", "__keyevent@0__:del")
    local survivor = leader == "g1-1" and "g1-2" or "g1-1"
    local sent, clients = publish(world, survivor, 0.1), {}
    local function send(...)
      clients[#clients + 1] = session.open(world, at "g2-1")
      clients[#clients]:send(...)
    end
    send { "BLPOP", KEY .. "list", "0" }
    send { "XREAD", "BLOCK", "0", "STREAMS", KEY .. "stream", "$" }
    local popper = session.open(world, at "g2-1")
    popper:send { "BLPOP", KEY .. "jobs", FAR .. "jobs", "0" }
    world:run(5)
    assert.same({}, clients[1].replies) -- a live node may be silent for longer than the request timeout
    world:pause(leader)
    send { "EVAL", "return 1", "1", KEY }
    send { "GET", KEY }
    send({ "MULTI" }, { "INCR", KEY }, { "INCR", FAR }, { "EXEC" })
    world:run(8)
    for _, client in ipairs(clients) do
      assert.equal(#client.commands, #client.replies)
    end
    assert.matches("^UNKNOWN", clients[1].replies[1].err)
    assert.matches("^CLUSTERDOWN This node cannot reach", clients[2].replies[1].err)
    assert.same({ 1 }, ask(world, "g2-1", { "DEL", KEY }))
    ask(world, survivor, { "RPUSH", KEY .. "jobs", "job" })
    assert.same({ KEY .. "jobs", "job" }, popper:reply())
    sent.stops = true
    world:run(1)
    assert.same({ KEY, KEY .. "jobs" }, { table.unpack(events) })
    assert_received(sent, messages)
  end)

  sim_it("a write that got UNKNOWN does not overwrite a later one when it resumes", { seeds = 1, full = 20 },
    function(world)
      local moving = kit.start(world, { g1 = 3, g2 = 1 })
      local leader, client = moving.groups.g1:leader(), session.open(world, at "g2-1")
      client:call { "SET", KEY, "first" }
      client:send { "SET", KEY, "old" }
      world:pause(leader)
      assert.matches("^UNKNOWN", client:reply().err)
      assert.same(OK, client:call { "SET", KEY, "new" })
      world:resume(leader)
      world:run(2)
      assert.equal("new", client:call { "GET", KEY })
    end)

  for _, frozen in ipairs { "g1", "g2" } do
    sim_it(("a handover from g1 to g2 ends within seconds (%s)"):format(frozen), { seeds = 1, full = 20 },
      function(world)
        local moving = kit.start(world, { g1 = frozen == "g1" and 3 or 1, g2 = frozen == "g2" and 3 or 1 })
        ask(world, "g1-1", { "SET", KEY, "v" })
        local leader = moving.groups[frozen]:leader()
        moving:move(5, 5, "g1", "g2")
        moving:wait_for_state("g1", 5, "leaving")
        world:pause(leader)
        moving:wait(9)
        assert.same({ "v" }, ask(world, leader == "g2-1" and "g2-2" or "g2-1", { "GET", KEY }))
      end)
  end
end)

describe("a subscriber of a shard channel", function()
  sim_it("receives every message once and in order while its slot migrates", { seeds = 1, full = 20 }, function(world)
    local moving, subscribers = kit.start(world, { g1 = 1, g2 = 3, g3 = 1 }), {}
    world:fault { kind = "latency", nodes = moving.nodes, latency = 0.005 }
    for i, name in ipairs(moving.nodes) do
      subscribers[i] = subscribe(world, name, "SSUBSCRIBE", KEY)
    end
    local sent = publish(world, "g3-1", 0)
    for _, way in ipairs { { "g1", "g2" }, { "g2", "g3" }, { "g3", "g1" } } do
      moving:move(5, 5, table.unpack(way))
      moving:wait()
    end
    sent.stops = true
    moving:run(1)
    for _, messages in ipairs(subscribers) do
      assert_received(sent, messages)
    end
  end)

  for _, seconds in ipairs { 1, 40 } do
    sim_it(("catches up with migrations that its node has missed, or is disconnected (%d s)"):format(seconds),
      { seeds = 1 }, function(world)
        local moving = kit.start(world, { g1 = 1, g2 = 1, g3 = 1 })
        local messages, sent = subscribe(world, "g3-1", "SSUBSCRIBE", KEY), publish(world, "g1-1", 0.02)
        world:pause "g3-1"
        for _, way in ipairs { { "g1", "g2" }, { "g2", "g1" }, { "g1", "g2" } } do
          moving:move(5, 5, table.unpack(way))
          moving:wait()
        end
        sent.stops = true
        world:run(seconds)
        world:resume "g3-1"
        moving:run(2)
        if seconds == 1 then
          assert_received(sent, messages)
        else
          assert.is_true(messages.is_closed)
        end
      end)
  end

  sim_it("is disconnected if its member skips messages by installing a snapshot", { seeds = 1 }, function(world)
    local moving = kit.start(world, { g1 = 3 }, { log_keep = 1000, segment = 4096 })
    local leader = moving.groups.g1:leader()
    local late = leader == "g1-1" and "g1-2" or "g1-1"
    local messages = subscribe(world, late, "SSUBSCRIBE", KEY)
    world:fault { kind = "pause", nodes = { late }, duration = 5 }
    for _ = 1, 10 do
      ask(world, leader, { "SET", KEY, ("v"):rep(4000) }, { "SPUBLISH", KEY, "message" })
      moving:run(0.5)
    end
    moving:run(2)
    assert.is_true(messages.is_closed)
  end)

  sim_it("is refused while the channel's group is down", { seeds = 1 }, function(world)
    kit.start(world, { g1 = 1, g2 = 1 })
    world:pause "g1-1"
    assert.matches("^CLUSTERDOWN This node cannot reach", subscribe(world, "g2-1", "SSUBSCRIBE", KEY).reply)
  end)
end)

describe("a script that EVAL has cached", function()
  local TEXT = "return redis.call('incr', KEYS[1])"
  local SHA = script.sha1(TEXT)

  sim_it("is known to every group, until SCRIPT FLUSH", { seeds = 1 }, function(world)
    kit.start(world, { g1 = 1, g2 = 1, g3 = 1 })
    ask(world, "g2-1", { "ACL", "SETUSER", "app", "on", "nopass", "+@all", "~{*" })
    local forms = {
      { { "EVAL", TEXT, "1", KEY } }, { { "ONCE", "id", "EVAL", TEXT, "1", KEY } },
      { { "MULTI" }, { "EVAL", TEXT, "1", KEY }, { "EXEC" } },
      { { "AUTH", "app", "" }, { "MULTI" }, { "EVAL", TEXT, "1", KEY }, { "EXEC" } },
    }
    for i, form in ipairs(forms) do
      table.insert(form, 1, { "SCRIPT", "FLUSH" })
      form[#form + 1] = { "EVALSHA", SHA, "1", FAR }
      assert.equal(i, ask(world, "g2-1", table.unpack(form))[#form])
      assert.same({ { 1 } }, ask(world, "g3-1", { "SCRIPT", "EXISTS", SHA }))
    end
    assert.same({ OK, { 0 } }, ask(world, "g3-1", { "SCRIPT", "FLUSH" }, { "SCRIPT", "EXISTS", SHA }))
    assert.matches("^NOSCRIPT", ask(world, "g2-1", { "EVALSHA", SHA, "1", KEY })[1].err)
    local replies = ask(world, "g2-1", { "EVAL", "no Lua", "1", KEY }, { "SCRIPT", "EXISTS", script.sha1 "no Lua" },
      { "EVAL", TEXT, "1", KEY }, { "EVALSHA", SHA, "1", FAR })
    assert.same({ { 0 }, 5, 5 }, { table.unpack(replies, 2) })
  end)

  sim_it("follows a slot, also if a cluster-aware client has sent it", { seeds = 1 }, function(world)
    local moving = kit.start(world, { g1 = 1, g2 = 1 })
    assert.same({ 1 }, kv_kit.ask_at(world, groups_kit.redirecting(at "g1-1"), { "EVAL", TEXT, "1", KEY }))
    moving:move(5, 5, "g1", "g2")
    moving:wait()
    assert.same({ 2, { 1 } }, ask(world, "g1-1", { "EVALSHA", SHA, "1", KEY }, { "SCRIPT", "EXISTS", SHA }))
  end)

  sim_it("waits only once for a group that is down", { seeds = 1 }, function(world)
    kit.start(world, { g1 = 1, g2 = 1 })
    world:pause "g2-1"
    local sent = repeat_command(world, "g1-1", 0.05, function(number)
      return { "EVAL", "return " .. number, "1", KEY }
    end)
    world:run(4)
    assert.same({}, sent.failures)
    assert.is_true(#sent > 20)
  end)
end)

describe("a slot that is written faster than the migration's rate", function()
  sim_it("is handed over without a stall", { seeds = 1 }, function(world)
    local moving, value = kit.start(world, { g1 = 1, g2 = 1 }), ("v"):rep(200)
    local function write(number)
      local words = { "MSET" }
      for i = 1, 10 do
        words[2 * i], words[2 * i + 1] = KEY .. (number % 60 * 10 + i), value
      end
      return words
    end
    world:fault { kind = "latency", nodes = moving.nodes, latency = 0.005 }
    local writer = repeat_command(world, "g1-1", 0.03, write)
    moving:run(3)
    local reader = repeat_command(world, "g1-1", 0.03, function()
      return { "GET", KEY }
    end)
    moving.map.rate = 30000
    moving:move(5, 5, "g1", "g2")
    moving:wait()
    moving:run(0.5)
    assert.same({ {}, {} }, { writer.failures, reader.failures })
    assert.is_true(reader.slowest < 0.3, reader.slowest)
  end)
end)
