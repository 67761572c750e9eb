-- Clients that leave while a server still holds their requests.

local kit = require "spec.service.kit"
local msgpack = require "lunode.msgpack"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  write = {
    add = function(ctx) ctx.store:put("n", (ctx.store:get "n" or 0) + 1) end,
    take = function(ctx)
      if not ctx.store:get "n" then return ctx:wait("n", 60) end
      ctx.store:delete "n"
    end,
  },
  read = { get = function(ctx) return ctx.store:get "n" end }]]

local function send(world, host, port, bytes, closes)
  world:node("sender", function()
    require("lunode.tcp_client").connect(host, port, { on_connect = function(conn)
      conn:write(bytes)
      if closes then -- as close(2) does; conn:close would go on taking replies
        require("lunode.loop").timer(1e-6, function() conn:abort() end)
      end
    end })
  end)
  world:run(3)
end

local function reset(world, host)
  world:fault { kind = "reset", nodes = { "sender", host } }
  world:run(0.2)
end

describe("a service's Redis client", function()
  local function start(world)
    local cluster = kit.start(world, kit.script(FIELDS), {}) -- replication outlasts the round trip of a reset
    return cluster, cluster:settle()
  end

  sim_it("that sends and closes has its commands run, up to QUIT", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    local pipeline = ("add\r\nget\r\nHELLO 3\r\nMULTI\r\nadd\r\nEXEC\r\n"):rep(20) .. "QUIT\r\nadd\r\n"
    send(world, name, 6379, pipeline, true)
    assert.equal(40, cluster:call(name, "get"))
  end)

  sim_it("that is reset while it is not read takes no job", { seeds = 1 }, function(world)
    local cluster, name = start(world)
    send(world, name, 6379, "take\r\ntake\r\n" .. ("get %s\r\n"):format(("x"):rep(30000)):rep(50))
    reset(world, name)
    cluster:call(name, "add")
    world:run(1)
    assert.equal(1, cluster:call(name, "get"))
  end)
end)

sim_it("an RPC client that is reset while it is not read has its waits interrupted", { seeds = 1 }, function(world)
  local server
  world:node("server", function()
    local methods = { wait = function() require("lunode.task").event():wait() end }
    server = assert(require("lunode.rpc").serve("0.0.0.0:7000", methods, { concurrency = 1, queue = 2 }))
  end)
  local requests = {}
  for id = 1, 10 do
    requests[id] = msgpack.encode { 0, id, "wait", { 1 } }
  end
  send(world, "server", 7000, table.concat(requests))
  assert.equal(1, server:stats().active)
  reset(world, "server")
  assert.same({ 0, 0 }, { server:stats().active, server:stats().connections })
end)
