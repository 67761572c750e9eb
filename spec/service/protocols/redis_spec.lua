-- Clients of a service that speak the Redis protocol: pipelines and transactions.

local kit = require "spec.service.kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  write = {
    add = function(ctx, key)
      ctx.store:put(key, (ctx.store:get(key) or 0) + 1)
      return ctx.store:get(key)
    end,
    refuse = function() return nil, "not today", "ECLOSED" end,
    nested = function(ctx)
      ctx.store:put("nested", 1)
      local result = {}
      for _ = 1, 40 do result = { result } end
      return { result, [true] = 1, [{}] = 2 }
    end,
    holes = function() return { 1, require("lunode.msgpack").null, 3 } end,
  },
  read = {
    get = function(ctx, key) return ctx.store:get(key) end,
    smuggle = function(ctx) return (pcall(ctx.store.put, ctx.store, "a", 100)) end,
    spin = function() while true do end end,
  }]]

local function start(world, options)
  local cluster = kit.start(world, kit.script(FIELDS), options or { members = 1 })
  return cluster, cluster:settle()
end

local function count_to(n)
  local list = {}
  for i = 1, n do
    list[i] = i
  end
  return list
end

describe("a connection of the Redis protocol", function()
  sim_it("may be reset before the member accepts it", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    world:pause(name)
    local client = cluster:spawn(function()
      kit.redis(name).send("add", "a")
    end)
    cluster:wait(client)
    world:run(0.1)
    world:fault { kind = "reset", nodes = { client.node, name } }
    world:run(0.1)
    world:resume(name)
    assert.same({ 1 }, cluster:redis(name, { "add", "b" }))
  end)
end)

describe("a pipeline of the Redis protocol", function()
  sim_it("keeps the order of reads, writes and other commands", { seeds = 1 }, function(world)
    local cluster, _, follower = start(world, {})
    assert.same({ 1, 2, 2, "+PONG", 3, "-ECLOSED not today", 4, 4, { 1, require("lunode.resp").null, 3 } },
      cluster:redis(follower, { "add", "a" }, { "ADD", "a" }, { "get", "a" }, { "PING" }, { "s.add", "a" },
        { "refuse" }, { "add", "a" }, { "get", "a" }, { "holes" }))
    assert.same({ 5, "end" }, cluster:redis(follower, { "add", "a" }, { "ECHO", "end" })) -- as redis-cli --pipe
  end)

  for _, role in ipairs { "leader", "follower" } do
    sim_it("keeps its order at a " .. role .. " while the leader changes", { seeds = 2, full = 40 }, function(world)
      local cluster, leader, second, third = start(world, {})
      local is_over, sent = false, 0
      local client = cluster:spawn(function()
        local redis = kit.redis(role == "leader" and leader or second)
        while not is_over do
          redis.send("add", "a")
          sent = sent + 1
          require("lunode.task").sleep(0.03)
        end
        return redis.receive(sent)
      end)
      world:run(0.2)
      local partition = cluster:isolate(leader)
      cluster:roles { second, third }
      cluster:till("the old leader to step down", function()
        return cluster.members[leader].driver.core.role ~= "leader"
      end)
      world:run(0.1)
      partition:stop()
      local successor = cluster:settle()
      world:run(0.2)
      cluster:inside(successor, function(member)
        member.driver:transfer(leader, function() end)
      end)
      world:run(0.5)
      is_over = true
      local replies = cluster:wait(client)
      assert.same(count_to(sent), replies)
    end)
  end

  sim_it("is answered in full after the client has closed its half", { seeds = 1 }, function(world)
    local cluster, leader = start(world)
    local replies, is_closed = cluster:run(function()
      local redis = kit.redis(leader)
      for _ = 1, 300 do
        redis.send("add", "a")
      end
      redis.send("get", "a")
      redis.conn:shutdown()
      return redis.receive(math.huge), redis.is_closed
    end)
    assert.same({ 300, count_to(300), true }, { table.remove(replies), replies, is_closed })
  end)
end)

