-- One stall, or one client that leaves, is no overload: the other calls succeed, in order.

local queues = require "spec.overload.queues"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local world
before_each(function() world = sim.new { seed = 1, trace = 0 } end)

-- Runs `fn(require)` in a task on a client, and returns its result.
local function run(fn)
  local result
  world:node("client", function()
    require("lunode.task").spawn(function() result = fn(require) end)
  end)
  for _ = 1, 60 do
    world:run(1)
    if result then return result end
  end
  error "the client has not finished"
end

-- Starts a call every `interval` seconds. Returns the codes of the failures, other than of a call's own timeout.
local function stream(require, count, interval, call)
  local task, tasks, failures = require "lunode.task", {}, {}
  for i = 1, count do
    tasks[i] = task.spawn(function()
      local _, err = call(i)
      if err and err.code ~= "ETIMEDOUT" then
        failures[err.code] = (failures[err.code] or 0) + 1
      end
    end)
    task.sleep(interval)
  end
  for _, each in ipairs(tasks) do each:join() end
  return failures
end

local SERVICE = [[return require("lunode.service").define { name = "app",
  read = { read = function(_, seconds) compute(seconds) return "done" end },
  write = { write = function(ctx, seconds) compute(seconds) ctx.store:put("last", ctx.now) return "done" end } }]]

it("a service refuses no write that has a tenth of its timeout left after one slow write", function()
  local addresses = queues.computing_service(world, SERVICE, 1)
  world:run(2)
  assert.same({}, run(function(require)
    local peer, now = require("lunode.rpc").peer(addresses[1], { timeout = 5 }), require("lunode.loop").now
    return stream(require, 70, 0.1, function(i)
      local began = now()
      local result, err = peer:call("write", { i == 5 and 6 or 0 })
      return result, now() < began + 4.5 and err
    end)
  end))
end)

it("a service's client leaves a member that is held up by another client's reads", function()
  local addresses = queues.computing_service(world, SERVICE, 3)
  world:run(4)
  table.sort(addresses, function(a, b) -- the leader last
    local function leads(address) return world:get(address:match "%w+"):output():find "role=leader" and 1 or 0 end
    return leads(a) < leads(b)
  end)
  assert.equal("done", run(function(require)
    local task, client = require "lunode.task", require("lunode.service").connect(addresses)
    local other = require("lunode.rpc").peer(addresses[1], { timeout = 60 })
    assert(client:read(0))
    for _ = 1, 2 do task.spawn(other.call, other, "read", { 7 }) end
    task.sleep(0.5)
    local result, err = client:read(0)
    return result or err.code
  end))
end)

describe("a link that stalls for less than a timeout refuses no", function()
  local NODE = [[return require("lunode.node").define { name = "app", start = function(self)
    local raft = self:replicate { forward = true, state = {}, apply = function() return 1 end }
    local text = ("x"):rep(4000)
    self.peers:serve { take = function() return "done" end }
    self:serve {
      proposal = function() return raft:propose { "x" } end,
      call = function() return self.peers:call("n2", "take", { text }, { timeout = 2 }) end,
    }
  end }]]

  for _, name in ipairs { "proposal", "call" } do
    it(name, function()
      world:cluster(tmp.write(tmp.dir() .. "/app.lua", NODE), 3)
      world:run(6)
      for _, other in ipairs { "n2", "n3" } do
        world.net:between("n1", other, { latency = 0.04 })
        world:at(world.now + 1.1, function() world:get(other):pause() end)
        world:at(world.now + 2.3, function() world:get(other):resume() end)
      end
      assert.same({}, run(function(require)
        local peers = {}
        return stream(require, 400, 0.006, function(i)
          peers[i % 10] = peers[i % 10] or require("lunode.rpc").peer("n1:7000", { timeout = 2 })
          return peers[i % 10]:call(name)
        end)
      end))
    end)
  end
end)

it("a pool of workers keeps its order after one client has left with several calls", function()
  world:node("n1", function()
    local pool = require("lunode.workers").start("job", { count = 1 })
    require("lunode.rpc").serve("0.0.0.0:80", { work = function() return pool:call "work" end })
  end, {}, { workers = { job = { work = function()
    require("lunode.task").sleep(0.1)
    return "done"
  end } } })
  assert.equal("ok", run(function(require)
    local task, rpc, loop = require "lunode.task", require "lunode.rpc", require "lunode.loop"
    local leaving, peer, tasks, failure = rpc.peer "n1:80", rpc.peer("n1:80", { timeout = 2 }), {}, nil
    assert(leaving:call "work" and peer:call "work")
    for _ = 1, 8 do task.spawn(leaving.call, leaving, "work") end
    task.sleep(0.01)
    local ends = loop.now() + 5
    for i = 1, 6 do
      tasks[i] = task.spawn(function()
        while loop.now() < ends do
          failure = select(2, peer:call "work") or failure
        end
      end)
    end
    task.sleep(0.25)
    leaving:close()
    for _, each in ipairs(tasks) do each:join() end
    return failure and failure.code or "ok"
  end))
end)
