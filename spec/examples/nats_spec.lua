-- examples/nats.lua in the simulator. spec/examples/nats_client_spec.lua drives it with a client library.

local lines = require "spec.support.lines"
local service = require "lunode.service"

local ONCE = { seeds = 1, full = 20 }

local function connect(world, name)
  local client = lines.connect(world, name, 4222, "\r\n")
  assert.matches("^INFO ", client:receive(1)[1])
  return client
end

-- Sends commands and a PING, and returns the lines before the PONG.
local function flush(client, ...)
  local got = {}
  client:send(...):send "PING"
  repeat
    got[#got + 1] = assert(client:receive(1)[1], "no PONG")
  until got[#got] == "PONG"
  return table.concat(got, "|", 1, #got - 1)
end

describe("examples/nats.lua", function()
  sim_it("delivers the messages between a SUB and its UNSUB, in order across subjects", ONCE, function(world)
    service.simulate(world, "examples/nats.lua")
    for _, name in ipairs { "n1", "n2" } do
      assert.equal("MSG a 1 1|v|MSG b.c 2 1|w|MSG a 3 1|x|MSG a 1 1|z", flush(connect(world, name),
        "SUB a 1", "SUB b.* 2", "UNSUB 2 1", "PUB a 1", "v", "PUB b.c 1", "w", "PUB b.c 1", "-", "SUB a 3", "UNSUB 1",
        "PUB a 1", "x", "UNSUB 3", "PUB a 1", "-", "SUB a 1", "PUB a 1", "z"))
    end
  end)

  sim_it("takes the workers of a lost member out of their group", ONCE, function(world)
    service.simulate(world, "examples/nats.lua")
    local worker = connect(world, "n2")
    flush(connect(world, "n1"), "SUB jobs q 1")
    flush(worker, "SUB jobs q 1")
    world:crash "n1"
    world:run(15)
    assert.equal(("MSG jobs 1 1|x"):rep(20, "|"), flush(worker, ("PUB jobs 1\r\nx"):rep(20, "\r\n")))
  end)

  sim_it("rejects malformed commands", ONCE, function(world)
    service.simulate(world, "examples/nats.lua", 1)
    for _, line in ipairs { "PUB", "PUB a b c 1", "PUB a 1\r\nxy", "PUB a 9999999", "SUB a", "CONNECT {", "GET /" } do
      assert.matches("^%-ERR '[%a ]+'$", table.concat(connect(world, "n1"):send(line):receive(2)))
    end
  end)
end)
