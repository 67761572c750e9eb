-- Values at the edges of what a handler gets and returns.

local kit = require "spec.service.kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

describe("a service", function()
  sim_it("gives a handler nil for a missing row, and not no value", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      read = { count = function(ctx) return select("#", ctx.store:get "none") end },
    ]], { members = 1 })
    assert.equal(1, cluster:call(cluster:settle(), "count"))
  end)

  sim_it("returns to its event loop after each large result of a write", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      write = { export = function(ctx) ctx.store:put("k", true) return ("x"):rep(1 << 20) end },
    ]], { members = 1 })
    local name = cluster:settle()
    local before = cluster:member(name).writer.number
    cluster:inside(name, function(member)
      local calls = {}
      for i = 1, 3 do
        calls[i] = { name = "export", args = {} }
      end
      local access = world:get(name):require "lunode.service.auth.access"
      member:submit(calls, 1, 3, { caller = access.CONSOLE }, function() end)
    end)
    world:run(0.3)
    assert.is_true(cluster:member(name).writer.number - before >= 3)
  end)

  sim_it("keeps its leader while a slow machine copies a large result", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      write = { export = function() return ("x"):rep(8 << 20) end },
    ]])
    local leader = cluster:roles()
    local host, member = world:get(leader), cluster:member(leader)
    local term, conclude = member.driver:term(), member.executor.conclude
    function member.executor.conclude(...)
      host.loop.lag = host.loop.lag + 0.05 -- the handler's time
      local value, bytes, err = conclude(...)
      world:at(world.now, world.fault, world, { kind = "pause", nodes = { leader }, duration = 1 })
      return value, bytes, err
    end
    assert.equal(8 << 20, #assert(cluster:call(leader, "export")))
    world:run(2)
    assert.equal(term, member.driver:term())
  end)

  sim_it("paces large results to a follower, so that their connection does not overflow", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      write = { export = function(ctx) ctx.store:put("k", true) return ("x"):rep(1 << 20) end },
    ]])
    local leader, follower = cluster:roles()
    local conn, calls = cluster:member(leader).driver.transport.incoming[follower], {}
    conn:set { cap = 3 << 20 } -- instead of 64 MiB, with smaller results
    local incoming = cluster:member(follower).driver.transport.peers[leader].conn
    incoming:pause() -- a follower that reads late
    for i = 1, 6 do
      calls[i] = cluster:send(follower, "export")
    end
    world:run(0.5)
    cluster:inside(follower, function()
      incoming:resume()
    end)
    for _, call in ipairs(calls) do
      assert.equal(1 << 20, #assert(cluster:wait(call, 20)))
    end
    assert.equal(conn, cluster:member(leader).driver.transport.incoming[follower])
  end)
end)
