-- What the author and the callers of a service see after common mistakes.
local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local sim_it = tier.directed(sim_it)

local ACCOUNTS = [[sharded = true, tags = TAGS, keys = { add = 1, get = 1, pay = 1, typo = 1, give = 1 },
  watch = { "" },
  write = {
    add = function(ctx, _, n) ctx.store:put("sum", (ctx.store:get "sum" or 0) + n) end,
    pay = function() return nil, { code = "EFUNDS", message = "too little", missing = 7, at = { "a" } } end,
    typo = function(ctx) ctx.stoer:put("a", 1) end,
    give = function(ctx, _, to) return select(2, pcall(ctx.send, ctx, "add", { to, 1 }, { failed = "refund" })) end,
    refund = function() end,
  },
  read = { get = function(ctx) return ctx.store:get "sum" or 0 end }]]

local function accounts(tags)
  return kit.script((ACCOUNTS:gsub("TAGS", tostring(tags))))
end

local function source(tags, version)
  return kit.source((ACCOUNTS:gsub("TAGS", ("%s, version = %d"):format(tags, version or 1))))
end

describe("a sharded service", function()
  for tags, expected in pairs { [true] = { 101, 101, 101 }, [false] = { 100, 1, 1 }, ["nil"] = { 100, 1, 1 } } do
    sim_it(("with tags = %s shares rows accordingly, also after a move"):format(tags), { seeds = 1 }, function(world)
      local cluster = kit.start(world, accounts(tags), { members = { g1 = 1, g2 = 1 } })
      cluster.groups:order("add-group", "g1")
      cluster:wait_for_moves()
      cluster:run(function(client)
        client:add("ann", 100)
        client:add("fans of {ann}", 1)
      end)
      cluster:move("ann", "g2")
      cluster:wait_for_moves()
      assert.same(expected, cluster:run(function(client)
        local watch = assert(client:watch("", { key = "fans of {ann}" }))
        return { client:get "ann", client:get "fans of {ann}", watch:next().changes[1].value }
      end))
    end)
  end

  for before, after in pairs { [true] = false, [false] = true, ["nil"] = true } do
    sim_it(("goes from tags = %s to %s only with a new version"):format(before, after), { seeds = 1 }, function(world)
      local cluster = kit.start(world, accounts(before), { members = 1 })
      local name = cluster:settle()
      local function sum()
        return cluster:run(function(client) return client:get "a{b}c" end)
      end
      cluster:run(function(client) client:add("a{b}c", 7) end)
      cluster.files[name] = source(after)
      assert.matches("has braces.*raise `version`", cluster:dry_run(name).refusal)
      assert.matches("has braces.*raise `version`", cluster:deploy(name).message)
      assert.equal(7, sum())

      cluster.files[name] = source(after, 2)
      assert.matches("has braces", cluster:dry_run(name).warnings[1])
      assert.matches("has braces", cluster:deploy(name).warning)
      assert.equal(0, sum())
      cluster.files[name] = source(not after, 2)
      assert.equal(1, cluster:deploy(name).exit)
      cluster.files[name] = source(not after, 3)
      assert.equal(0, cluster:deploy(name).exit)
      assert.equal(7, sum())
    end)
  end

  sim_it("moves no slot to a group with other `tags`", { seeds = 1 }, function(world)
    local cluster = kit.start(world, accounts(true), { members = { g1 = 1, g2 = 1 } })
    cluster.files["g2-1"] = source(false)
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    cluster:run(function(client) client:add("a{b}c", 7) end)
    cluster:move("b", "g2")
    world:run(10)
    assert.equal(7, cluster:run(function(client) return client:get "a{b}c" end))
    assert.is_false(cluster.groups:are_settled())

    cluster.files["g1-1"], cluster.files["g2-1"] = source(true, 2), source(true, 2)
    assert.same({ 0, 0 }, { cluster:deploy("g1-1").exit, cluster:deploy("g2-1").exit })
    cluster:wait_for_moves()
    assert.equal(7, cluster:run(function(client) return client:get "a{b}c" end))
  end)

  sim_it("returns an error's fields, and 500 for a crash, through any member", { seeds = 1 }, function(world)
    local cluster = kit.start(world, accounts(false), { members = { g1 = 2, g2 = 1 } })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    local refusal = { code = "EFUNDS", message = "too little", definite = true, missing = 7, at = { "a" } }
    assert.equal(7, cluster:run(function(client) return select(2, client:pay "ann").data.missing end))
    for _, name in ipairs { "g1-1", "g1-2", "g2-1" } do -- all but the first are answered from its record
      assert.same({ refusal, 422 }, { cluster:http(name, "/pay", { "ann" }, { ["Idempotency-Key"] = "k" }) })
    end
    for _, name in ipairs { "g1-1", "g1-2" } do
      world:get(name):require("lunode.loop").on_error(function() end)
    end
    for _, name in ipairs { "g1-1", "g1-2", "g2-1" } do
      assert.equal(500, (select(2, cluster:http(name, "/typo", { "ann" }))))
    end
  end)

  sim_it("refuses a send whose `failed` would have no rows to refund to", { seeds = 1 }, function(world)
    local cluster = kit.start(world, accounts(false), { members = 1 })
    assert.matches("refund needs an entry in `keys`", cluster:run(function(client) return client:give("ann", "bo") end))
  end)

  it("has its rows at the prompt", function()
    local dir, address = tmp.dir() .. "/data", "127.0.0.1:" .. ports.free()
    local node = lunode.start { "run", accounts(false), "--data", dir, "--listen", address }
    wait.till(function() return node:stderr():find "is now running" end)
    local function attach(code)
      local _, output, errors = lunode.run { "attach", dir, "-e", code }
      return output .. errors
    end
    attach 's:add("a {b}", 7)'
    assert.matches("store:at(KEY):get", attach 'store:get "sum"', 1, true)
    assert.matches("a {b}%s+7", attach 'for key in store:keys() do print(key, store:at(key):get "sum") end')
  end)
end)

