-- Idempotency keys on every protocol, and `definite = true` only if nothing has happened.

local base64 = require "lunode.base64"
local kit = require "spec.service.kit"
local mutation = require "spec.support.mutation"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local FIELDS = [[
  keys = { add = 1, get = 1, nan = 1 },
  write = {
    add = function(ctx, key, n)
      ctx.store:put(key, (ctx.store:get(key) or 0) + (tonumber(n) or 1))
      return ctx.store:get(key)
    end,
    add_if_odd = function(ctx, key)
      if (ctx.store:get(key) or 0) % 2 == 0 then return nil, "it is even", "EEVEN" end
      ctx.store:put(key, ctx.store:get(key) + 1)
    end,
    nan = function(ctx, key) ctx.store:put(key, 1) return { 0/0 } end,
    binary = function(ctx, key) ctx.store:put(key, 1) return "\xff" end,
    extension = function(ctx, key) ctx.store:put(key, 1) return require("lunode.msgpack").ext(1, "x") end,
    odd_keys = function(ctx, key) ctx.store:put(key, 1) return { [true] = 1, [1.5] = 2, x = 3 } end,
  },
  read = { get = function(ctx, key) return ctx.store:get(key) end }]]

local function start(world, options)
  local is_sharded = type(options.members) == "table"
  local cluster = kit.start(world, kit.script("sharded = " .. tostring(is_sharded) .. "," .. FIELDS), options)
  if is_sharded then
    cluster.groups:order("add-group", "g1")
  end
  return cluster, cluster:settle(is_sharded and { "g1-1" } or nil)
end

-- By protocol, in a task: calls an operation at a member with a key, as a user. Returns the result, or an error code.
local ONCE = {}

function ONCE.client(name, key, user, operation, ...)
  local client <close> = require("lunode.service.client").connect({ name .. ":7000" }, { user = user, password = "pw" })
  local result, err = client:call(operation, { ... }, { key = key })
  return err and err.code or result
end

function ONCE.rpc(name, key, user, operation, ...)
  local peer <close> = require("lunode.rpc").peer(name .. ":7000")
  assert(peer:call("service.auth", { "pw", user }))
  local result, err = peer:call("service.once", { key, operation, ... })
  return err and err.code or result
end

function ONCE.redis(name, key, user, operation, ...)
  local redis = kit.redis(name)
  redis.send("AUTH", user, "pw")
  redis.send("ONCE", key, operation, ...)
  local reply = redis.receive(2)[2]
  redis.conn:close()
  return type(reply) == "string" and reply:match "^-(%u+)" or reply
end

function ONCE.http(name, key, user, operation, ...)
  local body, status = kit.http(name, "/" .. operation, { ... }, {
    ["Idempotency-Key"] = key, Authorization = "Basic " .. base64.encode(user .. ":pw"),
  })
  return status == 200 and body or body.code
end

local PROTOCOLS = { "client", "rpc", "redis", "http" }

local function add_users(cluster)
  cluster:run(function(client)
    for _, user in ipairs { "ann", "bob" } do
      assert(client:call("service.acl", { "SETUSER", user, "on", ">pw", "~*", "+@all" }))
    end
  end)
end

-- The outcomes of the same call on each protocol.
local function on_all(cluster, ...)
  local args = table.pack(...)
  return cluster:run(function()
    local outcomes = {}
    for i, protocol in ipairs(PROTOCOLS) do
      outcomes[i] = ONCE[protocol](table.unpack(args))
    end
    return outcomes
  end)
end

