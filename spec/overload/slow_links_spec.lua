-- Moving bytes are a sign of life, and their absence is noticed as soon as ever.

local queues = require "spec.overload.queues"
local service = require "lunode.service"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local SERVICE = [[return require("lunode.service").define { name = "app",
  write = {
    put = function(ctx, key, text) ctx.store:put(key, text) return #text end,
    count = function(ctx)
      ctx.store:put("count", (ctx.store:get "count" or 0) + 1)
      return ctx.store:get "count"
    end,
  },
  read = {
    export = function(_, size) return ("x"):rep(size) end,
    think = function(_, seconds) compute(seconds) return "done" end,
  } }]]

local world
before_each(function() world = sim.new { seed = 1, trace = 0 } end)

-- Runs `fn(require)` in a task on a client. Returns the seconds that it has taken, and its results.
local function run(fn)
  local result
  world:node("client", function()
    require("lunode.task").spawn(function()
      local began = require("lunode.loop").now()
      local value, err = fn(require)
      result = { require("lunode.loop").now() - began, value, err }
    end)
  end)
  for _ = 1, 60 do
    world:run(1)
    if result then return table.unpack(result, 1, 3) end
  end
  error "the client has not finished"
end

local function start(members)
  local addresses = queues.computing_service(world, SERVICE, members)
  world:run(4)
  table.sort(addresses, function(a, b) -- the leader first
    local function leads(address) return world:get(address:match "%w+"):output():find "role=leader" and 1 or 0 end
    return leads(a) > leads(b)
  end)
  return addresses
end

local function limit_links()
  for _, pair in ipairs { { "n1", "n2" }, { "n1", "n3" }, { "n2", "n3" } } do
    world.net:between(pair[1], pair[2], { bandwidth = 100000 })
  end
end

describe("a service's client stays with a member", function()
  local CALLS = {
    ["that sends it a long result"] = { "export", 900000 },
    ["that receives long arguments"] = { "put", "key", ("x"):rep(900000) },
    ["that runs a long operation"] = { "think", 9 },
  }
  for name, call in pairs(CALLS) do
    it(name, function()
      local addresses = start(1)
      local seconds, result, err = run(function(require)
        local client = require("lunode.service").connect(addresses, { timeout = 25 })
        assert(client:think(0))
        world.net:between("client", "n1", { bandwidth = 100000 })
        return client:call(call[1], { table.unpack(call, 2) })
      end)
      assert(result, err)
      assert(seconds < 10, seconds)
    end)
  end
end)

it("a service's client stays with a member that answers its other calls when one call times out", function()
  local addresses = start(3)
  world:get(addresses[2]:match "%w+"):pause()
  local seconds, result, err = run(function(require)
    local task, client = require "lunode.task", require("lunode.service").connect(addresses)
    assert(client:think(0))
    local short = task.spawn(client.think, client, 0.1)
    local long = task.spawn(function()
      task.sleep(0.05)
      return client:call("think", { 1 }, { timeout = 0.5 })
    end)
    assert(short:join() and not long:join())
    return client:put("key", "text")
  end)
  assert.equal(4, result, err)
  assert(seconds < 2, seconds)
end)

it("a service's client stays with a member when a burst fills its own send queue", function()
  local addresses = start(3)
  world:get(addresses[2]:match "%w+"):pause()
  local seconds, done = run(function(require)
    local task, tasks, done = require "lunode.task", {}, 0
    local client = require("lunode.service").connect(addresses)
    assert(client:think(0))
    for i = 1, 8 do
      tasks[i] = task.spawn(client.put, client, "key", ("x"):rep(300000))
    end
    for _, each in ipairs(tasks) do
      done = done + (each:join() and 1 or 0)
    end
    return done
  end)
  assert.equal(8, done)
  assert(seconds < 2, seconds)
end)

it("a service's client leaves a member whose link is overloaded", function()
  local addresses = start(3)
  local _, done = run(function(require)
    local task, tasks, done = require "lunode.task", {}, 0
    local client = require("lunode.service").connect(addresses)
    assert(client:think(0))
    world.net:between("client", addresses[1]:match "%w+", { bandwidth = 30000 })
    for i = 1, 200 do
      tasks[i] = task.spawn(client.put, client, "key", ("x"):rep(10000))
      task.sleep(0.1)
    end
    for _, each in ipairs(tasks) do
      done = done + (each:join() and 1 or 0)
    end
    return done
  end)
  assert(done >= 180, done)
end)