describe("an operation's error", function()
  local loop = require "lunode.loop"
  local member, client

  before_each(function()
    loop.on_error(function() end)
    member = assert(service.start(kit.script([[settings = { key = service.secret }, write = {
      date = function() local day = os.date("!%F", 0.5) return day end,
      module = function() return require "lib.missing" end,
      put = function(ctx) ctx.store:put("a", { items = { 1, { ["on done"] = print } } }) end,
      result = function() return { user = { greet = print } } end,
      pay = function(ctx) ctx.store:put("noted", "paid") return false, "not enough", "EFUNDS" end,
      replace = function(ctx) ctx.store:put("noted", "replaced") ctx.store = {} end,
      leak = function() error("bad key " .. service.settings.key) end,
      field = function() error { message = "no", key = service.settings.key } end,
      code = function() return nil, "EKEY", "bad key " .. service.settings.key end,
      start = function(ctx, name, done) ctx:effect(name, {}, { attempts = 1, done = done, failed = "note" }) end,
      note = function(ctx, err) ctx.store:put("noted", err and (err.code or err.message) or "done") end,
      noted = function(ctx) return ctx.store:get "noted" end,
    }, effects = {
      leak = function() return nil, { code = service.settings.key, message = "no" } end,
      decline = function() return false, "declined" end,
      result = function() return print end,
    }]]), { dir = tmp.dir() .. "/data", listen = "127.0.0.1:0", settings = { key = "hush-hush" } }))
    client = service.connect { member:address() }
  end)

  after_each(function()
    client:close()
    member:close()
    loop.on_error(nil)
  end)

  local function error_of(name)
    return (select(2, client:call(name)))
  end

  it("names the script's line, and the part of a value that cannot be encoded", function()
    assert.matches("^script.lua:4: bad argument", error_of("date").message)
    assert.matches("^script.lua:5: module 'lib.missing' not found", error_of("module").message)
    assert.equal('script.lua:6: cannot encode a function (at items[2]["on done"])', error_of("put").message)
    assert.matches("cannot encode a function (at user.greet)", error_of("result").message, 1, true)
  end)

  it("has no secret in it", function()
    assert.equal("script.lua:10: bad key (redacted)", error_of("leak").message)
    assert.is_nil(error_of("field").data.key)
    assert.equal("bad key (redacted)", error_of("code").code)
    client:start "leak"
    wait.till(function() return client:noted() end)
    assert.equal("(redacted)", client:noted())
  end)

  it("is also `false, message`, which rolls back", function()
    local err = error_of "pay"
    assert.same({ "EFUNDS", "not enough" }, { err.code, err.message })
    assert.is_nil(client:noted())
  end)

  it("is a `ctx.store` that was replaced, which rolls back", function()
    assert.matches("script.lua:%d+: ctx.store: it was replaced", error_of("replace").message)
    assert.is_nil(client:noted())
  end)

  it("is `false, message` in an effect too", function()
    client:start "decline"
    wait.till(function() return client:noted() end)
    assert.equal("declined", client:noted())
  end)

  it("names no file of lunode if an effect's result cannot be stored", function()
    client:start("result", "note")
    wait.till(function() return client:call("service.failures", { "LIST" })[1] end)
    assert.equal("it has run, but its result cannot be stored: cannot encode a function",
      client:call("service.failures", { "LIST" })[1].error)
  end)
end)
