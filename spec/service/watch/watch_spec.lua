-- Watches: a snapshot, and then every committed change in order.

local history = require "lunode.service.state.history"
local http = require "lunode.http"
local json = require "lunode.json"
local mailbox = require "spec.support.mailbox"
local rpc = require "lunode.rpc"
local service = require "lunode.service"
local slot = require "lunode.slot"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"
local watchers = require "lunode.service.watch.watchers"
local write_set = require "lunode.service.state.write_set"

-- The next changes, as "key=value".
local function take(watch, count)
  local list = {}
  while #list < count do
    for _, change in ipairs(assert(watch:next()).changes) do
      list[#list + 1] = ("%s=%s"):format(change.key, change.value)
    end
  end
  return list
end

describe("a watch on one member", function()
  local dir, member, web, client, _
  local limits = { history.limits, watchers.limits, write_set.limits }

  local function start()
    member, _, web = mailbox.start(dir)
    client = service.connect { member:address() }
  end

  local function stop()
    client:close()
    member:close()
  end

  before_each(function()
    dir = tmp.dir() .. "/data"
    start()
  end)

  after_each(function()
    history.limits, watchers.limits, write_set.limits = table.unpack(limits)
    stop()
  end)

  local function restart()
    stop()
    wait.turns(5)
    wait.till(function()
      return pcall(start)
    end)
  end

  local function code_of(...)
    return select(2, client:watch(...)).code
  end

  it("gives a snapshot, and then puts, deletions and expiries under its prefix, but no failed write", function()
    client:put("k", "box/a", { n = 1 })
    client:put("k", "other", 1)
    local watch = assert(client:watch "box/")
    local first = watch:next()
    assert.same({ cursor = watch.cursor, snapshot = true, changes = { { key = "box/a", value = { n = 1 } } } }, first)
    client:fail("k", "box/b")
    client:put("k", "other", 2)
    client:put("k", "box/a", false)
    client:put("k", "box/a", nil)
    client:put("k", "box/c", "soon gone", 0.05)
    assert.same({ "box/a=false", "box/a=nil", "box/c=soon gone", "box/c=nil" }, take(watch, 4))
  end)

  it("gives every version that the calls of one commit wrote, live and from the log after a restart", function()
    local watch, expected = assert(client:watch "box/"), {}
    local cursor, applied = watch:next().cursor, member:metrics().applied
    local peer <close> = rpc.peer(member:address())
    for i = 1, 100 do
      local row = i % 2 == 0 and "box/a" or "box/b"
      peer:notify("add", { "k", row })
      peer:notify("fail", { "k", row })
      expected[i] = ("%s=%d"):format(row, (i + 1) // 2)
    end
    assert.same(expected, take(watch, 100))
    assert.is_true(member:metrics().applied < applied + 100)
    restart()
    assert.same(expected, take(assert(client:watch("box/", { after = cursor })), 100))
    assert.equal(50, client:get("k", "box/a"))
  end)

  it("gives a write set that spans several entries as one batch, and keeps nothing for a slow watcher", function()
    write_set.limits = { segment = 20000, fragment = 8000 }
    local live, slow = assert(client:watch "box/"), assert(client:watch "box/")
    live:next()
    slow:next()
    local next_batch = task.spawn(live.next, live)
    wait.till(function()
      return member:metrics().watchers == 1
    end)
    for _ = 1, 5 do
      client:fill("k", "box/", 300, 1000)
    end
    assert.equal(300, #next_batch:join().changes)
    assert.is_true(member.watchers.bytes <= 256 << 10)
    assert.equal(1500, #take(slow, 1500))
    assert.is_true(member:metrics().watch_log_reads > 0)
  end)

  it("refuses what it cannot deliver, and says why", function()
    local cursor = assert(client:watch "box/"):next().cursor
    assert.same({ "EINVAL", "EINVAL", "EINVAL", "EINVAL", "EINVAL" }, {
      code_of "", code_of(7), code_of("box/" .. ("x"):rep(1024)), code_of("box/", { after = "yesterday" }),
      code_of("box/", { key = "k" }),
    })
    client:put("k", "box/a", 1)
    assert.same({ "ECURSOR", "ECURSOR", "ECURSOR" }, {
      code_of("box/", { after = "1000000-1" }), code_of("box/", { after = member:metrics().applied .. "-1" }),
      code_of("box/", { after = cursor .. "-g1" }),
    })
    history.limits = { batch = 1000 }
    local watch = assert(client:watch("box/", { after = cursor }))
    client:fill("k", "box/", 2, 1000)
    assert.same({ "box/a=1" }, take(watch, 1))
    assert.matches("one commit has changed more than 1000 bytes", select(2, watch:next()).message)
    assert.equal("EMSGSIZE", code_of "box/")
    watchers.limits = { watchers = 0 }
    local peer <close> = rpc.peer(member:address())
    assert.equal("EBUSY", select(2, peer:call("service.watch", { "box/" })).code)
    assert.equal("EINVAL", select(2, peer:call("service.watch", { "box/", { afer = cursor } })).code)
  end)

  it("gives rows of any depth that can be stored, and tells other clients how to get them", function()
    local watch, value = assert(client:watch "box/"), "core"
    watch:next()
    for _ = 1, 32 do
      value = { value }
    end
    assert.is_nil(select(2, client:nest("k", "box/deep", "core", 32)))
    assert.same({ { key = "box/deep", value = value } }, assert(watch:next()).changes)
    assert.same({ { key = "box/deep", value = value } }, assert(client:watch "box/"):next().changes)
    local peer <close> = rpc.peer(member:address())
    assert.matches("option `packed`", select(2, peer:call("service.watch", { "box/" })).message)
  end)

  it("needs the permission for all keys under the prefix, and ends when that is revoked", function()
    assert(client:call("service.acl", { "SETUSER", "ann", "on", ">secret", "+@read", "~box/ann/*", "~box/" }))
    local ann <close> = service.connect({ member:address() }, { user = "ann", password = "secret" })
    assert.equal("EPERM", select(2, ann:watch "box/").code)
    local watch = assert(ann:watch "box/ann/")
    watch:next()
    local waiting = task.spawn(watch.next, watch)
    wait.till(function()
      return member:metrics().watchers == 1
    end)
    assert(client:call("service.acl", { "SETUSER", "ann", "-service.watch" }))
    assert.equal("EPERM", select(2, waiting:join()).code)
  end)

  it("sends server-sent events, continues after Last-Event-ID, and forgets a client that leaves", function()
    local function open(query, headers)
      return assert(http.get(("http://%s/service.watch?%s"):format(web, query), { headers = headers, stream = true }))
    end
    local function event_of(response)
      local text = ""
      while not text:find "\n\n" do
        text = text .. assert(response:read())
      end
      return json.decode(text:match "data: ([^\n]*)"), text:match "id: ([^\n]*)"
    end
    client:put("k", "box/a", 1)
    local response = open "prefix=box/"
    assert.equal("text/event-stream", response.headers["content-type"])
    local first, id = event_of(response)
    assert.same({ cursor = id, snapshot = true, changes = { { key = "box/a", value = 1 } } }, first)
    client:put("k", "box/a", nil)
    assert.same({ { key = "box/a" } }, event_of(response).changes)
    response:close()
    wait.till(function()
      return member:metrics().watchers == 0
    end)
    response = open("prefix=box/", { ["Last-Event-ID"] = id })
    assert.same({ { key = "box/a" } }, event_of(response).changes)
    client:put("k", "box/b", "\xff")
    assert.equal("ERESULT", event_of(response).code)
    response:close()
    for query, status in pairs { ["prefix=secret"] = 400, ["prefix=box/&after=99999-1"] = 410 } do
      local refused <close> = open(query)
      assert.equal(status, refused.status)
    end
  end)

  it("queues little for a client of server-sent events that does not read, and loses nothing", function()
    local response <close> = assert(http.get(("http://%s/service.watch?prefix=box/"):format(web), {
      stream = true, max_body = 1 << 30,
    }))
    local count = 0
    repeat -- until the kernel's buffers are full, and the member stops following for this client
      client:fill("k", "box/", 1, 1 << 19)
      count = count + 1
      wait.turns(5)
    until member:metrics().watch_changes < count - 2 or count == 200
    assert.is_true(count < 200)
    client:put("k", "box/~", 1)
    for piece in response:chunks() do
      if piece:find "~" then
        break
      end
    end
    assert.equal(count + 1, member:metrics().watch_changes)
  end)

  it("leaves the name to a service that has an operation `watch`", function()
    local file = tmp.write(tmp.dir() .. "/old.lua",
      'return require("lunode.service").define { name = "old", read = { watch = function(_, n) return n + 1 end } }')
    local old = assert(service.start(file, { dir = tmp.dir() .. "/data", listen = "127.0.0.1:0" }))
    local own <close> = service.connect { old:address() }
    assert.equal(2, own:watch(1))
    old:close()
    assert.error_matches(function()
      service.define { name = "a", watch = { "" }, read = { watch = print } }
    end, "cannot have an operation of that name")
  end)
end)

describe("a watch in a cluster", function()
  local COUNT = 40

  -- Each value of a counter must arrive once, in order.
  local function follow(world, addresses, key)
    local seen = {}
    local state = mailbox.spawn(world, addresses, function(client)
      for batch in assert(client:watch("box/", { key = key })) do
        seen.has_snapshot = true
        for _, change in ipairs(batch.changes) do
          assert(change.value == #seen + 1, ("%s follows %d"):format(change.value, #seen))
          seen[#seen + 1] = change.value
        end
        if #seen == COUNT then
          return
        end
      end
    end)
    assert(world:run_until(function() return seen.has_snapshot end, 30))
    return state
  end

  local function count(world, addresses)
    return mailbox.spawn(world, addresses, function(client, tasks)
      local added = 0
      while added < COUNT do
        local ok, err = client:add("k", "box/n")
        assert(ok or err.code == "ENOSPC" and err.definite, err) -- the client does not retry on a full disk
        added = added + (ok and 1 or 0)
        tasks.sleep(0.4)
      end
    end)
  end

  sim_it("has no gap and no duplicate under a fault swarm", { seeds = 1, full = 100 }, function(world)
    local addresses = mailbox.simulate(world, 3)
    local first, second = follow(world, addresses), follow(world, { addresses[3], addresses[2] })
    count(world, addresses)
    mailbox.swarm(world, { "n1", "n2", "n3" }, function()
      return first.done and second.done
    end)
    assert.is_true(first.done and second.done)
  end)

  sim_it("has none while its slot moves there and back, also from an old cursor", { seeds = 1, full = 20 },
    function(world)
      local addresses, _, groups = mailbox.simulate(world, { g1 = 1, g2 = 1 })
      local cursor = mailbox.run(world, addresses, function(client)
        assert(select(2, client:watch "box/").code == "EINVAL")
        return assert(client:watch("box/", { key = "k" })):next().cursor
      end)
      local first, second = follow(world, { addresses[1] }, "k"), follow(world, { addresses[2] }, "k")
      count(world, addresses)
      for _, group in ipairs { "g2", "g1", "g2" } do
        world:run(2)
        groups:order("move", tostring(slot.of "k"), group)
        assert(world:run_until(function() return groups:are_settled() end, 60))
      end
      mailbox.await(world, first)
      mailbox.await(world, second)
      world:kill "g1-1"
      world:restart "g1-1"
      local replayed = mailbox.run(world, { addresses[2] }, function(client)
        return take(assert(client:watch("box/", { key = "k", after = cursor })), COUNT)
      end)
      assert.same({ COUNT, "box/n=1", "box/n=" .. COUNT }, { #replayed, replayed[1], replayed[COUNT] })
    end)

  sim_it("leaves a member that is cut off from the others, and outlasts a long silence", { seeds = 1 }, function(world)
    local addresses = mailbox.simulate(world, 3)
    local watcher = follow(world, addresses)
    world:run(20)
    world:partition { { "n1" }, { "n2", "n3" } }
    count(world, { addresses[2], addresses[3] })
    mailbox.await(world, watcher)
  end)

  sim_it("refuses a cursor whose entries have been compacted", { seeds = 1 }, function(world)
    world:on_load(function(_, name, module)
      local open = name == "lunode.runtime.member" and module.open
      if open then
        function module.open(given, options)
          given.log_keep, options.segment_size = 1, 4096
          return open(given, options)
        end
      end
    end)
    local addresses = mailbox.simulate(world, 1)
    local cursor = mailbox.run(world, addresses, function(client)
      local first = assert(client:watch "box/"):next()
      for _ = 1, 50 do
        client:fill("k", "box/", 1, 1000)
      end
      return first.cursor
    end)
    world:get("n1"):signal "TERM" -- it flushes the store, so the log may go
    world:run(5)
    world:restart "n1"
    world:run(5)
    local err = mailbox.run(world, addresses, function(client)
      return select(2, client:watch("box/", { after = cursor }))
    end)
    assert.equal("ECURSOR", err.code)
    assert.matches("too old.*watch again without one", err.message)
  end)
end)
