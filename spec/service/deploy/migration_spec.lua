-- `migrate_row`: each row is converted exactly once, whatever clients and faults do meanwhile.

local kit = require "spec.service.kit"
local service = require "lunode.service"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

-- Version 1 stores euros, and later ones cents: a row that is converted twice, or never, has the wrong amount.
local SCRIPT = [[
local service = require "lunode.service"
require("lunode.service.deploy.migrator").limits = { idle = 7, busy = 3 }
local VERSION, BROKEN = %d, %q
local UNIT = VERSION == 1 and 1 or 100
return service.define {
  name = "bank", version = VERSION, sharded = %s, keys = { add = 1, get = 1, sum = 1, fill = 1, list = 1 },
  watch = { "0" },
  migrate_row = BROKEN ~= "none" and function(key, value, from)
    assert(key ~= BROKEN, "a mistake")
    return from == 1 and value * 100 or nil
  end or nil,
  write = {
    fill = function(ctx, _, count)
      for i = 1, count do ctx.store:put(("%%03d"):format(i), UNIT, i %% 5 == 0 and 1e6 or nil) end
    end,
    add = function(ctx, _, key)
      ctx.store:put(key, (ctx.store:get(key) or 0) + UNIT)
      return ctx.store:get(key) / UNIT
    end,
  },
  read = {
    get = function(ctx, _, key) return ctx.store:get(key) / UNIT end,
    sum = function(ctx)
      local sum, expiring = 0, 0
      for _, value, seconds in ctx.store:scan() do sum, expiring = sum + value, expiring + (seconds and 1 or 0) end
      return { sum / UNIT, expiring, VERSION }
    end,
    list = function(ctx, _, options)
      local keys = {}
      for key in ctx.store:scan_prefix("0", options) do keys[#keys + 1] = key end
      return table.concat(keys, " ")
    end,
  },
}]]

local function start(world, members, is_spread)
  local addresses, files, groups = service.simulate(world, "spec/service/counter.lua", members)
  local bank, count = { groups = groups }, 0
  function bank.install(version, broken, is_first)
    for name in pairs(files) do
      files[name] = SCRIPT:format(version, broken or "", is_spread or false)
    end
    for _, address in ipairs(is_first and {} or addresses) do
      world:get(address:match "[^:]*"):signal "HUP"
    end
  end
  function bank.run(fn)
    local results
    count = count + 1
    world:node("client" .. count, function()
      local services, task = require "lunode.service", require "lunode.task"
      task.spawn(function()
        local client <close> = services.connect(addresses, { timeout = 120 })
        results = table.pack(fn(client, task.sleep))
      end)
    end)
    assert(world:run_until(function() return results end, 600))
    return table.unpack(results, 1, results.n)
  end
  function bank.logged(text)
    for _, record in ipairs(world:records()) do
      if tostring(record.text):find(text, 1, true) then
        return true
      end
    end
  end
  bank.install(1, nil, true)
  return bank
end

describe("an online migration", function()
  sim_it("converts each row once, while clients write and members fail", { seeds = 1, full = 100 }, function(world)
    local bank = start(world, 3)
    bank.run(function(client) client:fill("a", 900) end)
    bank.install(2)
    world:swarm {
      duration = 4, intensity = 6, kinds = { "split", "reset", "kill", "crash" }, nodes = { "n1", "n2", "n3" },
    }
    local function key(i)
      return ("%03d"):format(i * 379 % 990 + 1) -- some are new
    end
    bank.run(function(client, sleep)
      for i = 1, 120 do
        local sum = assert(client:add("a", key(i % 90))) and assert(client:sum "a")[1]
        assert(sum == 900 + i, ("the sum is %s after %d calls"):format(sum, i))
        sleep(0.02)
      end
    end)
    world:run(15)
    bank.install(3, "none") -- refused unless the migration has finished
    world:run(3)
    local sum = bank.run(function(client) return client:sum "a" end)
    assert.same({ 1020, 3 }, { sum[1], sum[3] })
  end)

  sim_it("stops at a row that fails, and continues with corrected code", { seeds = 1 }, function(world)
    world.errors = "record"
    local bank = start(world, 1)
    bank.run(function(client) client:fill("a", 50) end)
    bank.install(2, "020")
    world:run(3)
    assert(bank.logged 'replace or delete the row: row "020": counter.lua:9: a mistake')
    assert.same({ 1, 1, "EHANDLER", "EHANDLER" }, bank.run(function(client)
      return { client:get("a", "019"), client:get("a", "021"), select(2, client:get("a", "020")).code,
        select(2, client:sum "a").code }
    end))
    assert.same({ { { key = "021", value = 100 } }, { { key = "019", value = 100 } }, "EHANDLER" },
      bank.run(function(client)
        return { client:watch("021"):next().changes, client:watch("019"):next().changes,
          select(2, client:watch "02").code }
      end))
    bank.install(3)
    world:run(1)
    assert(bank.logged 'cannot replace a stuck deploy: the migration fails at row "020"')
    bank.install(2)
    world:run(2)
    assert(bank.logged "the migration to version 2 has finished: 50 rows")
    assert.same({ 50, 10, 2 }, bank.run(function(client) return client:sum "a" end))
  end)

  sim_it("takes one step at a time, however long a step takes to commit", { seeds = 1 }, function(world)
    local fields = [[write = { fill = function(ctx) for i = 1, 500 do ctx.store:put("k" .. i, i) end end }]]
    local cluster = kit.start(world, kit.script(fields), { members = 1 })
    cluster:settle()
    cluster:call("n1", "fill")
    cluster.files.n1 = kit.source(fields .. ", version = 2, migrate_row = function(_, value) return value + 1 end",
      'require("lunode.service.deploy.migrator").limits = { idle = 1, busy = 1 }')
    cluster:reload "n1"
    local migrator = cluster:member("n1").migrator
    local before = cluster:till("the migration", function() return migrator:progress() end)
    world:fault { kind = "disk_latency", nodes = { "n1" }, seconds = 1 }
    world:run(10)
    local steps = migrator:progress() - before
    assert(steps >= 2 and steps <= 12, steps .. " steps, of which each takes a second")
  end)

  sim_it("does not replace a row with the false of `condition and value`", { seeds = 1 }, function(world)
    local fields = [[write = { set = function(ctx, key, value) ctx.store:put(key, value) end }]]
    local cluster = kit.start(world, kit.script(fields), { members = 1 })
    cluster:settle()
    for key, value in pairs { a = 1, b = false, c = 3 } do
      cluster:call("n1", "set", key, value)
    end
    cluster.files.n1 = kit.source(fields
      .. ', version = 2, migrate_row = function(key, value) return key == "a" and value + 1 end')
    cluster:inside("n1", function(member) member.upgrades:reload(10) end)
    world:run(3)
    assert.matches('row "c": migrate_row returned false', world:trace())
  end)

  for _, name in ipairs { "g1-1", "g2-1" } do
    sim_it("keeps slots in place while " .. name .. " cannot load its newer code", { seeds = 1 }, function(world)
      local fields = "sharded = true, keys = { set = 1 }, write = { set = function(ctx) ctx.store:put('n', 1) end }"
      local cluster = kit.start(world, kit.script(fields), { members = { g1 = 1, g2 = 1 } })
      cluster.groups:order("add-group", "g1")
      cluster:run(function(client) return client:set "a" end)
      local old = cluster.files[name]
      cluster.files[name] = kit.source(fields .. ", version = 2", "assert(not require('lunode.slot').is_broken)")
      cluster:inside(name, function(member) member.upgrades:reload(10) end)
      cluster:till("the reload", function() return cluster:member(name).machine.version == 2 end)
      world:on_load(function(_, module_name, module)
        return module_name == "lunode.slot" and setmetatable({ is_broken = true }, { __index = module }) or nil
      end)
      cluster.files[name] = old
      world:restart(name)
      cluster:till("the failure", function()
        return cluster:member(name) and cluster:member(name).machine.code_failure
      end)
      cluster.groups:order("move", "0-16383", "g2")
      assert.is_falsy(world:run_until(function() return cluster.groups:are_settled() end, 30))
      assert.matches("is delayed: the service's code cannot be loaded", world:trace())
    end)
  end

  sim_it("runs in each group, and slots move after it", { seeds = 1, full = 20 }, function(world)
    local bank, keys = start(world, { g1 = 1, g2 = 1 }, true), { "a", "b", "c", "d" }
    bank.groups:order("add-group", "g1")
    bank.groups:order("move", "0-8191", "g2")
    assert(world:run_until(function() return bank.groups:are_settled() end, 60))
    bank.run(function(client)
      for _, key in ipairs(keys) do client:fill(key, 50) end
    end)
    bank.install(2, "020")
    world:run(2)
    bank.groups:order("move", "0-8191", "g1")
    assert.is_falsy(world:run_until(function() return bank.groups:are_settled() end, 10))
    bank.install(2)
    assert(world:run_until(function() return bank.groups:are_settled() end, 120))
    for _, key in ipairs(keys) do
      assert.same({ 50, 10, 2 }, bank.run(function(client) return client:sum(key) end))
    end
  end)
end)

describe("the rows of migrate", function()
  it("behave as a table does, also when they are written during a scan, and yield only their own writes", function()
    local random = require("spec.support.prng").new(1)
    for _ = 1, 40 do
      local store <close> = assert(require("lunode.store").open(nil, { engine = "memory", for_node = true }))
      local pending, model, written = require("lunode.service.state.pending").new(store), {}, {}
      local function write(view)
        local key, value = string.char(random:int(97, 112)), ({ "", "x", "D" })[random:int(1, 4)]
        view[value and "put" or "delete"](view, key, value)
        model[key] = value
        return key, value or false
      end
      for i = 1, 14 do
        write(i <= 10 and store or pending)
      end
      local staged = require("lunode.service.deploy.staged").new(pending, 1 << 20)
      for _, direction in ipairs { 1, -1 } do
        local at, step = direction == 1 and 97 or 112, staged:scan("b", "p", { reverse = direction == -1 })
        repeat
          local key, value = write(staged)
          written[key] = value
          assert.equal(model[key], staged:get(key))
          repeat
            at = at + direction
          until at <= 97 or at >= 112 or model[string.char(at)]
          key = at > 97 and at < 112 and string.char(at) or nil
          assert.same({ key, model[key] }, { step() })
        until not key
      end
      local writes = {}
      for key, value in staged:writes() do
        writes[key] = value
      end
      assert.same(written, writes)
    end
  end)

  sim_it("are bounded by the memory limit", { seeds = 1 }, function(world)
    local _, files = service.simulate(world, "spec/service/counter.lua", 1, { limits = { memory = 1 << 20 } })
    world:run(2)
    files.n1 = files.n1:gsub("service%.define {", [[%0 version = 9, migrate = function(ctx)
      for i = 1, 200 do ctx.store:put("k" .. i, ("x"):rep(1 << 16)) end end,]])
    world:get("n1"):signal "HUP"
    world:run(2)
    assert.matches("nothing has changed: it was aborted because it needed more than 10485760 bytes", world:trace(), 1,
      true)
  end)

  sim_it("have raised limits only until `migrate` returns", { seeds = 1 }, function(world)
    local fields = [[write = { grow = function(_, bytes) return #("x"):rep(bytes) end }]]
    local cluster = kit.start(world, kit.script(fields), { members = 1, limits = { memory = 1 << 20 } })
    cluster:settle()
    cluster.files.n1 = kit.source(fields .. [[, version = 2,
      read = { get = function(ctx) return ctx.store:get "k" end },
      migrate = function(ctx) ctx.store:put("k", #("x"):rep(2 << 20)) end]])
    cluster:reload "n1"
    world:run(1)
    assert.equal(2 << 20, cluster:call("n1", "get"))
    assert.matches("more than 1048576 bytes", select(2, cluster:call("n1", "grow", 30 << 20)).message)
  end)
end)

describe("a scan with a limit", function()
  sim_it("ends after that many rows, in either direction", { seeds = 1 }, function(world)
    world.errors = "record"
    local bank = start(world, 1)
    assert.same({ "001 002", "004 003 002", "", "001 002 003 004", "EHANDLER", "EHANDLER" }, bank.run(function(c)
      c:fill("a", 4)
      return { c:list("a", { limit = 2 }), c:list("a", { limit = 3, reverse = true }), c:list("a", { limit = 0 }),
        c:list("a", { limit = 9.0 }), select(2, c:list("a", { limit = -1 })).code,
        select(2, c:list("a", { limit = "2" })).code }
    end))
  end)
end)