describe("an idempotency key", function()
  sim_it("remembers a crash until the code changes, and a refusal beyond that", { seeds = 1 }, function(world)
    local fields = [[write = {
      repair = function(ctx) ctx.store:put("repaired", true) end,
      try = function(ctx, crashes)
        while crashes and not ctx.store:get "repaired" do end
        return ctx.store:get "repaired" and ctx:id() or error { code = "ENO", message = "no" }
      end }]]
    local cluster = kit.start(world, kit.script(fields), { members = 1, limits = { instructions = 10000 } })
    local function try(crashes)
      local id, err = cluster:run(function(client)
        return client:call("try", { crashes }, { key = tostring(crashes) })
      end)
      return id or err.code
    end
    assert.same({ "ELIMIT", "ENO" }, { try(true), try() })
    cluster:call("n1", "repair")
    assert.equal("ELIMIT", try(true))
    local ids = {}
    for i = 1, 2 do
      cluster.files.n1 = kit.source(fields, "-- release " .. i)
      cluster:reload "n1"
      world:run(1)
      ids[i] = try(true)
    end
    assert.matches("^0%x+$", ids[1])
    assert.same({ ids[1], "ENO" }, { ids[2], try() })
  end)

  sim_it("belongs to its user and arguments, on every protocol", { seeds = 1 }, function(world)
    local cluster, leader, follower = start(world, {})
    add_users(cluster)
    assert.same({ 1, 1, 1, 1 }, on_all(cluster, follower, "k", "ann", "add", "a", "1"))
    assert.same({ 2, 2, 2, 2 }, on_all(cluster, leader, "k", "bob", "add", "a", "1"))
    assert.same({ "EREUSED", "EREUSED", "EREUSED", "EREUSED" }, on_all(cluster, leader, "k", "ann", "add", "a", "5"))
    assert.same({ "EEVEN", "EEVEN", "EEVEN", "EEVEN" }, on_all(cluster, leader, "k", "ann", "add_if_odd", "a"))
    assert.same({ 3, 3, 3, 3 }, on_all(cluster, leader, "other", "ann", "add", "a", "1"))
    assert.same({ "EEVEN", "EEVEN", "EEVEN", "EEVEN" }, on_all(cluster, follower, "k", "ann", "add_if_odd", "a"))
    assert.same({ 1, 1, 1, 1 }, on_all(cluster, leader, "k", "ann", "add", "a", "1"))
  end)

  sim_it("gives concurrent duplicates the same answer", { seeds = 1 }, function(world)
    local cluster = start(world, { is_pipelined = true })
    add_users(cluster)
    world:fault { kind = "disk_latency", nodes = cluster.names, seconds = 0.05 }
    cluster:run(function(client)
      local task, tasks = require "lunode.task", {}
      for i = 1, 12 do
        tasks[i] = task.spawn(ONCE[PROTOCOLS[i % 4 + 1]], cluster.names[i % 3 + 1], "k", "ann", "add", "a", "1")
      end
      for _, one in ipairs(tasks) do
        assert.equal(1, one:join())
      end
      assert.equal(1, client:get "a")
    end)
  end)

  for option, seconds in pairs { ["24 hours by default"] = 24 * 3600, ["the configured window"] = 600 } do
    sim_it("is kept on disk for " .. option, { seeds = 1 }, function(world)
      local cluster, name = start(world, { members = 1, idempotency_window = seconds == 600 and seconds or nil })
      add_users(cluster)
      assert.same({ 1, 1, 1, 1 }, on_all(cluster, name, "k", "ann", "add", "a", "1"))
      world:crash(name)
      world:restart(name)
      world:jump_clock(name, seconds - 10)
      world:run(2)
      assert.same({ 1, 1, 1, 1 }, on_all(cluster, name, "k", "ann", "add", "a", "1"))
      world:jump_clock(name, 10)
      world:run(2)
      assert.same({ 2, 2, 2, 2 }, on_all(cluster, name, "k", "ann", "add", "a", "1"))
    end)
  end

  sim_it("moves with its slot, and expires there", { seeds = 1 }, function(world)
    local cluster = start(world, { members = { g1 = 1, g2 = 1 }, idempotency_window = 600 })
    add_users(cluster)
    assert.same({ 1, 1, 1, 1 }, on_all(cluster, "g1-1", "k", "ann", "add", "a", "1"))
    cluster:move("a", "g2")
    cluster:wait_for_moves()
    for _, name in ipairs(cluster.names) do
      assert.same({ 1, 1, 1, 1 }, on_all(cluster, name, "k", "ann", "add", "a", "1"))
      assert.same({ 2, 2, 2, 2 }, on_all(cluster, name, "k", "bob", "add", "a", "1"))
    end
    world:jump_clock("g2-1", 600)
    world:run(2)
    assert.same({ 3, 3, 3, 3 }, on_all(cluster, "g2-1", "k", "ann", "add", "a", "1"))
  end)
end)