describe("a service's client keeps the order of concurrent writes", function()
  local function write_concurrently(size, slow_down, read_timeout)
    local addresses = start(3)
    return select(2, run(function(require)
      local task, tasks = require "lunode.task", {}
      local client = require("lunode.service").connect(addresses, { timeout = 60 })
      assert(client:think(0))
      world:at(world.now, slow_down, addresses[1]:match "%w+")
      local abandoned = task.spawn(client.put, client, "key", "")
      abandoned:cancel() -- a move must not wait for it
      local began = require("lunode.loop").now()
      for i = 1, 150 do
        tasks[i] = task.spawn(client.count, client, ("x"):rep(size))
        task.sleep(0.02)
        if read_timeout and i > 60 then -- by now the client is moving
          task.spawn(client.call, client, "export", { 1 }, { timeout = read_timeout })
        end
      end
      for i, each in ipairs(tasks) do
        assert.equal(i, (each:join()))
      end
      return require("lunode.loop").now() - began
    end))
  end

  it("when it leaves a narrow link", function()
    local seconds = write_concurrently(20000, function(name) -- the calls that wait are more than a send queue holds
      world.net:between("client", name, { bandwidth = 200000 })
    end)
    assert(seconds < 10, seconds) -- that link would take 15 s
  end)

  it("beside calls with a shorter timeout", function()
    write_concurrently(20000, function(name)
      world.net:between("client", name, { bandwidth = 200000 })
    end, 1)
  end)

  it("when all of its links are narrow", function()
    write_concurrently(10000, function() world:fault { kind = "bandwidth", nodes = "client", bandwidth = 250000 } end)
  end)
end)

it("a service's calls with a short timeout do not keep failing behind an upload on a narrow link", function()
  local addresses = start(3)
  local _, failed = run(function(require)
    local task, failures = require "lunode.task", 0
    local client = require("lunode.service").connect(addresses, { timeout = 60 })
    assert(client:think(0))
    world:at(world.now, function() world.net:between("client", addresses[1]:match "%w+", { bandwidth = 20000 }) end)
    task.sleep(0.1)
    local upload = task.spawn(client.put, client, "key", ("x"):rep(200000))
    for _ = 1, 50 do
      task.sleep(0.2)
      task.spawn(function()
        local _, err = client:call("export", { 1 }, { timeout = 2 })
        failures = failures + (err and 1 or 0)
      end)
    end
    assert.equal(200000, (upload:join()))
    task.sleep(2)
    return failures
  end)
  assert(failed <= 10, failed) -- those that begin within one timeout
end)

it("a service's read does not time out behind a slow commit while the client leaves a distant member", function()
  local addresses = start(3)
  world:fault { kind = "disk_latency", nodes = { "n1", "n2", "n3" }, seconds = 1, duration = 100 }
  local _, failure = run(function(require)
    local task, client = require "lunode.task", require("lunode.service").connect(addresses)
    world:at(world.now, function() world.net:between("client", addresses[1]:match "%w+", { latency = 0.06 }) end)
    assert(client:count())
    task.spawn(function()
      while client:count() do end
    end)
    for _ = 1, 40 do
      local _, err = client:call("export", { 1 }, { stale = true, timeout = 0.5 })
      if err then return err.message end
      task.sleep(0.05)
    end
  end)
  assert.is_nil(failure)
end)

it("a link that is too slow for a health check refuses no upload that has time", function()
  local addresses = start(1)
  local _, done = run(function(require)
    local task, tasks, done = require "lunode.task", {}, 0
    local peer = require("lunode.rpc").peer(addresses[1], { timeout = 5 })
    world.net:between("client", "n1", { bandwidth = 100000 })
    for i = 1, 40 do
      tasks[i] = task.spawn(function()
        for _ = 1, 3 do
          local size = peer:call("put", { "key", ("x"):rep(10000) })
          done = done + (size and 1 or 0)
        end
      end)
    end
    for _ = 1, 10 do
      peer:call("think", { 0 }, { timeout = 1 })
      task.sleep(0.5)
    end
    for _, each in ipairs(tasks) do
      each:join()
    end
    return done
  end)
  assert.equal(120, done)
end)

describe("a service's client leaves within five seconds a leader that is", function()
  local FAULTS = {
    paused = function(name) world:get(name):pause() end,
    ["waiting for its disk"] = function(name)
      world:fault { kind = "disk_latency", nodes = name, seconds = 8, duration = 30 }
    end,
    partitioned = function(name)
      for _, other in ipairs { "n1", "n2", "n3" } do
        if other ~= name then world.net:partition { { name }, { other } } end
      end
    end,
  }
  for name, fault in pairs(FAULTS) do
    it(name, function()
      local addresses = start(3)
      local seconds, result, err = run(function(require)
        local client = require("lunode.service").connect(addresses, { timeout = 60 })
        assert(client:put("key", ""))
        world:at(world.now, function() fault(addresses[1]:match "%w+") end)
        require("lunode.task").sleep(0.001)
        return client:put("key", "text")
      end)
      assert.equal(4, result, err)
      assert(seconds > 1 and seconds < 5.5, seconds)
    end)
  end
end)

it("a member tells its progress only to a client that has authenticated", function()
  service.simulate(world, tmp.write(tmp.dir() .. "/app.lua", SERVICE), 1, { requirepass = "secret" })
  world:run(2)
  local _, answers = run(function(require)
    local peer = require("lunode.rpc").peer "n1:7000"
    local before = peer:call("$/ping", { "progress" })
    assert(peer:call("service.auth", { "secret" }))
    return { before, (peer:call("$/ping", { "progress" })) }
  end)
  assert.same({ true, { working = true } }, answers)
end)

