-- Corners of a service's protocols, and of its code's life.

local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  keys = { put = 1, get = 1 },
  write = { put = function(ctx, key, value) ctx.store:put(key, value) return true end },
  read = { get = function(ctx, key) return ctx.store:get(key) end }]]

describe("a simulated service", function()
  sim_it("takes an escaped slash as part of an argument, and changes nothing by GET", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS), { members = 1 })
    local name = cluster:settle()
    assert.is_true(cluster:http(name, "/put", { "/index.html", "page" }))
    assert.equal("page", cluster:http(name, "/get/%2Findex.html"))
    for _, path in ipairs { "/put/a/b", "/service.acl/SETUSER/eve/on", "/service.transaction/put" } do
      assert.equal(405, select(2, cluster:http(name, path)))
    end
    assert.same({ "default" }, (cluster:http(name, "/service.acl/USERS")))
  end)

  sim_it("lists its operations in $/methods", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS), { members = 1 })
    local methods = " " .. table.concat(cluster:call(cluster:settle(), "$/methods"), " ") .. " "
    assert.matches(" get .*put ", methods)
  end)

  sim_it("passes on the first calls to another group, if they come together", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script("sharded = true," .. FIELDS), { members = { g1 = 1, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    cluster:roles { "g2-1" }
    local calls = {}
    for i = 1, 5 do
      calls[i] = cluster:send("g2-1", "put", "k" .. i, i)
    end
    for _, call in ipairs(calls) do
      assert.is_true(assert(cluster:wait(call)))
    end
  end)

  sim_it("does not say that the old code stays while a migration runs", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(FIELDS), { members = 1, step_seconds = 0.001 })
    local name, outcome = cluster:settle(), nil
    cluster.files[name] = kit.source("version = 2, migrate = function() for _ = 1, 200000 do end end," .. FIELDS)
    cluster:inside(name, function(member)
      outcome = select(2, member.upgrades:reload(1))
    end)
    cluster:till("the new code", function()
      return cluster.members[name].machine.version == 2
    end)
    assert.same({ "EINPROGRESS", false }, { outcome.code, outcome.definite })
  end)
end)

describe("a module that an operation requires in its body", function()
  it("may be edited without changing what was acknowledged", function()
    local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
    tmp.write(dir .. "/shop.lua", kit.source [[
      write = { buy = function(ctx, item) ctx.store:put(item, require "price") return true end },
      read = { get = function(ctx, item) return ctx.store:get(item) end }]])
    local shop <close> = service.connect({ address }, { timeout = 60 })
    for price, item in ipairs { "first", "second" } do
      tmp.write(dir .. "/price.lua", "return " .. price)
      local node = lunode.start { "run", "shop.lua", "--data", "data", "--listen", address, cwd = dir }
      assert(shop:buy(item))
      assert.same({ 1, price }, { shop:get "first", (shop:get(item)) })
      node:kill "KILL"
      node:wait(10)
    end
  end)
end)
