-- ctx:wait: calls that are parked until a row changes.

local http = require "lunode.http"
local in_task = require "spec.support.in_task"
local mailbox = require "spec.support.mailbox"
local msgpack = require "lunode.msgpack"
local rpc = require "lunode.rpc"
local service = require "lunode.service"
local slot = require "lunode.slot"
local task = require "lunode.task"
local tier = require "spec.support.tier"
local wait = require "lunode.test.wait"
local waiters = require "lunode.service.watch.waiters"

local sim_it = tier.directed(sim_it)

describe("ctx:wait on one member", function()
  local member, redis, web, client, peer
  local limit = waiters.limits.waiters

  before_each(function()
    member, redis, web = mailbox.start()
    client, peer = service.connect { member:address() }, rpc.peer(member:address(), { max_in_flight = 10000 })
    assert.is_nil(client:put("k", "started", true))
  end)

  after_each(function()
    waiters.limits.waiters = limit
    client:close()
    peer:close()
    member:close()
  end)

  local function until_parked(count)
    wait.till(function()
      return member:metrics().waiters == count
    end, 100) -- thousands of calls take long on a busy machine
  end

  local function start(name, ...)
    local call = {}
    peer:call(name, { "k", ... }, { timeout = 300, callback = function(value, err)
      call.is_done, call.value, call.err = true, value, err
    end })
    return call
  end

  local function result_of(call)
    wait.till(function()
      return call.is_done
    end)
    return call.err and call.err.code or call.value
  end

  it("parks more calls than the server runs at once, writes nothing, and runs one of them for one new row", function()
    local applied, calls = member:metrics().applied, {}
    for i = 1, 5000 do
      calls[i] = start("take", "box/", 200, "worker " .. i)
    end
    until_parked(5000)
    assert.equal(applied, member:metrics().applied)
    client:put("k", "other", 1)
    client:fail("k", "box/0")
    client:put("k", "box/1", "first")
    assert.equal("first", result_of(calls[1]))
    client:fill("k", "box/", 3, 1)
    assert.equal("x", result_of(calls[4]))
    assert.same({ 4, 4996, 4 }, { member:metrics().waiter_wakeups, member:metrics().waiters, client:get("k", "runs") })
  end)

  it("ends the call of a handler whose own client has left", function()
    local server <close> = assert(http.listen("127.0.0.1:0", { ["GET /"] = function()
      return client:take("k", "box/", 200)
    end }, { handler_timeout = 300 }))
    local request = task.spawn(http.get, "http://" .. server:address(), { timeout = 300 })
    until_parked(1)
    request:cancel()
    until_parked(0)
  end)

  it("wakes a call for any of its prefixes and for no others, and leaves a second change to the next call", function()
    local both = start("take_any", { "box/a", "box/b", "box/a" }, 200)
    local second, other = start("take_any", { "box/b", "box/c" }, 200), start("take_any", { "box/d", "box/e" }, 200)
    until_parked(3)
    assert(peer:call("service.transaction", { { "put", "k", "box/b1", "b" }, { "put", "k", "box/a1", "a" } }))
    assert.same({ "a", "b", 2 }, { result_of(both), result_of(second), member:metrics().waiter_wakeups })
    client:put("k", "box/a2", "unwanted")
    client:put("k", "box/e1", "e")
    assert.same({ "e", 3, 0 }, { result_of(other), member:metrics().waiter_wakeups, member:metrics().waiters })
    assert.same({}, member.waiters.writes.values)
    local many = {}
    for i = 1, 257 do many[i] = "box/" .. i end
    for _, prefixes in ipairs { {}, { "none", ("x"):rep(1025) }, many } do
      assert.equal("EINVAL", result_of(start("take_any", prefixes, 200)))
    end
  end)

  it("does not let a waiter whose condition is still false hide a change from later ones", function()
    client:put("k", "box/a", 1)
    local drained, empty = start("drained", "box/", 200), start("take", "box/b", 200)
    until_parked(2)
    client:put("k", "box/c", 2)
    assert.equal(1, client:take("k", "box/", 0))
    assert.equal(2, client:take("k", "box/", 0))
    assert.is_true(result_of(drained))
    assert.is_nil(empty.is_done)
  end)

  it("wakes a call that saw a row which was created and deleted within one batch", function()
    local taker = start("take", "box/", 200)
    until_parked(1)
    start("put", "box/a", 1)
    local drained = start("drained", "box/", 200)
    assert.same({ 1, true }, { result_of(taker), result_of(drained) })
  end)

  it("wakes every waiting read, and a write when a row expires", function()
    client:put("k", "lock", "held", 0.2)
    local drained, first, second = start("drained", "lock", 200), start("peek", "a", 200), start("peek", "a", 200)
    wait.till(function()
      return member:metrics().waiters >= 2
    end)
    client:put("k", "a", 7)
    assert.same({ 7, 7, true }, { result_of(first), result_of(second), result_of(drained) })
  end)

  it("returns nil after the timeout, and refuses what is out of bounds", function()
    assert.same({ n = 1 }, table.pack(client:take("k", "box/", 0.05)))
    assert.same({ n = 1 }, table.pack(client:peek("k", "box/", 0.05)))
    assert.is_nil(client:get("k", "runs"))
    for _, seconds in ipairs { -1, 301, "soon", 0 / 0 } do
      assert.matches("from 0 to 300 seconds", select(2, client:take("k", "box/", seconds)).message)
    end
    assert.matches("at most 1024 bytes", select(2, client:take("k", ("x"):rep(1025), 1)).message)
    waiters.limits.waiters = 0
    assert.equal("EBUSY", result_of(start("take", "box/", 200)))
  end)

  it("returns an operation's own error, even if the client acts on that code otherwise", function()
    for _, code in ipairs { "EWAIT", "ELATE", "ENOLEADER" } do
      local _, err = client:fail("k", "row", code)
      assert.same({ code, "it fails", true }, { err.code, err.message, err.definite })
    end
  end)

  it("gives both attempts of one request the same row", function()
    local function take()
      return client:call("take", { "k", "box/", 200 }, { key = "once" })
    end
    local first, second = task.spawn(take), task.spawn(take)
    until_parked(2)
    client:put("k", "box/1", "job")
    assert.same({ "job", "job" }, in_task(function()
      return { first:join(), (second:join()) }
    end))
  end)

  it("serves Redis and HTTP clients, and forgets the callers that leave", function()
    local function send(address, bytes)
      local host, port = address:match "(.*):(%d+)"
      local stream = assert(task.connect(host, tonumber(port)))
      stream:write(bytes)
      return stream
    end
    local body = '["k","box/",200]'
    local streams = {
      send(web, ("POST /take HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s"):format(#body, body)),
      send(redis, "take k box/ 200\r\n"),
      send(redis, "take k box/ 200\r\nget k a\r\nPING\r\n"), -- these wait for the first command
    }
    start("take", "box/", 200)
    local cancelled = task.spawn(client.take, client, "k", "box/", 200)
    until_parked(5)
    for _, stream in ipairs(streams) do
      stream:close()
    end
    peer:close()
    cancelled:cancel()
    until_parked(0)
    local stream = send(redis, "take k box/ 200\r\n")
    local posted = task.spawn(http.get, "http://" .. web .. "/peek/k/a/200")
    until_parked(2)
    client:put("k", "box/1", 5)
    client:put("k", "a", 6)
    assert.same({ ":5", "6" }, in_task(function()
      return { stream:read_line(), posted:join().body }
    end))
    stream:close()
  end)

  it("does not park a call whose cancellation has arrived with it, but a later one with its msgid", function()
    local raw = require("spec.rpc.kit").raw(member:address())
    local take = msgpack.encode { 0, 1, "take", { "k", "box/", 200 } }
    local cancel = msgpack.encode { 2, "$/cancel", { 1 } }
    raw.conn:write(take .. cancel)
    assert.matches("cancelled", raw.response(1)[3].message)
    raw.got = {}
    raw.conn:write(msgpack.encode { 0, 2, "put", { "k", "other", 1 } } .. cancel .. take)
    until_parked(1)
    client:put("k", "box/1", 5)
    assert.equal(5, raw.response(1)[4])
  end)

  it("does not tell an HTTP client that has closed its sending side that its request was bad", function()
    local host, port = web:match "(.*):(%d+)"
    assert.matches('^HTTP/1.1 503 .*"definite":false', in_task(function()
      local stream <close> = assert(task.connect(host, tonumber(port)))
      stream:write 'POST /take HTTP/1.1\r\nHost: a\r\nContent-Length: 16\r\n\r\n["k","box/",200]'
      stream:shutdown()
      return stream:read_until "}"
    end))
  end)

  it("checks the permission again when users change, and does not hold up a member that stops", function()
    local taker, reader = start("take", "box/", 200), start("peek", "a", 200)
    until_parked(2)
    assert(client:call("service.acl", { "SETUSER", "default", "-take" }))
    assert.equal("EPERM", result_of(taker))
    until_parked(1)
    member:stop()
    assert.equal("ECLOSING", result_of(reader))
  end)
end)

describe("ctx:wait in a cluster", function()
  local function take(client)
    return client:take("k", "box/", 100)
  end

  local function put(world, addresses, count)
    mailbox.run(world, addresses, function(client)
      for i = 1, count do
        assert(not select(2, client:put("k", "box/" .. i, i)))
      end
    end)
  end

  local function plain(world, address, name, ...)
    local args = { "k", ... }
    return mailbox.spawn(world, { address }, function()
      local peer <close> = require("lunode.rpc").peer(address)
      local value, err = peer:call(name, args, { timeout = 300 })
      return value or err and err.code
    end)
  end

  local function sum(world, states)
    local total = 0
    for _, state in ipairs(states) do
      total = total + mailbox.await(world, state, 5)
    end
    return total
  end

  sim_it("works on every member, and gives no row to a caller that has left", { seeds = 1 }, function(world)
    local addresses, takers, readers = mailbox.simulate(world, 3), {}, {}
    for _, address in ipairs(addresses) do
      local gone = plain(world, address, "take", "box/", 100)
      world:run(0.5)
      world:kill(gone.name)
    end
    for i, address in ipairs(addresses) do
      takers[i], readers[i] = plain(world, address, "take", "box/", 100), plain(world, address, "peek", "runs", 100)
    end
    world:run(12)
    put(world, addresses, 3)
    assert.equal(6, sum(world, takers))
    assert.is_true(sum(world, readers) >= 3)
  end)

  sim_it("keeps its deadline while each member fails in turn", { seeds = 1, full = 20 }, function(world)
    local addresses = mailbox.simulate(world, 3)
    local started, taker = world.now, mailbox.spawn(world, addresses, take)
    local idle = mailbox.spawn(world, addresses, function(client)
      return table.pack(client:take("k", "none/", 30))
    end, { timeout = 10 })
    for _, name in ipairs { "n1", "n2", "n3" } do
      world:run(3)
      world:kill(name)
      world:run(3)
      world:restart(name)
    end
    put(world, addresses, 1)
    assert.equal(1, mailbox.await(world, taker, 5))
    assert.same({ n = 1 }, mailbox.await(world, idle))
    assert.near(30, world.now - started, 1)
  end)

  sim_it("follows its key to another group, whichever member was asked", { seeds = 1, full = 20 }, function(world)
    local addresses, _, groups = mailbox.simulate(world, { g1 = 1, g2 = 1 })
    local gone = plain(world, addresses[2], "take", "box/", 100)
    world:run(1)
    world:kill(gone.name)
    local takers = {
      mailbox.spawn(world, addresses, take), plain(world, addresses[1], "take", "box/", 100),
      plain(world, addresses[2], "take", "box/", 100),
    }
    local reader = plain(world, addresses[1], "peek", "runs", 100)
    world:run(12)
    groups:order("move", tostring(slot.of "k"), "g2")
    assert(world:run_until(function() return groups:are_settled() end, 60))
    put(world, addresses, 3)
    assert.equal(6, sum(world, takers))
    assert.is_true(sum(world, { reader }) >= 1)
  end)

  for _, members in ipairs { 1, { g1 = 1, g2 = 1 } } do
    local title = "gives each run the original arguments" .. (members == 1 and "" or ", in each group")
    sim_it(title, { seeds = 1 }, function(world)
      local addresses, _, groups = mailbox.simulate(world, members)
      if groups then
        groups:order("move", tostring(slot.of "other"), "g2")
        assert(world:run_until(function() return groups:are_settled() end, 60))
        assert.same({ 3, 3 }, mailbox.await(world, plain(world, addresses[1], "pop_everywhere", { 1, 2, 3 })))
      end
      local writer = plain(world, addresses[1], "pop_write", { 1, 2, 3 }, "box/1")
      local reader = plain(world, addresses[1], "pop_read", { 1, 2, 3 }, "box/1")
      world:run(1)
      put(world, addresses, 1)
      assert.same({ 3, 3 }, { mailbox.await(world, writer, 5), mailbox.await(world, reader, 5) })
    end)
  end

  sim_it("runs the new handler after a reload", { seeds = 1 }, function(world)
    local addresses, files = mailbox.simulate(world, 3)
    local taker = mailbox.spawn(world, addresses, take)
    for _, name in ipairs { "n1", "n2", "n3" } do
      files[name] = files[name]:gsub("return ctx:wait%b()", 'return "new code"')
      world:kill(name)
      world:restart(name)
      world:run(3)
    end
    assert.equal("new code", mailbox.await(world, taker, 5))
  end)
end)