for at, role in ipairs { "leader", "follower" } do
  it("a burst that fills the members' links for many seconds causes no election or failure at a " .. role, function()
    local addresses = start(3)
    limit_links()
    local log = world:get("n1"):output()
    local seconds, done = run(function(require)
      local task, tasks, done = require "lunode.task", {}, 0
      local client = require("lunode.service").connect({ addresses[at], addresses[3] }, { timeout = 20 })
      for i = 1, 30 do
        tasks[i] = task.spawn(client.put, client, "key" .. i, ("x"):rep(i == 1 and 400000 or 30000))
      end
      for _, each in ipairs(tasks) do
        done = done + (each:join() and 1 or 0)
      end
      return done
    end)
    assert.equal(30, done, seconds)
    assert.equal(log, world:get("n1"):output())
  end)
end

it("a new leader commits a part of a backlog that is too large for its links", function()
  local addresses = start(3)
  limit_links()
  local _, done = run(function(require)
    local task, tasks, done = require "lunode.task", {}, 0
    local client = require("lunode.service").connect({ addresses[1] }, { timeout = 8 })
    for i = 1, 90 do
      tasks[i] = task.spawn(client.put, client, "key" .. i, ("x"):rep(20000))
    end
    for _, each in ipairs(tasks) do
      done = done + (each:join() and 1 or 0)
    end
    return done
  end)
  assert(done >= 30, done) -- the links carry 40
end)

it("while a write fills the links, the leader answers a read, and a follower sends its client elsewhere", function()
  local addresses = start(3)
  limit_links()
  local _, result, err = run(function(require)
    local task, peer = require "lunode.task", require("lunode.rpc").peer(addresses[1], { timeout = 30 })
    task.spawn(peer.call, peer, "put", { "key", ("x"):rep(500000) })
    task.sleep(0.5)
    local at_leader = task.spawn(peer.call, peer, "export", { 2 })
    local _, refusal = require("lunode.rpc").peer(addresses[2], { timeout = 30 }):call("export", { 2 })
    return at_leader:join(), refusal
  end)
  assert.equal("xx", result)
  assert.matches("behind the leader", err.message)
end)

it("a leader that has crashed is not sent its log again", function()
  local addresses = start(3)
  local name = addresses[1]:match "%w+"
  local seconds, result, err = run(function(require)
    local task, client = require "lunode.task", require("lunode.service").connect(addresses, { timeout = 30 })
    for i = 1, 20 do
      assert(client:put("key" .. i, ("x"):rep(100000)))
    end
    limit_links()
    world:at(world.now, function() world:fault { kind = "kill", nodes = name, duration = 4 } end)
    task.sleep(5)
    return require("lunode.service").connect({ addresses[1] }, { timeout = 30 }):export(2)
  end)
  assert.equal("xx", result, err)
  assert(seconds < 8, seconds) -- the log would take 20 s
end)

local RELAY = [[
  return require("lunode.node").define { name = "app", start = function(self)
    self.state.finished = {}
    self.peers:serve { work = function(ctx, name)
      self.state[name] = ctx.deadline - require("lunode.loop").now()
      require("lunode.task").sleep(1)
      self.state.finished[name] = true
    end }
    self:serve { relay = function(_, method, name)
      local options = { timeout = 10, inherit_deadline = name == "inherited" }
      if method == "call" then return self.peers:call("n2", "work", { name }, options) end
      self.peers[method](self.peers, "work", { name }, options)
    end }
  end }]]

describe("a call between members", function()
  for _, method in ipairs { "call", "all", "quorum" } do
    it("has its caller's deadline only with inherit_deadline: " .. method, function()
      local cluster = world:cluster(tmp.write(tmp.dir() .. "/app.lua", RELAY), 2)
      world:run(2)
      run(function(require)
        local peer = require("lunode.rpc").peer("n1:7000", { timeout = 0.5 })
        peer:call("relay", { method, "inherited" })
        peer:call("relay", { method, "own" })
      end)
      local state = cluster:get("n2").state
      assert.near(0.5, state.inherited, 0.05)
      assert.near(10, state.own, 0.05)
    end)

    it("ends with a handler whose client hangs up only with inherit_deadline: " .. method, function()
      local cluster = world:cluster(tmp.write(tmp.dir() .. "/app.lua", RELAY), 2)
      world:run(2)
      run(function(require)
        local task, peer = require "lunode.task", require("lunode.rpc").peer("n1:7000", { timeout = 5 })
        task.spawn(peer.call, peer, "relay", { method, "inherited" })
        task.spawn(peer.call, peer, "relay", { method, "own" })
        task.sleep(0.5)
        peer:close()
        task.sleep(2)
      end)
      assert.same({ own = true }, cluster:get("n2").state.finished)
    end)
  end
end)
