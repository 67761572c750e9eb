-- ctx:send, private operations, and the limits of effects, in simulated worlds.

local kit = require "spec.service.kit"
local msgpack = require "lunode.msgpack"
local requests = require "lunode.service.state.requests"

local FIELDS = [[sharded = true,
  keys = { try = 1, send = 1, effects = 1, cancel = 1, log = 1, credit = 1, noted = 2, finished = 1 },
  write = {
    send = function(ctx, from, to, what, options) return ctx:send("credit", { to, from, what }, options) end,
    effects = function(ctx, key, name, options, ...)
      local ids = {}
      for i, seconds in ipairs { ... } do
        ids[i] = ctx:effect(name, { key, i, seconds }, options)
      end
      return ids
    end,
    cancel = function(ctx, _, id) return { pcall(ctx.cancel, ctx, id) } end,
    try = function(ctx, _, ...) return select(2, pcall(ctx.send, ctx, ...)) end,
  },
  private = {
    credit = function(ctx, _, _, what)
      note(ctx, what)
      if what == "refused" then return nil, "no", "ENO" end
      return what == "large" and ("x"):rep(IS_FIXED and 1 or 2 << 20) or what
    end,
    noted = function(ctx, _, _, _, outcome) note(ctx, outcome.code or outcome) end,
    finished = function(ctx, _, i, _, outcome) note(ctx, { i, outcome }) end,
    keyless = function() end,
  },
  read = { log = function(ctx) return ctx.store:get "log" or {} end },
  effects = { a = work, b = work }]]
