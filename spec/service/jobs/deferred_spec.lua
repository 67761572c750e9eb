-- Scheduled calls (ctx:after) and effects (ctx:effect), in simulated worlds.

local kit = require "spec.service.kit"
local service = require "lunode.service"
local slot = require "lunode.slot"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local SCRIPT = "spec/service/deferring.lua"
local DONE = { done = "finished" }

-- Returns a function that runs `fn` with a client on a new node, and returns its results.
local function clients(world, addresses)
  local count = 0
  return function(fn, options)
    local results
    count = count + 1
    world:node("client" .. count, function()
      require("lunode.task").spawn(function()
        local c <close> = require("lunode.service").connect(addresses, options or { timeout = 120 })
        results = table.pack(fn(c, require("lunode.task").sleep))
      end)
    end)
    assert(world:run_until(function() return results ~= nil end, 600))
    return table.unpack(results, 1, results.n)
  end
end

local function notes(c, key)
  local list = {}
  for i, entry in ipairs(assert(c:log(key))) do
    list[i] = entry[1]
  end
  return list
end

local function failures(c, ...)
  return assert(c:call("service.failures", { ... }))[1]
end

local function edit(text, from, to)
  local edited, count = text:gsub(from, to)
  assert(count == 1, from)
  return edited
end

describe("a scheduled call", function()
  sim_it("runs once at its time, unless it is cancelled or its operation fails", { seeds = 1 }, function(world)
    local run = clients(world, (service.simulate(world, SCRIPT, 1)))
    local log, cancels = run(function(c, sleep)
      c:note("k", "start")
      c:schedule("k", 25, "note", "late")
      local doomed, early = c:schedule("k", 2, "note", "cancelled"), c:schedule("k", 1, "note", "early")
      c:abort "k"
      local cancels = { c:cancel("other", doomed), c:cancel("k", doomed), c:cancel("k", doomed) }
      sleep(30)
      cancels[4] = c:cancel("k", early)
      return c:log "k", cancels
    end)
    assert.same({ false, true, false, false }, cancels)
    assert.same({ "start", "early", "late" }, { log[1][1], log[2][1], log[3][1], log[4] })
    for i, delay in pairs { [2] = 1, [3] = 25 } do
      assert.is_true(log[i][2] - log[1][2] >= delay and log[i][2] - log[1][2] < delay + 0.5)
    end
  end)

  sim_it("runs at once if its time has passed", { seeds = 1 }, function(world)
    local log = clients(world, (service.simulate(world, SCRIPT, 3)))(function(c, sleep)
      c:note("k", "start")
      for i, delay in ipairs { -0.001, -86400, math.mininteger, -math.huge } do
        assert(c:schedule("k", delay, "note", i))
      end
      sleep(1)
      return notes(c, "k")
    end)
    assert.same({ "start", 1, 2, 3, 4 }, log)
  end)

  sim_it("continues work in steps, and works off more calls than one batch holds", { seeds = 1 }, function(world)
    local run = clients(world, (service.simulate(world, SCRIPT, 1)))
    assert.same({ 50, 2500 }, run(function(c, sleep)
      c:count("steps", 50)
      c:many("many", 2500, 1)
      sleep(5)
      return { c:counted "steps", (c:counted "many") }
    end))
  end)

  sim_it("is counted while it is pending, in slices if there are many", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[write = {
      add = function(ctx, count) for _ = 1, count do ctx:after(60, "add", { 0 }) end end,
      doomed = function(ctx) ctx:cancel(ctx:after(60, "add", { 0 })) end,
    }]], { members = 1 })
    cluster:settle()
    local function scrape()
      local values = {}
      cluster:inside("n1", function(member)
        member.scheduler:collect { put = function(_, name, _, _, value) values[name] = value end }
      end)
      world:run(0.001)
      return values.lunode_service_scheduled_calls_pending
    end
    cluster:call("n1", "add", 3)
    cluster:call("n1", "doomed")
    assert.equal(3, scrape())
    cluster:call("n1", "add", 1000)
    assert.equal(3, scrape())
    world:run(1)
    assert.equal(1003, scrape())
  end)

  sim_it("is kept if it fails, and can be listed, retried and dropped by an admin", { seeds = 1 }, function(world)
    local run = clients(world, (service.simulate(world, SCRIPT, 1)))
    local first, second, listed, rest, before = run(function(c, sleep)
      local a, b = c:schedule("k", 0, "fragile", "a"), c:schedule("k", 0, "fragile", "b")
      assert(c:call("service.acl", { "SETUSER", "app", "on", ">secret", "~*", "+@read", "+@write", "-note" }))
      sleep(1)
      return a, b, failures(c, "LIST"), failures(c, "LIST", a), notes(c, "k")
    end)
    assert.same({}, before)
    listed[1].failed_at = nil
    assert.same({ id = first, kind = "call", name = "fragile", key = "k", args = { "k", "a" },
      error = "EBROKEN: not repaired" }, listed[1])
    assert.same({ second, second }, { listed[2].id, rest[1].id, rest[2] })
    assert.same({ "EPERM", "EPERM" }, run(function(c)
      assert(c:schedule("k", 0, "note", "by the service"))
      return { select(2, c:call("service.failures", { "LIST" })).code, select(2, c:note("k", "by the user")).code }
    end, { user = "app", password = "secret" }))
    assert.same({ true, false, true, "EINVAL", {}, { "by the service", "a" } }, run(function(c, sleep)
      c:repair "k"
      local seen = { failures(c, "RETRY", first), failures(c, "RETRY", first), failures(c, "DROP", second),
        select(2, c:call("service.failures", { "RETRY" })).code }
      sleep(1)
      seen[5], seen[6] = failures(c, "LIST"), notes(c, "k")
      return seen
    end))
  end)

  sim_it("is listed without its arguments if they are nested too deeply for the reply", { seeds = 1 }, function(world)
    local listed = clients(world, (service.simulate(world, SCRIPT, 1)))(function(c, sleep)
      local nested = {}
      for _ = 1, 27 do
        assert(c:schedule("k", 0, "fragile", nested, "last"))
        nested = { nested }
      end
      sleep(1)
      return failures(c, "LIST")
    end)
    assert.same({ 27, { "k", {}, "last" } }, { #listed, listed[1].args, listed[27].args })
  end)

  sim_it("is refused with the reason if it cannot be right", { seeds = 1 }, function(world)
    local cases = {
      { "the delay must be a number", "after", math.huge, "note", { "k" } },
      { "the delay must be a number", "after", "1", "note", { "k" } },
      { "the delay must be a number", "after", 0 / 0, "note", { "k" } },
      { "no operation nite in `write`.*note", "after", 1, "nite", { "k" } },
      { "the key 'key' would be ignored", "after", 1, "note", { key = "k" } },
      { "must be a list", "after", 1, "note", "k" },
      { "larger than 1048576 bytes", "after", 1, "note", { "k", ("x"):rep(1 << 20) } },
      { "has the key other, which is not this operation's", "after", 1, "note", { "other" } },
      { "needs its key", "after", 1, "note" },
      { "no function slo in `effects`", "effect", "slo" },
      { "no operation log in `write`", "effect", "slow", { "k" }, { done = "log" } },
      { "attempts must be", "effect", "slow", {}, { attempts = 0 } },
      { "timeout must be", "effect", "slow", {}, { timeout = "1" } },
      { "retries", "effect", "slow", {}, { retries = 1 } },
      { "an id that ctx:after", "cancel", 1 },
    }
    local seen = clients(world, (service.simulate(world, SCRIPT, 1)))(function(c)
      local messages = { read = c:peek "k" }
      for i, case in ipairs(cases) do
        messages[i] = c:misuse("k", table.unpack(case, 2))
      end
      return messages
    end)
    assert.matches("only a `write` operation", seen.read)
    for i, case in ipairs(cases) do
      assert.matches(case[1], seen[i])
    end
  end)

  sim_it("survives restarts and new code, and follows its key when the service becomes sharded", { seeds = 1 },
    function(world)
      local addresses, files = service.simulate(world, SCRIPT, 1)
      local run, sharded = clients(world, addresses), files.n1
      files.n1 = edit(sharded, "sharded = true,", "")
      local id = run(function(c)
        c:schedule("k", 10, "note", "kept")
        c:schedule("k", 10, "repair")
        c:queue("k", "slow", DONE, 5)
        return c:schedule("k", 10, "note", "cancelled")
      end)
      world:crash "n1"
      files.n1 = edit(edit(sharded, "  repair = [^\n]*", ""), "sharded = true,",
        [[%0 version = 2, migrate = function(ctx) ctx:after(1, "added", { "k", "added" }) end,]])
      files.n1 = edit(files.n1, "  note = note,", "%0 added = note,")
      world:restart "n1"
      local was_cancelled, log, failed = run(function(c, sleep)
        sleep(3)
        local was_cancelled = c:cancel("k", id)
        sleep(15)
        return was_cancelled, notes(c, "k"), failures(c, "LIST")
      end)
      assert.is_true(was_cancelled)
      assert.same({ 3, "added", "kept" }, { #log, log[1], log[3] })
      assert.same({ 1, "ENOMETHOD: the operation repair no longer exists" }, { #failed, failed[1].error })
    end)
end)

describe("an effect", function()
  sim_it("is retried with backoff and the same id, and its result is recorded once", { seeds = 1 }, function(world)
    local id, log = clients(world, (service.simulate(world, SCRIPT, 1)))(function(c, sleep)
      c:note("k", "start")
      local id = c:queue("k", "flaky", DONE, 3)
      c:cancel("k", c:queue("k", "slow", DONE, 1))
      sleep(15)
      return id, c:log "k"
    end)
    assert.same({ 2, id }, { #log, log[2][1] })
    assert.is_true(log[2][2] - log[1][2] >= 3.5 and log[2][2] - log[1][2] < 7.5) -- of 1, 2 and 4 s, at least half
  end)

  sim_it("is kept after its last attempt, and is not repeated because its `done` has failed", { seeds = 1 },
    function(world)
      local ids, failed, log = clients(world, (service.simulate(world, SCRIPT, 1)))(function(c, sleep)
        local ids = {
          c:queue("k", "flaky", { done = "finished", attempts = 2 }, 2), c:queue("k", "flaky", { done = "fragile" }, 0),
          c:queue("k", "slow", { timeout = 1, attempts = 1 }, 100), (c:queue("k", "odd", DONE)),
        }
        sleep(3)
        local failed = failures(c, "LIST")
        c:repair "k"
        for i = 1, 2 do
          failures(c, "RETRY", ids[i])
          sleep(1)
        end
        return ids, failed, notes(c, "k")
      end)
      for i, expected in ipairs { "^effect flaky .*raised$", "^call fragile EBROKEN", "^effect slow ETIMEDOUT",
        "^effect odd it has run, but its result cannot be stored" } do
        assert.equal(ids[i], failed[i].id)
        assert.matches(expected, ("%s %s %s"):format(failed[i].kind, failed[i].name, failed[i].error))
      end
      assert.same({ ids[1], ids[2] }, log)
    end)

  sim_it("has failed if it cancels its own task", { seeds = 1 }, function(world)
    assert.matches("^ECANCELED", clients(world, (service.simulate(world, SCRIPT, 1)))(function(c, sleep)
      c:queue("k", "quit", { attempts = 1 })
      sleep(1)
      return failures(c, "LIST")[1].error
    end))
  end)

  sim_it("waits while 256 others run", { seeds = 1 }, function(world)
    assert.same({ 256, 300 }, clients(world, (service.simulate(world, SCRIPT, 1)))(function(c, sleep)
      c:flood("k", 300)
      sleep(7)
      local first = #c:log "k"
      sleep(5)
      return { first, #c:log "k" }
    end))
  end)
end)

describe("deferred work", function()
  sim_it("waits while the disk is full", { seeds = 1 }, function(world)
    local run = clients(world, (service.simulate(world, SCRIPT, 1)))
    local id = run(function(c)
      c:schedule("k", 6, "note", "called")
      return c:queue("k", "slow", DONE, 5)
    end)
    local fault = world:fault { kind = "disk_enospc", nodes = { "n1" } }
    assert.same({ "ENOSPC", {} }, run(function(c, sleep)
      local err
      for _ = 1, 10 do -- the log may have reserved some space
        err = err or select(2, c:note("filler", "x"))
      end
      sleep(10)
      return { err and err.code, (c:log "k") }
    end))
    fault:stop()
    world:run(10)
    local log = run(function(c) return notes(c, "k") end)
    table.sort(log)
    assert.same({ id, "called" }, log)
  end)

  sim_it("is done once while slots move, and leaders are killed and cut off", { seeds = 1, full = 50 }, function(world)
    local addresses, _, groups = service.simulate(world, SCRIPT, { g1 = 3, g2 = 1 })
    local run, keys, expected = clients(world, addresses), { "a", "b", "c" }, {}
    groups:order("add-group", "g1")
    local failed = run(function(c)
      for _, key in ipairs(keys) do
        expected[key] = {}
        for n = 1, 10 do
          assert(c:schedule(key, n, "note", "call " .. n))
          table.insert(expected[key], "call " .. n)
          table.insert(expected[key], (assert(c:queue(key, "slow", DONE, n / 2))))
        end
      end
      return c:schedule("a", 0, "fragile", "retried")
    end)
    table.insert(expected.a, "retried")
    world:swarm { duration = 8, kinds = { "split", "reset", "kill", "crash" },
      nodes = { "g1-1", "g1-2", "g1-3", "g2-1" } }
    for turn = 1, 3 do
      groups:order("move", ("%d,%d"):format(slot.of "a", slot.of "b"), turn % 2 == 1 and "g2" or "g1")
      assert(world:run_until(function() return groups:are_settled() end, 120))
      world:run(1)
    end
    local seen = run(function(c, sleep)
      sleep(15)
      c:repair "a"
      assert(c:call("service.failures", { "RETRY", failed }))
      sleep(1)
      return { a = notes(c, "a"), b = notes(c, "b"), c = notes(c, "c") }
    end)
    for _, key in ipairs(keys) do
      table.sort(expected[key])
      table.sort(seen[key])
    end
    assert.same(expected, seen)
  end)
end)
