-- What a handler may use, how long it may take, and what ends with it.

local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  write = {
    libraries = function(ctx)
      local result = {
        os.date("!%Y-%m-%d", 86400), math.type(os.time()), math.random(7, 7),
        lpeg.match(lpeg.C(lpeg.R "az" ^ 1), "ab1"),
        cjson.decode(cjson.encode { "x" })[1], stringx.strip " y ", require("pl.tablex").size { a = 1, b = 2 },
      }
      ctx.store:put("used", { result, math.random(1 << 40), os.date() })
      return result
    end,
    keep = function(ctx) kept = { ctx = ctx, store = ctx.store, scan = ctx.store:scan() } end,
    use_kept = function()
      local errors = {}
      for i, use in ipairs {
        function() kept.store:put("late", 1) end, function() return kept.store:get "late" end,
        function() kept.store:delete "late" end, function() kept.scan() end, function() kept.ctx:id() end,
        function() kept.ctx:random(1, 2) end,
      } do
        errors[i] = select(2, pcall(use))
      end
      return errors
    end,
    spawn = function(ctx)
      task.spawn(function() task.sleep(0) ctx.store:put("late", 1) end)
      require("lunode.loop").defer(function() deferred = select(2, pcall(ctx.store.put, ctx.store, "late", 1)) end)
    end,
    sleep = function() return select(2, pcall(task.sleep, 1)) end,
    ids = function(ctx, count)
      local first = ctx:id()
      local last = first
      for _ = 2, count do
        local id = ctx:id()
        assert(id > last)
        last = id
      end
      return { first, last }
    end,
    second = function(_, _, value) return value end,
    put = function(ctx, key, value) ctx.store:put(key, value) end,
    spin = function(ctx, steps) for _ = 1, steps do end ctx.store:put("spun", steps) return steps end,
    sort = function(_, count)
      local list = {}
      for i = 1, count do list[i] = i * 7919 % count end
      table.sort(list, function(a, b) return a < b end)
      return list[1]
    end,
    trim = function(_, blanks) return #("x" .. (" "):rep(blanks) .. "x"):match "^%s*(.-)%s*$" end,
    hoard = function(_, bytes) return #("x"):rep(bytes) end,
  },
  read = {
    get = function(ctx, key) return ctx.store:get(key) end,
    deferred = function() return deferred end,
    ponder = function(_, steps) for _ = 1, steps do end return steps end,
  }]]

local function script()
  return kit.script(FIELDS, [[
    local cjson, lpeg, stringx, task = require "cjson", require "lpeg", require "pl.stringx", require "lunode.task"
    local kept, deferred]])
end

local LIBRARIES = { "1970-01-02", "integer", 7, "ab", "x", "y", 2 }

describe("a simulated handler", function()
  sim_it("may use the calendar, random numbers, Penlight, lpeg and cjson", { seeds = 1 }, function(world)
    local addresses, result = service.simulate(world, script()), nil
    world:node("client", function()
      require("lunode.task").spawn(function()
        local client <close> = require("lunode.service").connect(addresses)
        result = assert(client:libraries())
      end)
    end)
    world:run(2)
    assert.same(LIBRARIES, result)
  end)

  for _, case in ipairs { { "ponder", 200000, 200000 }, { "spin", 200000, 200000 }, { "sort", 2000, 0 },
    { "trim", 900, 902 } } do
    sim_it("causes no election by a slow " .. case[1], { seeds = 1 }, function(world)
      local cluster = kit.start(world, script(), { step_seconds = case[1] == "trim" and 0.01 or 0.001 })
      local leader, follower = cluster:settle()
      local term, started = cluster.members[leader].driver.core.term, world.now
      local slow = cluster:send(leader, case[1], case[2])
      world:run(0.1)
      local other = cluster:send(follower, "second", 1, 2)
      assert.equal(case[3], cluster:wait(slow))
      assert.is_true(world.now - started > 1.5, "it has to take several election timeouts")
      assert.equal(2, cluster:wait(other))
      for _, name in ipairs(cluster.names) do
        assert.equal(term, cluster.members[name].driver.core.term)
      end
    end)
  end

  sim_it("has the limits that service.simulate is given", { seeds = 1 }, function(world)
    local cluster = kit.start(world, script(), { members = 1, limits = { instructions = 50000, memory = 1 << 20 } })
    cluster:run(function(client)
      assert.same({ 10000, 1000 }, { client:spin(10000), (client:hoard(1000)) })
      assert.matches("50000 instructions", select(2, client:spin(60000)).message)
      assert.matches("50000 instructions", select(2, client:ponder(60000)).message)
      assert.equal("ELIMIT", select(2, client:hoard(2 << 20)).code)
    end)
  end)
end)

describe("a handler under lunode run", function()
  local function start(...)
    local address = "127.0.0.1:" .. ports.free()
    lunode.start { "run", script(), "--data", tmp.dir() .. "/data", "--listen", address, ... }
    return service.connect({ address }, { timeout = 60 })
  end

  it("may use libraries, and cannot use its ctx later or wait", function()
    local client <close> = start()
    assert.same(LIBRARIES, client:libraries())
    client:keep()
    local errors = client:use_kept()
    assert.equal(6, #errors)
    for _, err in ipairs(errors) do
      assert.matches("an operation that has returned", err)
    end
    client:spawn()
    assert.matches("an operation that has returned", client:deferred())
    assert.is_nil(client:get "late")
    local err = client:sleep()
    assert.matches("operations cannot wait", err)
    assert.not_matches("spawn", err)
  end)

  it("gets increasing ids however many it takes, and up to 500,000 arguments", function()
    local client <close> = start()
    local many, next_ones = assert(client:ids(70000)), assert(client:ids(1))
    assert.is_true(next_ones[1] > many[2])
    local args = {}
    for i = 1, 500000 do
      args[i] = 1
    end
    assert.equal(1, client:call("second", args))
    args[500001] = 1
    assert.matches("at most 500000 arguments", select(2, client:call("second", args)).message)
  end)

  it("is ended by the limits of the options, which the error names", function()
    local client <close> = start("--operation-instructions", "100000", "--operation-memory", "1mb")
    assert.equal(50000, client:spin(50000))
    for _, err in ipairs { select(2, client:spin(200000)), (select(2, client:trim(100000))) } do
      assert.same({ "ELIMIT", true }, { err.code, err.definite })
      assert.matches("100000 instructions (--operation-instructions)", err.message, 1, true)
    end
    assert.equal(50000, client:get "spun")
    local other <close> = start("--operation-seconds", "0.1", "--operation-instructions", "1000000000000",
      "--operation-memory", "1mb")
    assert.matches("--operation-seconds", select(2, other:spin(math.maxinteger)).message, 1, true)
    assert.matches("--operation-memory", select(2, other:hoard(2000000)).message, 1, true)
  end)
end)
