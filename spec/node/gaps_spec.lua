-- A member learns that values of another member's stream may be missing.

local tmp = require "lunode.test.tmp"

local SCRIPT = [[return require("lunode.node").define { name = "stream", start = function(self)
  local sent, last, events = 0, 0, {}
  self.state.events = events
  local function note(name)
    return function(id) if id ~= self.id then table.insert(events, name .. " " .. id) end end
  end
  %s
  self.peers:listen {
    on_connect = note "connect",
    on_close = note "close",
    on_gap = function(id)
      last = nil
      note "gap"(id)
    end,
    on_read = function(_, number)
      assert(not last or number == last + 1, "a gap without on_gap")
      self.state.has_lost = self.state.has_lost or number ~= (self.state.number or 0) + 1
      last, self.state.number = number, number
    end,
  }
  require("lunode.loop").timer(0.05, function()
    if self.id == "n1" and not self.state.is_silent and self.peers:write("n2", sent + 1) then sent = sent + 1 end
  end, 0.05)
end }]]

local function start(world, statement)
  return world:cluster(tmp.write(tmp.dir() .. "/stream.lua", SCRIPT:format(statement or "")), 2)
end

sim_it("on_gap precedes each value that follows lost ones", function(world)
  local cluster = start(world)
  world:explore { duration = 8, kinds = { "split", "one_way", "reset", "kill" } }
  world:sometimes("values are lost", function() return cluster:get "n2" and cluster:get("n2").state.has_lost end)
  world:run(10)
end)

sim_it("on_gap announces a discovered member that was forgotten", { seeds = 1 }, function(world)
  local cluster = start(world, 'self.peers:discover("stream", { "stream.test:7001" })')
  world.net:name("stream.test", cluster.ids)
  world:run(3)
  world:partition { isolate = "n1", duration = 60 }
  world:run(60)
  world:eventually("a value follows the lost ones", function() return cluster:get("n2").state.has_lost end)
end)

sim_it("on_gap does not wait for a value, and adds no other callback", { seeds = 1 }, function(world)
  local cluster = start(world)
  world:run(1)
  cluster:get("n1").state.is_silent = true
  for _, socket in ipairs(world.net:host("n1"):list_sockets()) do
    if socket.local_port > socket.remote_port then -- the connection that n1 has opened
      socket:sever()
    end
  end
  world:run(3)
  assert.same({ "connect n1", "gap n1", "gap n1" }, cluster:get("n2").state.events)
  assert.same({ "connect n2", "gap n2", "close n2", "connect n2" }, cluster:get("n1").state.events)
end)
