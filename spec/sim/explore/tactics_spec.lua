-- Calm seeds change the order of chosen messages, and their failures become directed tests.

local decoded = require "lunode.sim.report.decoded"
local kit = require "spec.test.kit"
local msgpack = require "lunode.msgpack"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"

it("a message's kind does not depend on its values", function()
  local encode = msgpack.encode
  for bytes, kind in pairs {
    [encode { 2, "$/timeout", { 1 } } .. encode { 0, 65, "put", { "key" } }] = "put",
    [encode { 1, 66, msgpack.null, "value" }] = "reply", [encode { "data", { "ack", term = 67 } }] = "ack",
    [encode { "message", { type = "vote" } }] = "vote", [encode { b = 68, a = 69 }] = "a b",
    ["*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n"] = "GET", ['{"id":1,"type":"join"}'] = "join", ["\x94\x00"] = "bytes",
  } do
    assert.equal(kind, decoded.kind(bytes))
  end
  assert.is_nil(decoded.kind(encode { "ping" }))
end)

it("world:when finds a message to a service by its operation, after the given time", function()
  local world, matched_at = require("lunode.sim").new(), nil
  world:node("a", function()
    local socket = assert(require("lunode.udp").bind("0.0.0.0", 1, { on_message = type }))
    for at, name in ipairs { "add", "total", "add" } do
      local call = msgpack.encode { 0, at, "service.call", { name, { "key" } } }
      require("lunode.loop").timer(at, function() socket:send(call, "127.1.0.1", 1) end)
    end
  end)
  world:when({ message = "add", after = 1.5 }, function(record) matched_at = record.t end)
  world:run(4)
  assert.near(3, matched_at, 0.1)
end)

describe("a search of calm seeds", function()
  kit.prepare()

  -- c relies on getting a's rare message before b's, which is sent 0.3 s later.
  local BODY = [[
    for _, name in ipairs { "a", "b", "c" } do
      world:node(name, function()
        local loop, balance = require "lunode.loop", 0
        local socket = assert(require("lunode.udp").bind("0.0.0.0", 1, { on_message = function(_, data)
          balance = balance + (({ deposit = 1, withdraw = -1 })[data] or 0)
          assert(balance >= 0, "overdrawn")
        end }))
        local function every(first, period, data, to)
          loop.timer(first, function() socket:send(data, to, 1) end, period)
        end
        every(0, BEAT, "beat", name == "a" and "127.1.0.2" or "127.1.0.1")
        if name == "a" then every(0.1, 0.5, "deposit", "127.1.0.3") end
        if name == "b" then every(0.4, 0.5, "withdraw", "127.1.0.3") end
      end)
    end
    world:explore { duration = 3, kinds = { "latency" } }
    world:run(3)]]

  it("holds a rare message, and prints a directed test that still fails with more heartbeats", function()
    local _, out = kit.run(('local BEAT = 0.031 sim_it("a", function(world) %s end)'):format(BODY),
      { "--for", "1h", "--seeds", "15..21", "--trace-html", "page.html" })
    local spec = assert(kit.whole(out):match "fails in the same way:(.*)to see it again", out)
    kit.has('message = "deposit"', spec)
    assert.equal(1, select(2, spec:gsub("world:fault", "")))
    kit.has("overdrawn", tmp.read(kit.dir .. "/page.html"))
    kit.fails("local BEAT = 0.007 " .. spec:gsub("%-%- the body of the test", BODY), "overdrawn", "0 passed")
    for _, edit in ipairs { { '"deposit", "127', '"credit", "127' }, { "0%.1, 0%.5", "4, 0.5" } } do
      local body = BODY:gsub(edit[1], edit[2]):gsub("withdraw = %-1", "withdraw = 0"):gsub("run%(3%)", "run(6)")
      kit.fails("local BEAT = 0.031 " .. spec:gsub("%-%- the body of the test", body), 'for the message "deposit"',
        "0 passed")
    end
  end)
end)

-- Three nodes that exchange datagrams. `start(i, send)` runs in each life of each, and returns its message handler.
local function datagram_world(seed, start)
  local world = require("lunode.sim").new { seed = seed }
  for i, name in ipairs { "a", "b", "c" } do
    world:node(name, function()
      local socket, handle
      socket = assert(require("lunode.udp").bind("0.0.0.0", 1, { on_message = function(_, data, host)
        handle(data, tonumber(host:match "%d+$"))
      end }))
      handle = start(i, function(to, data) socket:send(data, "127.1.0." .. to, 1) end, require "lunode.loop", world)
    end)
  end
  return world
