-- Calls that are delayed or run again: by a slow operation, a change of leader, a pause, a slot move or a start.

local kit = require "spec.service.kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  watch = { "" },
  write = {
    slow = function(ctx, steps) for _ = 1, steps do end return ctx.now end,
    stamp = function(ctx, row) ctx.store:put(row, ctx.now) return ctx.now end,
    set = function(ctx, row, value) ctx.store:put(row, value) return true end,
    plan = function(ctx) ctx:after(0, "slow", { 200000 }) ctx:after(0, "stamp", { "after" }) return ctx.now end,
    drain = drain,
  },
  read = {
    ponder = function(ctx, steps) for _ = 1, steps do end return ctx.now end,
    now = function(ctx) return ctx.now end,
    get = function(ctx, row) return ctx.store:get(row) end,
    sum = drain,
  },
]]
local BEFORE = [[
  local function drain(_, list)
    local total = 0
    while #list > 0 do
      total = total + table.remove(list)
      for _ = 1, 2000 do end
    end
    return total
  end
]]

local function start(world, options)
  local cluster = kit.start(world, kit.script(FIELDS, BEFORE), options)
  return cluster, cluster:settle()
end

describe("a call after a slow one", function()
  for slow, quick in pairs { slow = "stamp", ponder = "now" } do
    sim_it("gets a time at which it has been sent: " .. quick, { seeds = 1 }, function(world)
      local cluster, leader = start(world, { members = 1, step_seconds = 0.001 })
      local first = cluster:send(leader, slow, 200000)
      world:run(1)
      local second = cluster:run(function(client)
        return client:call(quick, { "row" }, { stale = true }) -- a read then needs no read index
      end)
      assert.is_true(second >= cluster:wait(first) + 0.9)
    end)
  end

  sim_it("gets a current time if both are scheduled calls", { seeds = 1 }, function(world)
    local cluster, leader = start(world, { members = 1, step_seconds = 0.001 })
    local planned = cluster:call(leader, "plan")
    world:run(5)
    assert.is_true(cluster:call(leader, "get", "after") >= planned + 1.5)
  end)
end)

