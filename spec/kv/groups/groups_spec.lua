-- Three groups that share the slots, over real sockets: what clients see of them.

local groups = require "spec.support.groups"
local in_task = require "spec.support.in_task"
local libraries = require "spec.support.libraries"
local lunode_redis = require "lunode.redis"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local resp = require "lunode.resp"
local script_runner = require "lunode.kv.commands.script_runner"
local wait = require "lunode.test.wait"

local three -- of them, for all examples

setup(function()
  three = groups.start(3, nil, false)
  for _, node in ipairs(three.nodes) do -- they connect to each other, for each protocol and for scripts' messages
    redis.connect(node.host, node.port):pipeline {
      { "DBSIZE" }, { "EVAL", "return redis.call('PUBLISH', 'none', '')", 0 }, { "HELLO", 3 }, { "DBSIZE" },
      { "SCRIPT", "KILL" }, { "FUNCTION", "KILL" },
    }
  end
end)

describe("a client that knows no cluster", function()
  local steps, first_steps = script_runner.STEPS, script_runner.FIRST_STEPS
  local runner, killer

  before_each(function()
    script_runner.STEPS, script_runner.FIRST_STEPS = 1 << 50, 100000 -- the script outlasts the slowest kill
    runner = redis.connect(three.nodes[2].host, three.nodes[2].port)
    killer = redis.connect(three.nodes[1].host, three.nodes[1].port)
  end)

  after_each(function()
    script_runner.STEPS, script_runner.FIRST_STEPS = steps, first_steps
  end)

  local function kills_in_each_group(kind, ...)
    assert.matches("^NOTBUSY", killer:call(kind, "KILL").err)
    for i, key in ipairs { "b", "c", "a" } do
      local words = { ... }
      words[#words + 1] = key
      runner:send(resp.command(table.unpack(words)))
      wait.till(function()
        return three.nodes[i].lasting
      end)
      assert.same({ ok = "OK" }, killer:call(kind, "KILL"))
      assert.matches("Script killed by user", runner:reply().err)
    end
  end

  it("ends a script in any group with SCRIPT KILL", function()
    kills_in_each_group("SCRIPT", "EVAL", "while true do end", "1")
  end)

  it("ends a function in any group with FUNCTION KILL", function()
    runner:call("FUNCTION", "LOAD", "#!lua name=spin\nredis.register_function('spin', function() while 1 do end end)")
    kills_in_each_group("FUNCTION", "FCALL", "spin", "1")
    runner:call("FUNCTION", "DELETE", "spin")
  end)

  it("ends a script that began while its previous command was waiting", function()
    local node = three.nodes[1]
    killer:send(resp.command("BLPOP", "{b}empty", "0") .. resp.command("SCRIPT", "KILL"))
    local session = wait.till(function()
      for _, one in ipairs(node:list_sessions()) do
        if one.blocked then
          return one
        end
      end
    end)
    runner:send(resp.command("EVAL", "while true do end", "1", "b"))
    wait.till(function()
      return node.lasting
    end)
    node.blocking:unblock(session, "TIMEOUT")
    killer:reply()
    assert.same({ ok = "OK" }, killer:reply())
    assert.matches("Script killed by user", runner:reply().err)
  end)
end)

describe("clients of Redis Cluster, at any node's second port,", function()
  it("are redis-cli -c", function()
    for key, port in pairs { a = three.redirecting[1], b = three.redirecting[2], c = three.redirecting[3] } do
      local _, out = process.run { "redis-cli", "-c", "-p", tostring(port), "SET", key, "1" }
      assert.equal("OK\n", out)
    end
  end)

  it("are lunode.redis", function()
    in_task(function()
      local r <close> = lunode_redis.connect("127.0.0.1:" .. three.redirecting[2], { cluster = true })
      for i = 1, 30 do
        assert.equal(i, r:incrby("lunode:" .. i, i))
      end
      assert.same({ "1", "2", "3" }, { r:get "lunode:1", (r:get "lunode:2"), (r:get "lunode:3") })
    end)
  end)

  for name, file in pairs { ["python3-redis"] = "redis_py_groups.py", ["npm's ioredis"] = "ioredis_groups.js" } do
    it("are " .. name, function()
      local program, why = libraries.program(file)
      if not program then
        return pending(why)
      end
      program:start("127.0.0.1", three.redirecting[3])
      program:finish()
    end)
  end
end)

describe("clients that know no cluster, at any node,", function()
  local clients -- one at each node

  -- In another group, for clients that have left.
  local function until_nobody_listens()
    wait.till(function()
      local count = 0
      for _, node in ipairs(three.nodes) do
        for _, session in ipairs(node:list_sessions()) do
          count = count + (session.is_node and (session.tracking or session.subscriptions) and 1 or 0)
        end
      end
      return count == 0
    end)
  end

  before_each(function()
    clients = {}
    for i, node in ipairs(three.nodes) do
      clients[i] = redis.connect(node.host, node.port)
    end
    clients[1]:call "FLUSHALL"
  end)

  it("have the replies in the order of their commands, whichever groups they are for", function()
    for n, client in ipairs(clients) do
      local commands = {}
      for i = 1, 300 do
        local key = ("%d:%d"):format(n, i % 50)
        table.move({ { "APPEND", key, "x" }, { "ECHO", i }, { "STRLEN", key } }, 1, 3, #commands + 1, commands)
      end
      local replies, counts = client:pipeline(commands), {}
      for i = 1, 300 do
        local key = i % 50
        counts[key] = (counts[key] or 0) + 1
        assert.same({ counts[key], tostring(i), counts[key] }, { table.unpack(replies, 3 * i - 2, 3 * i) })
      end
    end
  end)

  it("have transactions about one slot, and WATCH", function()
    for _, key in ipairs { "a", "b", "c" } do -- one of each group
      local client, other = clients[1], clients[2]
      assert.same({ { ok = "OK" }, { ok = "QUEUED" }, { ok = "QUEUED" }, { 1, "1" } },
        client:pipeline { { "MULTI" }, { "INCR", key }, { "GET", key }, { "EXEC" } })
      client:call("WATCH", key)
      other:call("INCR", key)
      assert.same({ { ok = "OK" }, { ok = "QUEUED" }, resp.null },
        client:pipeline { { "MULTI" }, { "INCR", key }, { "EXEC" } })
      client:call("WATCH", key)
      assert.same({ { ok = "OK" }, { ok = "QUEUED" }, { 3 } },
        client:pipeline { { "MULTI" }, { "INCR", key }, { "EXEC" } })
    end
    local replies = clients[1]:pipeline { { "MULTI" }, { "INCR", "a" }, { "INCR", "b" }, { "EXEC" } }
    assert.matches("^CROSSSLOT .* {tag} .* %-%-cross%-slot no$", replies[4].err)
    assert.matches("^CROSSSLOT .* prefix {app} does$", clients[1]:call("EVAL", "return 1", 2, "a", "b").err)
    local refused = clients[1]:call("GEORADIUS", "a", 0, 0, 1, "km", "STORE", "b")
    assert.matches("^CROSSSLOT", refused.err)
  end)

  it("wait for elements, and what they send meanwhile waits, too", function()
    for _, key in ipairs { "la", "lb", "lc", "ld" } do
      local client, other = clients[1], clients[3]
      client:send(resp.command("GET", "b") .. resp.command("BLPOP", key, 20) .. resp.command("RPUSH", key, "next")
        .. resp.command("BLPOP", key, 20))
      assert.equal(resp.null, client:reply())
      assert.equal(1, other:call("RPUSH", key, "job"))
      assert.same({ { key, "job" }, 1, { key, "next" } }, { client:reply(), client:reply(), client:reply() })
    end
  end)

  it("are listed, woken and ended where they have connected, wherever they wait", function()
    for _, key in ipairs { "la", "lb", "lc", "ld" } do
      local client, other = clients[1], clients[2]
      local id, admin = client:call("CLIENT", "ID"), redis.connect(three.nodes[1].host, three.nodes[1].port)
      local woken = { err = "UNBLOCKED client unblocked via CLIENT UNBLOCK" }
      for how, reply in pairs { TIMEOUT = resp.null, ERROR = woken } do
        client:send(resp.command("BLPOP", key, 0) .. resp.command("ECHO", "next"))
        wait.till(function()
          return admin:call("CLIENT", "LIST", "ID", id):find " flags=b .* cmd=blpop "
        end)
        assert.equal(1, admin:call("CLIENT", "UNBLOCK", id, how))
        assert.same({ reply, "next" }, { client:reply(), client:reply() })
        assert.equal(0, admin:call("CLIENT", "UNBLOCK", id))
      end
      client:send(resp.command("BLPOP", key, 0))
      assert.equal(1, admin:call("CLIENT", "KILL", "ID", id))
      client:wait_closed()
      wait.till(function()
        return three.nodes[1].blocking.count + three.nodes[2].blocking.count + three.nodes[3].blocking.count == 0
      end)
      assert.equal(1, other:call("RPUSH", key, "stays"))
      assert.same({ key, "stays" }, other:call("BLPOP", key, 0))
      clients[1] = redis.connect(three.nodes[1].host, three.nodes[1].port)
    end
    assert.matches("name=g1/n1", clients[2]:call("CLIENT", "LIST", "TYPE", "master"))
  end)

  it("may cache what they read, and are told when it changes", function()
    for _, modes in ipairs { {}, { "OPTIN" }, { "BCAST", "PREFIX", "t" } } do
      local client, other = redis.connect(three.nodes[1].host, three.nodes[1].port), clients[2]
      client:call("HELLO", 3)
      assert.same({ ok = "OK" }, client:call("CLIENT", "TRACKING", "ON", table.unpack(modes)))
      local told = {}
      local function until_pong()
        client:send(resp.command("PING", "pong"))
        for reply in client.reply, client do
          if reply == "pong" then
            return
          end
          local keys = reply.kind == "push" and reply[2] ~= resp.null and reply[2] or {}
          table.move(keys, 1, #keys, #told + 1, told)
        end
      end
      for _, key in ipairs { "ta", "tb", "tc", "td" } do
        if modes[1] == "OPTIN" then
          client:call("CLIENT", "CACHING", "YES")
        end
        client:send(resp.command("GET", key))
        wait.till(function() -- messages that all may have changed can be between
          return client:reply() == resp.null
        end)
        other:call("SET", key, "1")
        wait.till(function()
          until_pong()
          return told[#told] == key
        end)
        other:call("SET", key, "2")
      end
      wait.till(function()
        until_pong()
        return modes[1] ~= "BCAST" or told[#told - 1] == "td" -- there, whether it has been read or not
      end)
      assert.is_true(modes[1] == "BCAST" or #told == 4)
      client:close()
      clients[1]:call "FLUSHALL"
    end
    until_nobody_listens()
  end)

  it("hear shard channels and keyspace events of all groups", function()
    for _, node in ipairs(three.nodes) do
      redis.connect(node.host, node.port):call("CONFIG", "SET", "notify-keyspace-events", "Kg$")
    end
    local client, other = clients[1], clients[2]
    assert.same({ "psubscribe", "__keyspace*", 1 }, client:call("PSUBSCRIBE", "__keyspace*"))
    for _, key in ipairs { "ea", "eb", "ec" } do
      assert.same({ ok = "OK" }, other:call("SET", key, "1"))
      assert.same({ "pmessage", "__keyspace*", "__keyspace@0__:" .. key, "set" }, client:reply())
      assert.same({ "ssubscribe", key }, { table.unpack(client:call("SSUBSCRIBE", key), 1, 2) })
      assert.equal(1, other:call("SPUBLISH", key, "hello"))
      assert.same({ "smessage", key, "hello" }, client:reply())
    end
    client:close()
    until_nobody_listens()
    assert.same({ 0, 0, 0 },
      { other:call("SPUBLISH", "ea", "?"), other:call("SPUBLISH", "eb", "?"), (other:call("SPUBLISH", "ec", "?")) })
  end)

  it("hear what is published on any node", function()
    local subscriber = clients[3]
    subscriber:call("SUBSCRIBE", "news")
    assert.equal(1, clients[1]:call("PUBLISH", "news", "hello"))
    assert.same({ "message", "news", "hello" }, subscriber:reply())
    for _, key in ipairs { "a", "b", "c" } do -- where a transaction or a script runs makes no difference
      clients[1]:pipeline { { "MULTI" }, { "SET", key, "1" }, { "PUBLISH", "news", key }, { "EXEC" } }
      assert.same({ "message", "news", key }, subscriber:reply())
      clients[1]:call("EVAL", "return redis.call('PUBLISH', 'news', KEYS[1] .. '!')", 1, key)
      assert.same({ "message", "news", key .. "!" }, subscriber:reply())
    end
  end)

  it("are npm's BullMQ with a prefix, whose connections are killed", function()
    local program, why = libraries.program("bullmq.js", "bullmq")
    if not program then
      return pending(why)
    end
    local node = groups.start(3).nodes[1] -- its own: whatever connections its jobs need end with them
    program:start(node.host, node.port, "{work}")
    program:finish(function()
      assert.is_true(redis.connect(node.host, node.port):call("CLIENT", "KILL", "TYPE", "normal") > 0)
    end)
    assert.equal(1, program.requests)
  end)

  it("learn that a transaction is not about all keys", function()
    for _, words in ipairs { { "DBSIZE" }, { "FLUSHALL" }, { "KEYS", "*" }, { "SCRIPT", "FLUSH" } } do
      local replies = clients[1]:pipeline { { "MULTI" }, words, { "EXEC" } }
      assert.matches("^CROSSSLOT " .. table.concat(words, " ", 1, words[1] == "SCRIPT" and 2 or 1)
        .. " applies to all groups", replies[2].err)
      assert.matches("^EXECABORT", replies[3].err)
    end
  end)

  it("have commands about several keys, and about all", function()
    local client, words = clients[2], { "MSET" }
    for i = 1, 100 do
      words[2 * i], words[2 * i + 1] = "k" .. i, tostring(i)
    end
    assert.same({ ok = "OK" }, client:call(table.unpack(words)))
    assert.same({ "3", resp.null, "1", "2", "3" }, client:call("MGET", "k3", "none", "k1", "k2", "k3"))
    assert.same({ 100, 3, 2, 1 }, { client:call "DBSIZE", client:call("EXISTS", "k1", "k2", "k2", "none"),
      client:call("DEL", "k1", "k2", "none"), client:call("UNLINK", "k3") })
    local cursor, found = "0", {}
    repeat
      local page = client:call("SCAN", cursor, "COUNT", 7)
      cursor = page[1]
      table.move(page[2], 1, #page[2], #found + 1, found)
    until cursor == "0"
    local all = client:call("KEYS", "*")
    table.sort(found)
    table.sort(all)
    assert.equal(97, #found)
    assert.same(found, all)
    local sha = client:call("SCRIPT", "LOAD", "return redis.call('GET', KEYS[1])")
    for i = 4, 9 do
      assert.equal(tostring(i), clients[i % 3 + 1]:call("EVALSHA", sha, 1, "k" .. i))
    end
    assert.same({ 1, 0 }, clients[3]:call("SCRIPT", "EXISTS", sha, ("0"):rep(40)))
    client:call "FLUSHALL"
    assert.same({ 0, resp.null }, { clients[1]:call "DBSIZE", clients[1]:call "RANDOMKEY" })
  end)
end)
