-- Read operations that only the service's own code can call.

local kit = require "spec.service.kit"
local misuse = require "spec.support.misuse"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  write = { put = function(ctx, key, value) ctx.store:put(key, value) end },
  private_read = {
    get = function(ctx, key) return ctx.store:get(key) or ctx:wait(key, 30) end,
    cheat = function(ctx, key) return select(2, pcall(ctx.store.put, ctx.store, key, 0)) end,
  },
  keys = { put = 1, get = 1, cheat = 1 }, arguments = { get = { "string" } },
  serve = function(node)
    assert(require("lunode.http").listen("0.0.0.0:81", { ["POST /:name"] = function(request)
      local result, err = (request.query.as and node:as() or node):call(request.params.name, request:json())
      return { result or err.code }
    end }))
  end,
]]

local ONCE = { seeds = 1, full = 20 }

sim_it("node:call runs a read that a script has added or wrapped after service.define", { seeds = 1 }, function(world)
  local cluster = kit.start(world, tmp.write(tmp.dir() .. "/script.lua", [[
    local S = require("lunode.service").define { name = "s", read = { wrapped = print }, serve = function(node)
      assert(require("lunode.http").listen("0.0.0.0:81", { ["POST /"] = function()
        return { node:call("wrapped", {}), (node:call("added", {})) }
      end }))
    end }
    function S.read.wrapped() return 1 end
    function S.read.added() return 2 end
    return S]]), { members = 1 })
  cluster:roles()
  assert.same({ 1, 2 }, (cluster:http("n1:81", "/", {})))
end)

describe("a private read", function()
  sim_it("runs for node:call and a protocol, and for no client", ONCE, function(world)
    local cluster = kit.start(world, kit.script(FIELDS .. [[settings = { port = 82 },
      protocol = { port = "port", decoder = "line",
        request = function(client, key) client:call("get", { key }) end }]]))
    local leader, follower = cluster:settle()
    local waiting = cluster:spawn(function() return kit.http(follower .. ":81", "/get", { "k" }) end)
    world:run(1)
    cluster:call(leader, "put", "k", "v")
    assert.same({ "v" }, (cluster:wait(waiting)))
    local applied = cluster:member(leader).driver.applied
    assert.same({ "v" }, (cluster:http(follower .. ":81", "/get", { "k" })))
    assert.equal(applied, cluster:member(leader).driver.applied)
    assert.same({ "EINVAL" }, (cluster:http(follower .. ":81", "/get", { {} })))
    assert.matches("cannot write", cluster:http(follower .. ":81", "/cheat", { "k" })[1])
    assert.equal("v", cluster:run(function()
      local stream <close> = require("lunode.task").connect(follower, 82, { decoder = "line" })
      stream:send "k"
      return stream:receive()
    end))

    assert.same({ "ENOMETHOD" }, (cluster:http(follower .. ":81", "/get?as", { "k" })))
    assert.equal("ENOMETHOD", select(2, cluster:call(follower, "get", "k")).code)
    assert.equal("ENOMETHOD", cluster:http(follower, "/get/k").code)
    assert.same({}, cluster:http(follower, "/").read)
    for _, reply in ipairs(cluster:redis(follower, { "MULTI" }, { "get", "k" }, { "EXEC" }, { "get", "k" })) do
      assert.matches("^[-+]", reply)
    end
    assert.is_nil((cluster:call(follower, "service.session_reads", "n1", 1, 1, "s", "get", "\x91\xa1k")))
  end)

  sim_it("reaches the shard that has its key", ONCE, function(world)
    local addresses, _, groups = service.simulate(world, kit.script(FIELDS .. "sharded = true"), { g1 = 1, g2 = 1 })
    groups:order("add-group", "g1")
    groups:order("move", "0-8191", "g2")
    world:eventually("the slots have moved", function() return groups:are_settled() end, 60)
    local seen = {}
    world:node("client", function()
      require("lunode.task").spawn(function()
        local client <close> = require("lunode.service").connect(addresses)
        for _, key in ipairs { "a", "b" } do
          client:call("put", { key, key })
          seen[#seen + 1] = kit.http("g1-1:81", "/get", { key })[1] .. kit.http("g2-1:81", "/get", { key })[1]
            .. select(2, client:call("get", { key })).code
        end
      end)
    end)
    world:eventually("both keys are read", function() return seen[2] end, 60)
    assert.same({ "aaENOMETHOD", "bbENOMETHOD" }, seen)
  end)

  it("cannot have the name of another operation", function()
    for _, kind in ipairs { "read", "write", "private" } do
      local definition = { name = "s", private_read = { get = print }, [kind] = { get = print } }
      misuse(("get is defined in both `private_read` and `%s`"):format(kind), function() service.define(definition) end)
    end
  end)
end)