describe("MULTI and EXEC", function()
  local function transact(cluster, name, ...)
    local commands = { { "MULTI" }, ... }
    commands[#commands + 1] = { "EXEC" }
    return table.remove(cluster:redis(name, table.unpack(commands)))
  end

  sim_it("do all operations or none", { seeds = 1 }, function(world)
    local cluster, _, name = start(world, {})
    assert.same({ 1, 1, 2 }, transact(cluster, name, { "add", "a" }, { "get", "a" }, { "add", "a" }))
    assert.matches("^-EXECABORT .*ECLOSED not today", transact(cluster, name, { "add", "a" }, { "refuse" }))
    assert.matches("^-EXECABORT", transact(cluster, name, { "add", "a" }, { "nothing" }))
    assert.same({ 0, 2 }, transact(cluster, name, { "smuggle" }, { "get", "a" }))
    assert.same({}, transact(cluster, name))
    assert.same({ "+OK", "+QUEUED", "+OK", 2, "-ERR EXEC without MULTI" },
      cluster:redis(name, { "MULTI" }, { "add", "a" }, { "DISCARD" }, { "get", "a" }, { "EXEC" }))
  end)

  sim_it("leave the next call writable after a read has exceeded its limit", { seeds = 1 }, function(world)
    local cluster, name = start(world, { members = 1, limits = { instructions = 20000 } })
    local errors = cluster:run(function()
      local task, errors = require "lunode.task", {}
      local peer <close> = require("lunode.rpc").peer(name .. ":7000")
      peer:call("get", { "a" })
      local first = task.spawn(peer.call, peer, "service.transaction", { { "spin" } })
      local second = task.spawn(peer.call, peer, "add", { "a" })
      errors[1], errors[2] = select(2, first:join()).code, select(2, second:join())
      return errors
    end)
    assert.same({ "ELIMIT" }, errors)
  end)
end)

describe("an error of an operation", function()
  local function start_with(world, fields)
    -- The errors are caught and returned, because an uncaught one fails the simulation.
    local script = kit.script(fields, [[
      local function caught(operations)
        for name, fn in pairs(operations) do
          operations[name] = function(...) return nil, select(2, pcall(fn, ...)) end
        end
        return operations
      end]])
    local cluster = kit.start(world, script, { members = 1 })
    return cluster, (cluster:settle())
  end

  sim_it("says so if a Redis argument, which is a string, is used as a number", { seeds = 1 }, function(world)
    local cluster, name = start_with(world, [[
      effects = { mail = function() end },
      write = caught {
        expire = function(ctx, n) ctx.store:put("a", 1, n) end,
        scan = function(ctx, n) ctx.store:scan_prefix("", { limit = n }) end,
        random = function(ctx, n) return ctx:random(1, n) end,
        wait = function(ctx, n) return ctx:wait("a", n) end,
        after = function(ctx, n) ctx:after(n, "expire", {}) end,
        attempts = function(ctx, n) ctx:effect("mail", {}, { attempts = n }) end,
        timeout = function(ctx, n) ctx:effect("mail", {}, { timeout = n }) end,
      }]])
    for _, operation in ipairs { "expire", "scan", "random", "wait", "after", "attempts", "timeout" } do
      assert.matches('the string "10" %(.*tonumber%)$', cluster:redis(name, { operation, "10" })[1])
    end
  end)

  sim_it("keeps the code and message of a table that is returned after nil", { seeds = 1 }, function(world)
    local cluster, name = start_with(world, [[
      write = {
        coded = function() return nil, { code = "ENOJOB", message = "no such job" } end,
        plain = function() return nil, { message = "no such job" } end,
        both = function() return nil, { code = "EINNER", message = "no such job" }, "EOUTER" end,
        printable = function() return nil, setmetatable({}, { __tostring = function() return "custom" end }) end,
      }]])
    assert.same({ "-ENOJOB no such job", "-EHANDLER no such job", "-EOUTER no such job", "-EHANDLER custom" },
      cluster:redis(name, { "coded" }, { "plain" }, { "both" }, { "printable" }))
  end)

  sim_it("says so if the service defines no effects", { seeds = 1 }, function(world)
    local cluster, name = start_with(world, [[write = caught { send = function(ctx) ctx:effect("mail", {}) end }]])
    assert.matches("no function mail in `effects`; none is defined$", cluster:redis(name, { "send" })[1])
  end)
end)