end

it("a calm seed deposes a leader from which the followers pull, and its successor", function()
  local deposed = 0
  for seed = 15, 60 do
    local world = datagram_world(seed, function(i, send, loop)
      local leader, heard = 2, loop.now()
      loop.timer(0.01 * i, function()
        leader = leader == 2 and i ~= 2 and loop.now() > heard + 0.3 and 3 or leader
        return i ~= leader and send(leader, "fetch")
      end, 0.05)
      return function(data, from)
        heard = data == "records" and loop.now() or heard
        return data == "fetch" and send(from, "records")
      end
    end)
    world:explore { duration = 4, kinds = { "latency" } }
    world:run(3)
    if world.plans.exploration.strategy == "depose" then
      local schedule = require("lunode.sim.swarm").format(world.schedule)
      assert.matches("after b leads: messages from b to .*after c takes over", schedule)
      deposed = deposed + 1
    end
  end
  assert.is_true(deposed > 1)
end)

describe("one datagram", function()
  local function received(kind, message)
    local list = {}
    local world = datagram_world(1, function(i, send, loop)
      for at, data in ipairs(i == 1 and { "beat 1", "vote 2", "vote 3", "beat 4" } or {}) do
        loop.timer(at, function() send(2, data) end)
      end
      return function(data) list[#list + 1] = data:sub(-1) end
    end)
    world:fault { kind = kind, from = "a", to = "b", message = message or "vote", duration = 4.5 }
    world:run(4.2)
    world:crash "a"
    world:run(1)
    return table.concat(list), next(sim_kit.goals(world))
  end

  it("is dropped, or held beyond its sender's life, while the others arrive", function()
    assert.equal("134", (received "drop_datagram"))
    assert.equal("1342", (received "hold_datagram"))
  end)

  it("draws a warning if none of its kind arrives", function()
    for _, message in ipairs { "vote", "veto" } do
      local _, warning, has_matched = received("drop_datagram", message)
      assert.matches("^no event matched the drop_datagram at spec/sim/explore/tactics_spec.lua:%d+$", warning)
      assert.equal(message == "vote", has_matched)
    end
  end)

  it("of an earlier life arrives after those of the next one in some calm seeds", function()
    local stale = 0
    for seed = 15, 40 do
      local world = datagram_world(seed, function(i, send, loop, world)
        local life, newest = world.nodes[i].boot, {}
        loop.timer(0.05, function() send(i % 3 + 1, "life " .. life) end, 0.05)
        return function(data, from)
          local number = tonumber(data:sub(5))
          stale, newest[from] = stale + (number < (newest[from] or 0) and 1 or 0), math.max(number, newest[from] or 0)
        end
      end)
      world:explore { duration = 3, kinds = { "latency", "kill" } }
      world:run(world.plans.exploration.is_calm and 3 or 0)
    end
    assert.is_true(stale > 2)
  end)
end)

it("calm seeds leave the connections between other nodes alone", function()
  for seed = 15, 21 do
    local world = require("lunode.sim").new { seed = seed }
    for _, name in ipairs { "a", "b", "c", "bystander" } do
      world:node(name, function()
        local socket = assert(require("lunode.udp").bind("0.0.0.0", 1, { on_message = type }))
        require("lunode.tcp_server").listen("0.0.0.0", 1, { on_read = type })
        require("lunode.loop").timer(0.05, function()
          for i = 2, name == "a" and 3 or 0 do socket:send("beat", "127.1.0." .. i, 1) end
        end, 0.05)
      end)
    end
    local client = world:node("client", function()
      require("lunode.tcp_client").connect("bystander", 1, { on_close = print })
    end)
    world:explore { duration = 4, nodes = { "a", "b", "c" } }
    world:run(4)
    assert.equal("", client:output())
  end
end)

it("the page of a trace names the record of a violation", function()
  local world = require("lunode.sim").new()
  local h = require("lunode.sim.history").new { world = world }
  for value = 1, 2 do
    h:ok(h:invoke("ann", "read", "x"), value)
    world:run(1)
  end
  assert.is_nil((h:check "register"))
  kit.has('"violation":1,', require("lunode.sim.html").page(world))
end)