local BEFORE = [[local IS_FIXED = false
  local function note(ctx, what)
    local log = ctx.store:get "log" or {}
    log[#log + 1] = what
    ctx.store:put("log", log)
  end
  local function work(_, _, _, seconds) -- returns when it has started
    local started = require("lunode.loop").now()
    if seconds < 0 then return nil, { code = "EBUSY", retry_after = -seconds } end
    require("lunode.task").sleep(seconds)
    return started
  end]]
local REPORT, DONE = { done = "noted", failed = "noted" }, "finished"

local function start(world, members)
  local cluster = kit.start(world, kit.script(FIELDS, BEFORE), { members = members or 1 })
  return cluster, function(name, ...)
    local args = table.pack(...)
    return cluster:run(function(client) return client:call(name, args) end)
  end
end

local function fix(cluster)
  cluster.files.n1 = kit.source(FIELDS, (BEFORE:gsub("= false", "= true")))
  cluster:reload "n1"
end

local function with(options, more)
  for name, value in pairs(options) do
    more[name] = value
  end
  return more
end

describe("a send", function()
  sim_it("reports its result or its refusal once, and is retried after a crash", { seeds = 1 }, function(world)
    local cluster, call = start(world)
    local id = call("send", "ann", "bob", "large", with(REPORT, { attempts = 100 }))
    for _, what in ipairs { "fine", "refused" } do
      call("send", "ann", "bob", what, REPORT)
      world:run(1)
    end
    assert.same({ { "fine", "ENO" }, { "fine" } }, { call("log", "ann"), (call("log", "bob")) })
    assert.matches("cannot be cancelled", call("cancel", "ann", id)[2])
    assert.matches("^EMSGSIZE", call("service.failures", "PENDING")[1][1].error)
    fix(cluster)
    world:run(10)
    assert.same({ { "fine", "ENO", "x" }, { "fine", "large" } }, { call("log", "ann"), (call("log", "bob")) })
    assert.same({ {} }, call("service.failures", "PENDING"))
  end)

  sim_it("is kept if it fails without `failed`, and runs when it is retried", { seeds = 1 }, function(world)
    local cluster, call = start(world)
    local id = call("send", "ann", "bob", "large", { attempts = 1 })
    fix(cluster)
    world:run(2)
    assert.equal("send", call("service.failures", "LIST")[1][1].kind)
    call("service.failures", "RETRY", id)
    world:run(1)
    assert.same({ "large" }, call("log", "bob"))
  end)

  sim_it("ignores a delayed attempt, before and after its receipt has expired", { seeds = 1 }, function(world)
    local cluster, call = start(world)
    local id = call("send", "ann", "bob", "fine")
    local args = { "bob", requests.id_of("send", id .. "/0"), tonumber(id:sub(1, 11), 16), "credit",
      msgpack.encode { "bob", "ann", "fine" } }
    local function repeat_after(seconds)
      local status
      world:jump_clock("n1", seconds)
      world:run(3)
      cluster:inside("n1", function(member)
        status = member:invoke("service.deliver", { table.unpack(args) }, {
          caller = world:get "n1":require "lunode.service.auth.access".CONSOLE,
        }).value[1]
      end)
      return cluster:till("the answer", function() return status end)
    end
    assert.same({ "done", "late" }, { repeat_after(1), repeat_after(400) })
    assert.equal("EPERM", select(2, call("service.deliver", table.unpack(args))).code)
    assert.equal("ENOMETHOD", select(2, call("credit", "bob", "ann", "fine")).code)
    assert.equal("ENOMETHOD", select(2, call("service.transaction", { "credit", "bob", "ann", "fine" })).code)
    assert.same({ "fine" }, call("log", "bob"))
  end)

  sim_it("waits for a group that is down, and follows both slots", { seeds = 1, full = 20 }, function(world)
    local cluster, call = start(world, { g1 = 1, g2 = 1 })
    cluster.groups:order("add-group", "g1")
    cluster:wait_for_moves()
    cluster.groups:order("add-group", "g2")
    cluster:wait_for_moves()
    for key, group in pairs { ann = "g1", bob = "g2", cleo = "g1" } do
      if cluster:member(group .. "-1").machine:has(key) == false then
        cluster:move(key, group)
        cluster:wait_for_moves()
      end
    end
    local function call_g1(name, ...)
      return cluster:call("g1-1", name, ...)
    end
    world:kill "g2-1"
    for i = 1, 3 do
      call_g1("send", "ann", "bob", tostring(i), with(REPORT, { attempts = 1, timeout = 1, queue = "q" }))
    end
    call_g1("send", "ann", "cleo", "near", REPORT)
    world:run(10)
    assert.same({ "near" }, call_g1("log", "ann"))
    world:restart "g2-1"
    cluster:move("ann", "g2")
    cluster:wait_for_moves()
    cluster:move("bob", "g1")
    cluster:wait_for_moves()
    world:run(20)
    assert.same({ { "near", "1", "2", "3" }, { "1", "2", "3" } }, { call("log", "ann"), (call("log", "bob")) })
  end)
end)

describe("effects", function()
  -- The numbers of the effects in the order of their ends, and their starts in tenths of a second after the first.
  local function timeline(call, key)
    local order, starts, first = {}, {}, math.huge
    local log = call("log", key)
    for _, entry in ipairs(log) do
      first = math.min(first, tonumber(entry[2]) or first)
    end
    for i, entry in ipairs(log) do
      order[i], starts[entry[1]] = entry[1], tonumber(entry[2]) and (entry[2] - first + 0.05) * 10 // 5 or entry[2].code
    end
    return order, starts
  end

  for _, case in ipairs {
    { "of a queue run in order", { queue = "q" }, { 2, 1, 0 }, { 1, 2, 3 }, { 0, 4, 6 } },
    { "of a queue keep its concurrency", { queue = "q", concurrency = 2 }, { 3, 1, 1, 0 }, { 2, 3, 4, 1 },
      { 0, 0, 2, 4 } },
    { "of a queue keep its rate", { queue = "q", rate = 1 }, { 0, 0, 0 }, { 1, 2, 3 }, { 0, 2, 4 } },
    { "of a name keep its concurrency", { concurrency = 2 }, { 3, 1, 1, 0 }, { 2, 3, 4, 1 }, { 0, 0, 2, 4 } },
    { "of a name keep its rate", { rate = 0.5 }, { 5, 0, 0 }, { 2, 3, 1 }, { 0, 4, 8 } },
    { "of a queue wait for the retries of the one before, but not after it has failed",
      { queue = "q", attempts = 2, failed = DONE }, { 0, -3, 0 }, { 1, 2, 3 }, { 0, "EBUSY", 6 } },
  } do
    sim_it(case[1], { seeds = 1 }, function(world)
      local _, call = start(world)
      call("effects", "k", "a", with(case[2], { done = DONE }), table.unpack(case[3]))
      world:run(8)
      assert.same({ case[4], case[5] }, { timeline(call, "k") })
    end)
  end

  sim_it("leave their queue when they are cancelled or kept, and rejoin it at its end", { seeds = 1 }, function(world)
    local cluster, call = start(world)
    local ids = call("effects", "k", "a", { queue = "q", done = DONE, attempts = 1 }, 100, 0, -1, 3, 0)
    call("cancel", "k", ids[2])
    call("cancel", "k", ids[1])
    world:run(1)
    call("service.failures", "RETRY", ids[3])
    local waiting = {}
    for _, item in ipairs(call("service.failures", "PENDING")[1]) do
      waiting[item.args[2]] = item.due_at == nil
    end
    assert.same({ [3] = true, [4] = false, [5] = true }, waiting)
    world:run(5)
    assert.same({ 4, 5 }, (timeline(call, "k")))
    for row in cluster:member("n1").machine.store:scan("\0", "\x41") do
      assert.not_equal("w", row:sub(3, 3))
    end
  end)

  sim_it("that are stuck delay no others, and are listed and counted", { seeds = 1 }, function(world)
    local cluster, call = start(world)
    local seconds = {}
    for i = 1, 1100 do
      seconds[i] = 1000
    end
    call("effects", "k", "a", { concurrency = 3, timeout = 2000 }, table.unpack(seconds))
    call("effects", "k", "b", { done = DONE, attempts = 1 }, 0, -1)
    world:run(1)
    assert.same({ 1 }, (timeline(call, "k")))
    local page = call("service.failures", "PENDING")[1]
    local rest = call("service.failures", "PENDING", page[#page].cursor)[1]
    assert.same({ 1000, 100, 1001 }, { #page, #rest, rest[1].args[2] })
    local tables
    for _ = 1, 2 do -- the first look starts the count
      cluster:inside("n1", function(member)
        tables = world:get "n1":require "lunode.service.protocols.panels".view(member).tables()
      end)
      world:run(1)
    end
    assert.same({ { "a", "effect", 1100, 0, 3, 0 }, { "b", "effect", 0, 1, 2, 1 } }, tables[1].rows)
    assert.equal("EBUSY: it asked to be retried later", tables[2].rows[1][3])
  end)

  sim_it("and sends are refused with the reason if their options cannot be right", { seeds = 1 }, function(world)
    local _, call = start(world)
    for _, case in ipairs {
      { "concurrency must be an integer from 1 to 1024", concurrency = 1025 }, { "rate must be", rate = 0 },
      { "rate must be", rate = 0 / 0 }, { "at most 1024 bytes", queue = ("q"):rep(1025) },
      { "no operation log in", failed = "log" }, { "has the key bob", failed = "finished" },
      { "both have a key", done = "noted", failed = "keyless" }, { "no entry in `keys`", name = "keyless" },
    } do
      local expected, name = table.remove(case), case.name or "credit"
      case.name = nil
      assert.matches(expected, call("try", "ann", name, { "bob", "ann" }, case))
    end
  end)
end)
