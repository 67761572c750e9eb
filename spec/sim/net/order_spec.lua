-- A simulated TCP connection keeps its bytes in order when a partition meets segments in flight.

describe("a connection with a long latency", function()
  -- The second write is either lost at once, ahead of the first one, or still in flight when the first is sent again.
  for name, times in pairs {
    ["a write during a partition"] = { cut = 1.05, second = 1.1, heal = 2 },
    ["a write in flight during a retransmission"] = { cut = 1.45, second = 1.4, heal = 1.55 },
  } do
    sim_it("keeps the order of " .. name, { seeds = 1 }, function(world)
      local received = ""
      world:node("server", function()
        require("lunode.task").listen("0.0.0.0", 7000, {}, function(stream)
          received = stream:read_line()
        end)
      end)
      world:node("client", function()
        local task = require "lunode.task"
        task.spawn(function()
          local stream = assert(task.connect("server", 7000))
          task.sleep(1 - world.now)
          stream:write "first "
          task.sleep(times.second - world.now)
          stream:write "second\n"
          task.sleep(10)
        end)
      end)
      world:run(0.5)
      world:fault { kind = "latency", nodes = { "client" }, latency = 0.5 }
      world:run(times.cut - world.now)
      world:partition { isolate = "client", duration = times.heal - times.cut }
      world:run(5)
      assert.equal("first second", received)
    end)
  end
end)
