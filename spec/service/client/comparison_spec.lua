local clusters = require "spec.overload.clusters"

local c, ids, calls

-- The client begins at a follower.
before_each(function()
  c = clusters.start { kind = "service" }
  local leader, follower, other = table.unpack(c:others())
  ids = { follower, other, leader }
  calls = c:client("client", ids)
  c.world:run(1)
end)

local function slow_link(id, latency)
  c.world:fault { kind = "latency", nodes = { "client", id }, latency = latency }
end

-- The latency of a recent read after so many seconds, in which no call may fail.
local function latency_after(seconds)
  c.world:run(seconds)
  for _, call in ipairs(calls) do
    assert(call.seconds or call.began > c.world.now - 7, call.err)
  end
  return assert(calls[#calls // 2 * 2 - 4].seconds)
end

it("a client leaves a narrow link on which calls are stuck, and each write runs once", function()
  c.world:fault { kind = "bandwidth", nodes = { "client", ids[1] }, bandwidth = 2500 }
  assert(latency_after(14) < 0.05)
end)

it("a client skips a member that is slow too", function()
  slow_link(ids[1], 0.1)
  slow_link(ids[2], 0.1)
  assert(latency_after(4) < 0.05)
end)

it("a client stays unless another member is much faster", function()
  slow_link(ids[1], 0.1)
  slow_link(ids[2], 0.02)
  slow_link(ids[3], 0.02)
  assert.near(0.2, latency_after(5), 0.02)
end)

it("a client leaves a follower with a slow disk", function()
  c.world:fault { kind = "disk_latency", nodes = ids[1], seconds = 0.7 }
  assert(latency_after(15) < 0.05)
end)

it("a client leaves a follower whose link to the leader is slow", function()
  c.world:fault { kind = "latency", nodes = { ids[1], ids[3] }, latency = 0.1 }
  assert(latency_after(15) < 0.05)
end)

it("a client with stale reads keeps a nearby follower that is far from the leader, but leaves a slow link", function()
  local node, slowest = c.world:node("reader", function() require("lunode.loop").timer(100, function() end) end), 0
  for i = 2, 3 do
    c.world:fault { kind = "latency", nodes = { ids[1], ids[i] }, latency = 0.19 }
  end
  local far = {
    c.world:fault { kind = "latency", nodes = { "reader", ids[2] }, latency = 0.19 },
    c.world:fault { kind = "latency", nodes = { "reader", ids[3] }, latency = 0.19 },
  }
  c.world:run(0.1)
  local task = node:require "lunode.task"
  task.spawn(function()
    local client = node:require("lunode.service").connect { ids[1] .. ":7000", ids[2] .. ":7000", ids[3] .. ":7000" }
    while true do
      task.spawn(client.set, client, "a", "b")
      task.sleep(0.125)
      local began = c.world.now
      client:call("get", { "absent" }, { stale = true })
      slowest = math.max(slowest, c.world.now - began)
      task.sleep(0.125)
    end
  end)
  c.world:run(20)
  assert.near(0, slowest, 0.05)

  for _, fault in ipairs(far) do
    fault:stop()
  end
  c.world:fault { kind = "latency", nodes = { "reader", ids[1] }, latency = 0.1 }
  c.world:run(6)
  slowest = 0
  c.world:run(2)
  assert.near(0, slowest, 0.05)
end)
