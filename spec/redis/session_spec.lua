-- lunode.redis against a real redis-server: authentication, reconnects, blocking commands, values and Redis Cluster.

local cleanup = require "lunode.test.cleanup"
local client = require "lunode.redis"
local json = require "lunode.json"
local misuse = require "spec.support.misuse"
local msgpack = require "lunode.msgpack"
local redis = require "spec.support.redis"
local redis_cluster = require "spec.support.redis_cluster"
local resp = require "lunode.resp"
local task = require "lunode.task"
local wait = require "lunode.test.wait"

local function connect(server, options)
  local r = client.connect("127.0.0.1:" .. server.port, options)
  cleanup.add(function()
    r:close()
  end)
  return r
end

local function code_of(_, _, code)
  return code
end

describe("lunode.redis", function()
  local server, admin

  before_each(function()
    server = redis.server()
    admin = connect(server, { timeout = 30 })
    assert(admin:acl("SETUSER", "alice", "on", ">right", "~*", "&*", "+@all"))
  end)

  -- Closes all other connections, and waits until a client has connected again.
  local function cut()
    assert(admin:client("KILL", "SKIPME", "yes") > 0)
    wait.till(function()
      return admin:info("clients"):find "connected_clients:2"
    end)
  end

  local function until_blocked(count)
    wait.till(function()
      return admin:info("clients"):find("blocked_clients:" .. count)
    end)
  end

  describe("with credentials that the server refuses", function()
    it("sends no command as the default user", function()
      for _, options in ipairs {
        { user = "alice", password = "wrong" }, { user = "alice" }, { user = "nobody", password = "right" },
        { user = "alice", password = "wrong", cluster = true },
      } do
        local r = connect(server, options)
        assert.equal("WRONGPASS", code_of(r:set("k", 1)))
        assert.equal("WRONGPASS", code_of(r:pipeline { { "SET", "k", 1 }, { "PING" } }))
      end
      assert.equal(0, admin:exists "k")
    end)

    it("recovers when the client or the server changes the password", function()
      local r = connect(server, { user = "alice", password = "right" })
      assert.equal("alice", r:acl "WHOAMI")
      admin:acl("SETUSER", "alice", "resetpass", ">new")
      admin:client("KILL", "USER", "alice")
      wait.till(function()
        return code_of(r:set("k", 1)) == "WRONGPASS"
      end)
      assert.equal(0, admin:exists "k")
      assert.equal("OK", r:auth("alice", "new"))
      local early = connect(server, { user = "alice", password = "next" })
      assert.equal("WRONGPASS", code_of(early:ping()))
      admin:acl("SETUSER", "alice", ">next")
      wait.till(function()
        return early:acl "WHOAMI" == "alice"
      end)
    end)
  end)

  describe("after a reconnect", function()
    local function state(r)
      local info = r:client "INFO"
      return { info:match "name=(%S*).* flags=(%S+) db=(%d+) sub=(%d+) .* user=(%S+) .*resp=(%d)" }
    end

    for name, commands in pairs {
      ["single commands"] = { { "AUTH", "alice", "right" }, { "select", 3 }, { "CLIENT", "setname", "worker" },
        { "CLIENT", "NO-EVICT", "on" }, { "CLIENT", "TRACKING", "on" }, { "SUBSCRIBE", "a", "b", "c" },
        { "UNSUBSCRIBE", "b" } },
      HELLO = { { "HELLO", 2, "AUTH", "alice", "right", "SETNAME", "old" } },
      ["a transaction"] = { { "MULTI" }, { "SELECT", 4 }, { "SELECT", 99 }, { "EXEC" }, { "MULTI" }, { "SELECT", 5 },
        { "DISCARD" } },
      -- Redis 8.0 does not answer a failed AUTH that follows other commands in a pipeline.
      ["commands of which some failed"] = { { "AUTH", "alice", "wrong" }, { "SELECT", 2 }, { "SELECT", 99 } },
    } do
      it("has the state that was set by " .. name, function()
        local r = connect(server)
        local initial = state(r)
        assert(r:pipeline(commands))
        local before = state(r)
        assert.are_not.same(initial, before)
        cut()
        assert.same(before, state(r))
      end)
    end

    it("has the state of its options after RESET", function()
      local r = connect(server, { user = "alice", password = "right" })
      local initial = state(r)
      r:select(3)
      assert.equal("RESET", r:reset())
      assert.same(initial, state(r))
      cut()
      assert.same(initial, state(r))
    end)

    it("sends nothing if the database cannot be selected", function()
      local r = connect(server, { user = "alice", password = "right" })
      r:select(3)
      admin:acl("SETUSER", "alice", "-select")
      admin:client("KILL", "USER", "alice")
      wait.till(function()
        return code_of(r:set("k", 1)) == "NOPERM"
      end)
      assert.equal(0, admin:exists "k")
    end)

    for _, cluster in ipairs { false, true } do
      it("does not commit without its WATCH" .. (cluster and ", in cluster mode" or ""), function()
        local r = connect(server, { cluster = cluster })
        r:watch "k"
        cut()
        r:watch "other"
        assert.same({ "OK", "QUEUED", resp.null }, r:pipeline { { "MULTI" }, { "SET", "k", 1 }, { "EXEC" } })
        assert.equal(0, admin:exists "k")
        r:watch "k"
        assert.same({ "OK" }, r:pipeline { { "MULTI" }, { "SET", "k", 1 }, { "EXEC" } }[3])
      end)
    end

    it("executes no part of an open transaction", function()
      local r = connect(server)
      for _, last in ipairs { "EXEC", "DISCARD" } do
        r:multi()
        r:set("a", 1)
        cut()
        assert.equal("EXECABORT", code_of(r:set("b", 1)))
        assert.equal(last == "EXEC" and "EXECABORT" or nil, code_of(r:call(last)))
        assert.equal(0, r:dbsize())
      end
    end)

    it("executes no part of a transaction whose MULTI failed", function()
      local r = connect(server, { user = "alice", password = "next" })
      assert.is_nil((r:multi()))
      admin:acl("SETUSER", "alice", ">next")
      wait.till(function()
        return code_of(r:set("a", 1)) ~= "WRONGPASS"
      end)
      assert.equal("EXECABORT", code_of(r:exec()))
      assert.equal(0, r:dbsize())
    end)
  end)

  for _, cluster in ipairs { false, true } do
    describe("that tasks share" .. (cluster and ", in cluster mode," or ""), function()
      local r

      before_each(function()
        r = connect(server, { cluster = cluster, timeout = 30 })
      end)

      it("keeps other tasks' commands out of a transaction", function()
        local early = task.spawn(r.set, r, "name", "ann") -- it still waits for the connection at MULTI
        task.yield()
        r:multi()
        r:incr "visits"
        local reader, writer = task.spawn(r.get, r, "name"), task.spawn(r.set, r, "order", "paid")
        admin:ping()
        r:discard()
        assert.same({ "OK", "ann", "OK" }, { early:join(), reader:join(), (writer:join()) })
        assert.same({ "paid", resp.null }, admin:mget("order", "visits"))
      end)

      it("runs optimistic transactions one after another, in turn", function()
        local workers, order = {}, {}
        for i = 1, 3 do
          workers[i] = task.spawn(function()
            for _ = 1, 3 do
              r:watch "n"
              local n = (r:get "n" or 0) + 1
              r:multi()
              r:set("n", n)
              assert.same({ "OK" }, r:exec())
              order[#order + 1] = i
            end
          end)
        end
        for _, worker in ipairs(workers) do
          worker:join()
        end
        assert.same({ "9", "123123123" }, { admin:get "n", table.concat(order) })
      end)

      it("lets other tasks' commands pass a WATCH", function()
        r:watch "k"
        assert.equal("OK", task.spawn(r.set, r, "k", 1):join())
        assert.equal(resp.null, r:pipeline { { "MULTI" }, { "SET", "k", 2 }, { "EXEC" } }[3])
      end)

      it("discards the transaction of a task that ends", function()
        task.spawn(r.pipeline, r, { { "MULTI" }, { "SET", "a", 1 } }):join()
        assert.equal(0, r:exists "a")
        local failing = task.spawn(function()
          r:watch "b"
          error "a bug"
        end)
        assert.is_false(pcall(failing.join, failing))
        admin:set("b", 1)
        assert.same({ 2 }, r:pipeline { { "MULTI" }, { "INCR", "b" }, { "EXEC" } }[3])
      end)

      it("keeps the WATCH of a task that returns for the next transaction", function()
        task.spawn(r.watch, r, "b"):join()
        admin:set("b", 1)
        assert.equal(resp.null, r:pipeline { { "MULTI" }, { "INCR", "b" }, { "EXEC" } }[3])
        assert.same({ 2 }, r:pipeline { { "MULTI" }, { "INCR", "b" }, { "EXEC" } }[3])
      end)

      it("takes the calls of send as one caller", function()
        local result
        for _, command in ipairs { { "MULTI" }, { "INCR", "n" }, { "EXEC" } } do
          r:send(function(reply) result = reply end, table.unpack(command))
        end
        task.yield()
        assert.equal("1", r:get "n")
        assert.same({ 1 }, result)
      end)
    end)
  end

  it("sends nothing for a task that has waited too long for another's transaction", function()
    local r = connect(server, { timeout = 0.2 })
    wait.till(function() return r:multi() end)
    assert.matches("^not sent", (select(2, task.spawn(r.incr, r, "n"):join())))
    assert.matches("cannot begin", (select(2, task.spawn(pcall, r.multi, r):join())))
    r:exec()
    assert.equal(0, admin:exists "n")
  end)

  it("lets another task's transaction begin after UNWATCH", function()
    local r = connect(server, { timeout = 30 })
    r:watch "n"
    r:unwatch()
    assert.same({ 1 }, task.spawn(r.pipeline, r, { { "MULTI" }, { "INCR", "n" }, { "EXEC" } }):join()[3])
  end)

  for _, cluster in ipairs { false, true } do
    describe("with a WATCH that outlasts the timeout" .. (cluster and ", in cluster mode," or ""), function()
      local INCREMENT = { { "MULTI" }, { "INCR", "n" }, { "EXEC" } }
      local r

      -- On a busy machine, a call may miss the short timeout. These can be repeated.
      local function watch()
        wait.till(function() return r:watch "n" end)
      end

      local function take_over()
        wait.till(function() return task.spawn(r.pipeline, r, { { "MULTI" }, { "GET", "n" }, { "EXEC" } }):join() end)
      end

      before_each(function()
        r = connect(server, { cluster = cluster, timeout = 1 })
      end)

      it("lets other transactions run, and fails only its own next one", function()
        watch()
        take_over()
        watch() -- this does not make up for the time in which the key was not watched
        assert.same({ 1 }, task.spawn(r.pipeline, r, INCREMENT):join()[3])
        r:multi()
        r:incr "n"
        assert.is_nil((r:exec()))
        assert.same({ 2 }, r:pipeline(INCREMENT)[3])
      end)

      it("fails no transaction after UNWATCH", function()
        watch()
        take_over()
        r:unwatch()
        assert.same({ 1 }, r:pipeline(INCREMENT)[3])
      end)

      it("fails its task if that returns, because the caller may rely on the WATCH, and no other's EXEC", function()
        local reader = task.spawn(function()
          watch()
          take_over()
        end)
        local has_returned, err = pcall(reader.join, reader)
        assert.same({ 1 }, task.spawn(r.pipeline, r, INCREMENT):join()[3])
        assert.is_false(has_returned)
        assert.matches("UNWATCH", err)
      end)
    end)
  end

  describe("with a blocking command", function()
    -- A client with a short timeout, which is connected however busy the machine is.
    local function impatient()
      local r = connect(server, { timeout = 0.2 })
      wait.till(function()
        return r:ping()
      end)
      return r
    end

    for _, case in ipairs {
      { { "BLPOP", "jobs", 60 }, { "RPUSH", "jobs", "one" } },
      { { "blmpop", 0, 1, "jobs", "LEFT" }, { "RPUSH", "jobs", "one" } },
      { { "XREADGROUP", "GROUP", "block", "block", "BLOCK", 60000, "STREAMS", "s", ">" },
        { "XADD", "s", "*", "job", "one" } },
    } do
      it("waits past its own timeout for " .. case[1][1] .. ", and sends nothing else meanwhile", function()
        admin:xgroup("CREATE", "s", "block", "$", "MKSTREAM")
        local r = impatient()
        local worker = task.spawn(r.call, r, table.unpack(case[1]))
        until_blocked(1)
        assert.matches("not sent", select(2, r:incr "n"))
        admin:call(table.unpack(case[2]))
        assert.matches('"one"', json.encode((worker:join())))
        assert.equal(0, admin:exists "n")
      end)
    end

    it("leaves the next job in the list if its task is cancelled", function()
      local r = connect(server)
      r:select(2)
      local worker = task.spawn(r.blpop, r, "jobs", 0)
      until_blocked(1)
      worker:cancel()
      until_blocked(0)
      admin:pipeline { { "SELECT", 2 }, { "RPUSH", "jobs", "one" } }
      assert.equal("one", r:lpop "jobs")
    end)
  end)

  it("sends floats in their shortest exact form", function()
    for text, number in pairs {
      ["19.99"] = 19.99, ["0.30000000000000004"] = 0.1 + 0.2, ["3"] = 3.0, ["1000000000000000"] = 1e15,
      ["-inf"] = -math.huge, ["1e-07"] = 1e-7,
    } do
      assert.equal(text, admin:echo(number))
    end
  end)

  it("returns nulls that JSON and MessagePack can encode", function()
    admin:set("a", "1")
    assert.equal('["1",null]', json.encode((admin:mget("a", "none"))))
    assert.equal("\x92\xa11\xc0", msgpack.encode((admin:mget("a", "none"))))
  end)

  it("keeps replies and messages apart in RESP2", function()
    local r, heard = connect(server), nil
    r:hello(2)
    assert(r:subscribe("news", function(message) heard = message end))
    server:client():call("PUBLISH", "news", "one")
    assert.same({ "pong", "" }, r:ping())
    assert.equal("one", heard)
  end)

  it("refuses commands after which replies would not match", function()
    misuse("would get the wrong replies", function() admin:call("CLIENT", "REPLY", "SKIP") end)
    misuse("would get the wrong replies", function() admin:pipeline { { "monitor" } } end)
  end)
end)

-- The key "b" is on the first node, and "a" on the second.
it("a Redis Cluster client keeps transactions atomic, shares its settings, and survives a failover", function()
  local servers = redis_cluster.start(2, 1)
  local r, other = connect(servers[2], { cluster = true }), connect(servers[1], { cluster = true })

  r:multi()
  r:incr "b"
  r:incr "{b}2"
  assert.equal(0, other:exists "b")
  assert.same({ 1, 1 }, r:exec())
  local replies = r:pipeline { { "MULTI" }, { "INCR", "a" }, { "INCR", "b" }, { "EXEC" },
    { "GET", "a" }, { "GET", "b" } }
  assert.is_truthy(replies[4].err)
  assert.same({ resp.null, "1" }, { replies[5], replies[6] })
  r:watch "b"
  other:incr "b"
  assert.equal(resp.null, r:pipeline { { "MULTI" }, { "INCR", "b" }, { "EXEC" } }[3])
  assert.same({ 3 }, r:pipeline { { "WATCH", "b" }, { "MULTI" }, { "INCR", "b" }, { "EXEC" } }[4])

  r:client("SETNAME", "everywhere")
  r:get "b"
  assert.matches("name=everywhere", other:client "LIST")

  local heard
  assert(r:subscribe("news", function(message) heard = message end))
  assert(other:set("a", "old"))
  servers[2].process:kill "KILL"
  assert(servers[3]:client():call("CLUSTER", "FAILOVER", "TAKEOVER").ok)
  wait.till(function()
    other:publish("news", "still here")
    return heard
  end, 30)
  for i, each in ipairs { r, other } do
    wait.till(function()
      return each:set("a", i)
    end, 30)
    assert.equal(tostring(i), servers[3]:client():call("GET", "a"))
  end
end)