describe("a client's own retry", function()
  sim_it("gets the first result for five minutes, and then fails with ELATE", { seeds = 1 }, function(world)
    local cluster, name = start(world, { members = 1 })
    local function call(method, params)
      return cluster:run(function()
        local peer <close> = require("lunode.rpc").peer(name .. ":7000")
        return assert(peer:call(method, params))
      end)
    end
    local request = { "add", { "a", 1 }, ("i"):rep(16), 0 } -- as service.connect sends each attempt
    assert.equal(1, call("service.call", request)[2])
    world:crash(name)
    world:restart(name)
    world:jump_clock(name, 5 * 60 - 10)
    world:run(2)
    assert.equal(1, call("service.call", request)[2])
    world:jump_clock(name, 10)
    world:run(2)
    assert.equal("ELATE", call("service.call", request)[3].code)
    assert.equal(1, call("get", { "a" }))
  end)
end)

describe("an error of a service", function()
  sim_it("is not definite if the call was done, and its result has no form in the protocol", { seeds = 1 },
    function(world)
      local cluster, name = start(world, { members = 1 })
      for _, operation in ipairs { "nan", "binary", "odd_keys" } do
        local body, status = cluster:http(name, "/" .. operation, { operation })
        assert.same({ 500, "ERESULT", false }, { status, body.code, body.definite })
        assert.equal(1, cluster:call(name, "get", operation))
      end
      local replies = cluster:redis(name, { "extension", "b" }, { "get", "b" })
      assert.matches("^-ERESULT the operation succeeded", replies[1])
      assert.equal(1, replies[2])
    end)
end)

-- A call is executed, its reply is lost, and each retry is redirected: the groups disagree on who has the key.
local function lost_reply_and_redirects(world)
  local cluster = start(world, { members = { g1 = 1, g2 = 1 } })
  local is_ready = false
  local call = cluster:spawn(function(client)
    assert(client:get "a" == nil)
    is_ready = true
    return client:call("add", { "a" }, { timeout = 2 })
  end, { "g1-1:7000" })
  local member = cluster.members["g1-1"]
  cluster:till("the call", function()
    return is_ready and member.writer.flight[1] and member.writer.flight[1].has_entry
  end)
  world:fault { kind = "reset", nodes = { call.node, "g1-1" } }
  function member.submit(_, calls, first, _, _, reply)
    local retry = calls[first]
    retry.moved = { name = "g1", addresses = { "g1-1:7000" }, at = 1, slot = require("lunode.slot").of "a" }
    reply(calls, first, first)
  end
  local _, err = cluster:wait(call)
  assert.matches("the groups disagree", err.message)
  assert.is_false(err.definite)
end

-- The leader is cut off after its followers have the entry, for longer than a call waits.
local function lost_leadership(world)
  local cluster, leader, second, third = start(world, {})
  world:fault { kind = "one_way", from = { second, third }, to = { leader } }
  local call = cluster:send(leader, "add", "a")
  world:run(0.05)
  cluster:isolate(leader)
  assert.is_false(select(2, cluster:wait(call)).definite)
  assert.equal(1, cluster:call(second, "get", "a"))
end

-- The follower's connection to the leader fails after it has forwarded the call, and stays down.
local function lost_forwarded_call(world)
  local cluster, leader, second = start(world, {})
  world:fault { kind = "one_way", from = { leader }, to = { second } }
  local call = cluster:send(second, "add", "a")
  world:run(0.05)
  cluster:isolate(second)
  assert.is_false(select(2, cluster:wait(call)).definite)
  assert.equal(1, cluster:call(leader, "get", "a"))
end

local VIOLATION = "^a call of add took effect, although its caller got the definite error"

mutation.describe("the simulator detects a wrong definite error", {
  {
    name = "of a client, after a lost reply and redirects", scenario = lost_reply_and_redirects, violation = VIOLATION,
    module = "lunode.service.client", from = "uncertain = uncertain or is_lost", to = "", seeds = 3,
  },
  {
    name = "of a deposed leader", scenario = lost_leadership, violation = VIOLATION, seeds = 3,
    module = "lunode.service.path.writer", from = 'errors.indefinite("EUNKNOWN"', to = 'errors.definite("EUNKNOWN"',
  },
  {
    name = "of a follower", scenario = lost_forwarded_call, violation = VIOLATION, seeds = 3,
    module = "lunode.service.path.calls", from = "call.is_uncertain or not refusal.definite", to = "false",
  },
})
