-- The simulator's check that a call with a definite error has had no effect.

local service = require "lunode.service"
local tmp = require "lunode.test.tmp"

local SCRIPT = [[return require("lunode.service").define { name = "queue", write = {
  put = function(ctx) ctx.store:put("job", "work") end,
  take = function(ctx)
    local job = ctx.store:get "job" or ctx:wait("job", 60)
    ctx.store:delete "job"
    return job
  end,
} }]]

local function client(address, results)
  local rpc, task = require "lunode.rpc", require "lunode.task"
  local first, second = rpc.peer(address), rpc.peer(address)
  task.spawn(function() results.first = first:call("take", {}) end)
  task.spawn(function()
    task.sleep(1)
    task.spawn(function() second:call("put", {}) end)
    task.spawn(function() results.second = second:call("take", {}) or "cancelled" end)
    task.sleep(1)
    second:close()
  end)
end

sim_it("a waiter's success does not count for the call that it runs ahead of", { seeds = 2 }, function(world)
  local addresses, results = service.simulate(world, tmp.write(tmp.dir() .. "/queue.lua", SCRIPT), 1), {}
  world:run(1)
  world:node("client", client, { addresses[1], results })
  world:run(4)
  assert.same({ first = "work", second = "cancelled" }, results)
end)
