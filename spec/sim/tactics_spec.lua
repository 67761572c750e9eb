-- Calm seeds change the order of chosen messages, and their failures become directed tests.

local decoded = require "lunode.sim.decoded"
local kit = require "spec.test.kit"
local msgpack = require "lunode.msgpack"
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
    local spec = assert(out:match "fails in the same way:(.*)to see it again", out)
    kit.has('message = "deposit"', spec)
    assert.equal(1, select(2, spec:gsub("world:fault", "")))
    kit.has("overdrawn", tmp.read(kit.dir .. "/page.html"))
    kit.fails("local BEAT = 0.007 " .. spec:gsub("%-%- the body of the test", BODY), "overdrawn", "0 passed")
  end)
end)

it("a calm seed releases a held message right after another has overtaken it", function()
  local gaps = {}
  for seed = 8, 100 do
    local world = require("lunode.sim").new { seed = seed }
    for i, name in ipairs { "a", "b", "c" } do
      world:node(name, function()
        local loop, last = require "lunode.loop", 0
        local socket = assert(require("lunode.udp").bind("0.0.0.0", 1, { on_message = function(_, data)
          if world.strategy == "overtake" and tonumber(data:sub(5)) < last - 0.02 then
            gaps[#gaps + 1] = world.now - last
          end
          last = math.max(last, tonumber(data:sub(5)))
        end }))
        loop.timer(i * 0.1, function() return i > 1 and socket:send("put " .. world.now, "127.1.0.1", 1) end, 0.2)
      end)
    end
    world:explore { duration = 4, kinds = { "latency" } }
    world:run(4)
  end
  table.sort(gaps)
  assert.is_true(gaps[#gaps // 3] < 0.006) -- the other holds have reached their limit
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
