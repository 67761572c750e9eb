-- A member of a service admits nobody until it knows the current users.

local service = require "lunode.service"

-- Runs `fn` with a client on a node of its own, and returns its results.
local function ask(world, name, address, fn)
  local results
  world:node(name, function()
    require("lunode.task").spawn(function()
      local client <close> = require("lunode.service").connect({ address }, { timeout = 8 })
      results = table.pack(fn(client))
    end)
  end)
  assert(world:run_until(function()
    return results
  end, 120))
  return table.unpack(results, 1, results.n)
end

describe("a member that was down while a password was set", function()
  -- Restarts n3 on a slow link.
  local function fall_behind(world)
    local addresses = service.simulate(world, "spec/service/counter.lua")
    assert.equal(1, ask(world, "first", addresses[3], function(client)
      client:add("k", 1)
      return client:read "k"
    end))
    world:run(2)
    world:get("n3"):signal "TERM"
    world:run(5)
    assert.equal("OK", ask(world, "admin", addresses[1], function(client)
      for i = 1, 100 do
        client:keep("filler" .. i, ("x"):rep(20000))
      end
      return client:call("service.acl", { "SETUSER", "default", "resetpass", ">pw" })
    end))
    local fault = world:fault { kind = "bandwidth", nodes = { "n3" }, bandwidth = 200000 }
    world:restart "n3"
    return addresses, fault
  end

  sim_it("stops without a Lua error if its disk fails while it catches up", { seeds = 1, full = 10 }, function(world)
    fall_behind(world)
    world:run(5)
    world:fault { kind = "disk_eio", nodes = { "n3" } }
    assert(world:run_until(function() return world:get("n3").state ~= "up" end))
    assert.same({}, world.failures)
  end)

  sim_it("refuses stale reads without it while it catches up slowly", { seeds = 1, full = 10 }, function(world)
    local addresses, fault = fall_behind(world)
    local function read(client)
      return client:call("read", { "k" }, { stale = true })
    end
    assert.is_nil((ask(world, "stranger", addresses[3], read)))
    fault:stop()
    world:run(5)
    assert.equal("ENOAUTH", select(2, ask(world, "later", addresses[3], read)).code)
  end)
end)
