-- lunode.service on three members in simulated worlds: what clients are told is true, whatever fails.

local history = require "lunode.sim.history"
local service = require "lunode.service"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local SCRIPT = "spec/service/counter.lua"

-- Runs a task on a node of its own, with a client; returns a function that says whether it has ended.
local function client(world, name, addresses, fn)
  local state = { done = false }
  world:node(name, function()
    local services = require "lunode.service"
    local task = require "lunode.task"
    task.spawn(function()
      local c <close> = services.connect(addresses)
      fn(c, task)
      state.done = true
    end)
  end)
  return function()
    return state.done
  end
end

describe("a service on three members", function()
  sim_it("answers on each of them", { seeds = 2 }, function(world)
    local addresses = service.simulate(world, SCRIPT)
    local seen = {}
    for i, address in ipairs(addresses) do
      assert(world:run_until(client(world, "c" .. i, { address }, function(c)
        seen[#seen + 1] = c:add("k", 1)
        seen[#seen + 1] = c:read "k"
      end)))
    end
    assert.same({ 1, 1, 2, 2, 3, 3 }, seen)
  end)

  sim_it("loses no call and no time when its members end in good order, one after the other", { seeds = 1, full = 20 },
    function(world)
      local addresses = service.simulate(world, SCRIPT)
      local ends, slowest = false, 0
      local ended = client(world, "c", addresses, function(c, task)
        local loop, count = require "lunode.loop", 0
        while not ends do
          local at = loop.now()
          count = count + 1
          assert(c:add("k", 1) == count)
          slowest = math.max(slowest, count > 1 and loop.now() - at or 0)
          task.sleep(0.02)
        end
      end)
      world:run(5)
      for i = 1, 3 do
        local node = world:get("n" .. i % 3 + 1)
        node:signal "TERM"
        assert(world:run_until(function()
          return node.state == "ended"
        end, 10))
        assert.equal(0, node.exit_code)
        world:restart(node)
        world:run(2)
      end
      ends = true
      assert(world:run_until(ended))
      assert.is_true(slowest < 0.2, ("a call took %g s"):format(slowest))
    end)

  sim_it("runs a timer once in its time, whoever leads", { seeds = 1, full = 20 }, function(world)
    local addresses, times = service.simulate(world, SCRIPT), nil
    for i = 1, 6 do
      world:run(5)
      world:crash("n" .. i % 3 + 1)
      world:run(2)
      world:restart("n" .. i % 3 + 1)
    end
    assert(world:run_until(client(world, "c", addresses, function(c)
      times = c:list "tick/"
    end)))
    assert.is_true(#times > 20 and #times <= 44, #times .. " ticks in 42 s")
    for i = 2, #times do
      assert.is_true(times[i][2] - times[i - 1][2] > 0.9)
    end
  end)

  sim_it("loses only the member that starts on a failing disk", {
    seeds = 1, full = 5, allow = { "had exited with an error" },
  }, function(world)
    local addresses = service.simulate(world, SCRIPT)
    world:run(2)
    world:crash "n3"
    world:fault { kind = "disk_eio", nodes = { "n3" }, duration = 1000 }
    world:restart "n3"
    assert(world:run_until(client(world, "c", addresses, function(c)
      assert(c:add("k", 1))
    end), 60))
    assert.equal(1, world:get "n3".exit_code)
  end)

  sim_it("does each addition once, and is linearizable, while everything fails", { seeds = 1, full = 200 },
    function(world)
      local addresses = service.simulate(world, SCRIPT)
      local h, ended, last = history.new { world = world }, {}, nil
      for i = 1, 3 do
        local me = "c" .. i
        ended[i] = client(world, me, addresses, function(c, task)
          for k = 1, 40 do
            local name = k % 3 == 0 and "read" or "add"
            h:attempt(me, name, nil, name == "add" and { 1 } or {}, function()
              if name == "add" then
                return c:add("k", 1)
              end
              local value, err = c:read "k"
              return value or not err and 0 or nil, err
            end)
            task.sleep(0.2)
          end
        end)
      end
      world:swarm { duration = 20, quiet = 5, intensity = 4, nodes = { "n1", "n2", "n3" } }
      world:run(60)
      world:heal()
      for _, name in ipairs { "n1", "n2", "n3" } do
        if world:get(name).state ~= "up" then -- a disk that failed has ended it
          world:restart(name)
        end
      end
      assert(world:run_until(function()
        return ended[1]() and ended[2]() and ended[3]()
      end, 600))
      assert(world:run_until(client(world, "last", addresses, function(c)
        last = assert(c:add("k", 1))
      end), 60))
      local done, unknown = 0, 0
      for _, op in ipairs(h.operations) do
        done = done + (op.name == "add" and op.status == "ok" and 1 or 0)
        unknown = unknown + (op.name == "add" and op.status ~= "ok" and op.status ~= "fail" and 1 or 0)
      end
      assert.is_true(done >= 40, done .. " additions were acknowledged")
      assert.is_true(last > done and last <= done + unknown + 1)
      assert(h:check "counter")
    end)
end)