describe("a suspended call whose member loses the leadership", function()
  for _, name in ipairs { "sum", "drain" } do
    sim_it("runs again with the arguments that were sent: " .. name, { seeds = 1 }, function(world)
      local cluster, leader, follower = start(world, { step_seconds = 0.001 })
      local ones = {}
      for i = 1, 100 do
        ones[i] = 1
      end
      cluster:call(leader, "set", "a", 1)
      local call = cluster:send(leader, name, ones)
      world:run(0.5)
      assert.is_true(cluster.members[leader].executor.is_suspended)
      cluster:inside(leader, function(member)
        member.driver:transfer(follower)
      end)
      assert.equal(100, cluster:wait(call))
      assert.equal(follower, (cluster:roles()))
    end)
  end

  sim_it("has them, too, in the group to which its key moves while it waits", { seeds = 1 }, function(world)
    local source = require("lunode.util.text_file").read "spec/service/mailbox.lua"
      :gsub("sharded = false", "sharded = true")
    local tmp = require "lunode.test.tmp"
    local cluster = kit.start(world, tmp.write(tmp.dir() .. "/mailbox.lua", source), { members = { g1 = 1, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    local calls = {}
    for i, name in ipairs { "pop_read", "pop_write" } do
      calls[i] = cluster:send("g1-1", name, "k", { 1, 2, 3 }, "ready")
    end
    world:run(1)
    cluster:move("k", "g2")
    cluster:wait_for_moves()
    cluster:call("g2-1", "put", "k", "ready", true)
    assert.same({ 3, 3 }, { cluster:wait(calls[1]), (cluster:wait(calls[2])) })
  end)
end)

describe("a write that its client has abandoned", function()
  -- Each connects, and returns a function that sends a write and gives up.
  local clients = {}

  function clients.redis(name)
    local redis = kit.redis(name)
    redis.send("set", "order", "new")
    redis.receive(1)
    return function()
      redis.send("set", "order", "paid")
      redis.send("get", "order")
      redis.send("set", "order", "paid")
      require("lunode.task").sleep(1)
      redis.conn:close()
    end
  end

  function clients.rpc(name)
    local peer = require("lunode.rpc").peer(name .. ":7000")
    assert(peer:call("set", { "order", "new" }))
    return function()
      peer:call("set", { "order", "paid" }, { timeout = 1 })
      peer:close()
    end
  end

  function clients.http(name)
    return function()
      require("lunode.http").request("POST", ("http://%s/set"):format(name), { body = '["order","paid"]', timeout = 1 })
    end
  end

  function clients.service(name)
    local client = require("lunode.service.client").connect { name .. ":7000" }
    assert(client:set("order", "new"))
    return function()
      client:call("set", { "order", "paid" }, { timeout = 1 })
    end
  end

  for _, protocol in ipairs { "redis", "rpc", "http", "service" } do
    for role = 1, 2 do
      sim_it(("at a paused %s overwrites no later one: %s"):format(role == 1 and "leader" or "follower", protocol),
        { seeds = 2, full = 20 }, function(world)
          local cluster, leader, follower, other = start(world)
          local paused, stage = role == 1 and leader or follower, {}
          local first = cluster:spawn(function()
            local abandon = clients[protocol](paused)
            stage.is_connected = true
            require("lunode.task").sleep(0.1)
            abandon()
          end)
          cluster:till("the connection", function()
            return stage.is_connected
          end)
          world:pause(paused)
          cluster:wait(first)
          assert.is_true(cluster:call(other, "set", "order", "shipped"))
          world:resume(paused)
          world:run(4)
          assert.equal("shipped", cluster:call(paused, "get", "order"))
          if protocol == "redis" then
            assert.matches("dropped %d calls of the client", world:get(paused):output())
          end
        end)
    end
  end

  sim_it("is executed if nothing has delayed it, or its client still waits", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world)
    cluster:run(function()
      local redis = kit.redis(follower)
      redis.send("set", "a", "sent")
      redis.conn:close()
    end)
    world:run(1)
    world:pause(leader)
    local call = cluster:send(leader, "get", "a")
    local write = cluster:send(leader, "set", "b", 1)
    world:run(2)
    world:resume(leader)
    assert.same({ "sent", true }, { cluster:wait(call), (cluster:wait(write)) })
  end)
end)

describe("a transaction that reaches a member while it starts", function()
  sim_it("takes effect as a whole, or not at all", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS, BEFORE))
    world:partition { { "n1" }, { "n2", "n3" } }
    world:run(1)
    local client = cluster:spawn(function()
      local redis = kit.redis "n1"
      for _, words in ipairs { { "MULTI" }, { "set", "a", "1" }, { "set", "b", "1" }, { "missing" }, { "EXEC" } } do
        redis.send(table.unpack(words))
      end
      return redis.receive(5)
    end)
    world:run(9)
    world:heal()
    local replies = cluster:wait(client)
    assert.equal("+OK", replies[1])
    assert.matches("^%-ENOLEADER", replies[2])
    assert.matches("^%-EXECABORT", replies[5])
    assert.is_nil(cluster:call("n1", "get", "b"))
  end)
end)

describe("a write that waits for the batch in flight", function()
  sim_it("shares its commit with the next write of that batch's client", { seeds = 1 }, function(world)
    local cluster, leader = start(world, { members = 1 })
    local defer, batches = world:get(leader):require("lunode.loop").defer, {}
    cluster:inside(leader, function(member)
      local function write(name, after_run, after_reply)
        member.writer:add {
          run = function(_, writer)
            writer:execute(member.machine.code.definition.write.set, { name, 1 })
            batches[name] = writer.number
            defer(function() return after_run and write(after_run) end)
          end,
          done = function()
            defer(function() return after_reply and write(after_reply) end)
          end,
        }
      end
      write("first", "waiting", "next")
    end)
    world:run(1)
    assert.same({ batches.first + 1, batches.first + 1 }, { batches.waiting, batches.next })
  end)
end)
