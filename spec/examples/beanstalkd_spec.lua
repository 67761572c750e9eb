-- examples/beanstalkd.lua in the simulator. spec/examples/beanstalkd_client_spec.lua drives it with a real client
-- library.

local lines = require "spec.support.lines"
local service = require "lunode.service"

local function clients(world)
  service.simulate(world, "examples/beanstalkd.lua")
  return lines.connect(world, "n1", 11300, "\r\n"), lines.connect(world, "n2", 11300, "\r\n")
end

local function expect(client, commands, replies)
  local got = client:send(commands):receive(select(2, replies:gsub("|", "")) + 1)
  assert.equal(replies, table.concat(got, "|"))
end

local ONCE = { seeds = 1 }

describe("examples/beanstalkd.lua", function()
  sim_it("takes jobs through their states, by priority and over several tubes", ONCE, function(world)
    local ann, bob = clients(world)
    expect(ann, "put 5 0 60 1\r\na\r\nuse mail\r\nput 2 0 3 1\r\nb\r\nput 1 100 60 1\r\nc",
      "INSERTED 1|USING mail|INSERTED 2|INSERTED 3")
    expect(bob, "ignore default\r\nwatch mail\r\nreserve\r\nreserve",
      "NOT_IGNORED|WATCHING 2|RESERVED 2 1|b|RESERVED 1 1|a")
    expect(ann, "delete 1\r\ntouch 1\r\npeek-delayed\r\npeek-ready", "NOT_FOUND|NOT_FOUND|FOUND 3 1|c|NOT_FOUND")
    expect(bob, "delete 1\r\nreserve-with-timeout 1\r\nreserve", "DELETED|TIMED_OUT|RESERVED 2 1|b") -- its time ran out
    expect(bob, "touch 2\r\nbury 2 7\r\nstats-job 2",
      "TOUCHED|BURIED|OK 70|---|id: 2|tube: mail|state: buried|pri: 7|delay: 0|ttr: 3|reserves: 2|")
    expect(ann, "kick 5\r\nkick-job 3\r\nkick 5\r\nreserve-job 3\r\nrelease 3 9 0\r\npeek-ready",
      "KICKED 1|KICKED|KICKED 0|RESERVED 3 1|c|RELEASED|FOUND 2 1|b")
  end)

  sim_it("gives the job of a worker that has left to one that waits", ONCE, function(world)
    local ann, bob = clients(world)
    expect(ann, "put 0 0 1000 1\r\na\r\nreserve", "INSERTED 1|RESERVED 1 1|a")
    bob:send "reserve"
    ann:send "quit"
    assert.same({ "RESERVED 1 1", "a" }, bob:receive(2))
  end)

  sim_it("accepts the longest delay and time to run", ONCE, function(world)
    expect(clients(world), "put 0 4294967295 4294967295 1\r\na\r\nkick 1\r\nreserve",
      "INSERTED 1|KICKED 1|RESERVED 1 1|a")
  end)

  sim_it("refuses wrong commands", ONCE, function(world)
    local ann, bob = clients(world)
    expect(ann, "what\r\n\r\npeek\r\npeek 1 2\r\npeek 4294967296\r\nuse -a\r\nput 0 0 1 1\r\nabcput 0 0 1 70000",
      "UNKNOWN_COMMAND|UNKNOWN_COMMAND|BAD_FORMAT|BAD_FORMAT|BAD_FORMAT|BAD_FORMAT|EXPECTED_CRLF|JOB_TOO_BIG")
    expect(bob, ("x"):rep(300), "BAD_FORMAT")
  end)
end)
