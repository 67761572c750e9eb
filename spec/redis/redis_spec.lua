-- lunode.redis: against real servers, and against ones by hand, which also are in the simulator.

local cleanup = require "lunode.test.cleanup"
local client = require "lunode.redis"
local lunode = require "spec.support.lunode"
local misuse = require "spec.support.misuse"
local redis = require "spec.support.redis"
local resp = require "lunode.resp"
local wait = require "lunode.test.wait"

local function connect(server, options)
  local r = client.connect("127.0.0.1:" .. server.port, options)
  cleanup.add(function()
    r:close()
  end)
  return r
end

it("a Redis URL has a default port, may ask for TLS, and is not quoted in an error", function()
  local urls = require "lunode.redis.url"
  assert.same({ { address = "[::1]:6379", host = "::1", port = 6379 }, { tls = true } },
    { urls.parse("rediss://[::1]", { tls = false }, "f") })
  assert.same({ tls = { ca = "ca.pem" } }, select(2, urls.parse("rediss://db:65535", { tls = { ca = "ca.pem" } }, "f")))
  for _, url in ipairs { "http://db", "redis://", "redis://db/a", "redis://db?db=1", "redis://:sesame@db:65536" } do
    misuse("a URL must be", function() client.connect(url) end)
    assert.not_matches("sesame", (select(2, pcall(client.connect, url))))
  end
  client.connect("unix:///no/such/redis.sock"):close() -- no URL, but "unix:" and a path
  misuse("must be a table", function() client.connect("redis://db", 5) end)
end)

for kind, start in pairs {
  ["redis-server"] = function() return redis.server() end,
  ["lunode kv"] = function() return lunode.kv() end,
} do
  describe("a client of " .. kind, function()
    it("takes the user, the password and the database from a URL, and returns to them", function()
      local server = start()
      local admin = connect(server)
      admin:acl("setuser", "a:n", "on", ">p@/ w", "~*", "+@all")
      admin:acl("setuser", "default", ">plain")
      for url, expected in pairs {
        ["redis://a%%3An:p%%40%%2F%%20w@127.0.0.1:%d/3"] = "3 a:n", ["valkey://plain@localhost:%d"] = "0 default",
        ["REDIS://:plain@127.0.0.1:%d/"] = "0 default", ["redis://a%%3an:p@/ w@127.0.0.1:%d/0"] = "0 a:n",
      } do
        local r <close> = client.connect(url:format(server.port))
        for _ = 1, 2 do
          assert.equal(expected, ("%s %s"):format(assert(r:client "info"):match " db=(%d+) .* user=(%S+)"))
          r:select(5)
          r:reset()
        end
      end
      local overridden <close> = client.connect("redis://wrong@127.0.0.1:" .. server.port, { password = "plain" })
      assert.equal("PONG", overridden:ping())
    end)

    it("has its commands as methods, and their replies in Lua's terms", function()
      local r = connect(start())
      assert.equal("OK", r:set("k", "v"))
      assert.equal("v", r:get "k")
      assert.same({ n = 1 }, table.pack(r:get "none"))
      assert.equal(2, r:INCRBY("n", 2))
      assert.same({ "v", resp.null }, r:mget("k", "none"))
      local value, err, code = r:incr "k"
      assert.same({ "ERR value is not an integer or out of range", "ERR" }, { err, code })
      assert.is_nil(value)
      r:hset("h", "a", 1.5)
      assert.same({ a = "1.5" }, r:hgetall "h")
    end)

    it("sends many commands in one go", function()
      local r, commands = connect(start()), {}
      for i = 1, 1000 do
        commands[i] = { "INCRBY", "sum", i }
      end
      commands[1001] = { "LPUSH", "sum", "x" }
      local replies = r:pipeline(commands)
      assert.equal(500500, replies[1000])
      assert.is_truthy(replies[1001].err:find "^WRONGTYPE")
      assert.same({}, r:pipeline {})
    end)

    it("hears what is published, also after its connection was cut", function()
      local server = start()
      local r, heard = connect(server), {}
      assert.is_true(r:subscribe("news", function(message, channel)
        heard[#heard + 1] = channel .. ": " .. message
      end))
      assert.is_true(r:psubscribe("w*", function(message, channel)
        heard[#heard + 1] = channel .. "! " .. message
      end))
      local other = connect(server)
      other:publish("news", "one")
      other:publish("weather", "rain")
      wait.till(function() return #heard == 2 end)
      assert.same({ "news: one", "weather! rain" }, heard)
      assert.equal("PONG", r:ping()) -- replies still find those who wait for them
      other:client("KILL", "TYPE", "pubsub")
      wait.till(function()
        return other:publish("news", "again") == 1
      end)
      wait.till(function() return heard[3] end)
      assert.equal("news: again", heard[3])
      r:unsubscribe "news"
      assert.equal(0, other:publish("news", "nobody"))
    end)
  end)
end

it("a client gives its password with each connection", function()
  local server = redis.server()
  server:client():call("CONFIG", "SET", "requirepass", "hush")
  assert.equal("OK", connect(server, { password = "hush" }):set("a", 1))
  assert.equal("NOAUTH", select(3, connect(server):get "a"))
end)

describe_both("a client of a Redis server", function(world)
  local redis_of_world

  -- A server by hand: answers as `answer(name, …)` says.
  local function serve(answer)
    redis_of_world = world:require "lunode.redis"
    local conns = {}
    local server = assert(world.tcp_server.listen(world.address, 0, {
      decoder = "resp",
      protocol = 3,
      on_connect = function(conn)
        conns[#conns + 1] = conn
      end,
      on_message = function(_, name, ...)
        name = name:upper()
        if name == "HELLO" then
          return resp.map { "proto", 3 }
        end
        return answer(name, ...)
      end,
    }))
    local _, port = server:sock()
    return ("%s:%d"):format(world.address, port), server, conns
  end

  it("says that an outcome is not known where the connection is lost, and goes on", function()
    local address, server, conns
    address, server, conns = serve(function(name)
      if name == "HANG" then
        conns[#conns]:abort()
        return
      end
      return "here"
    end)
    world:await(function()
      local r <close> = redis_of_world.connect(address)
      local reply, err = r:hang()
      assert.is_nil(reply)
      assert.is_truthy(err:find "the command may or may not have been executed")
      assert.equal("here", r:get "a")
      server:close()
    end)
  end)

  it("goes where a cluster sends it, and remembers the way", function()
    local asked = 0
    local second, second_server = serve(function(name, key)
      return name .. " " .. (key or "")
    end)
    local one, first_server = serve(function(_, key)
      asked = asked + 1
      if key == "moving" then
        return resp.error("ASK 1234 " .. second)
      end
      return resp.error(("MOVED %d %s"):format(require("lunode.slot").of(key), second))
    end)
    world:await(function()
      local plain <close> = redis_of_world.connect(one)
      assert.equal("MOVED", select(3, plain:get "a"))
      local r <close> = redis_of_world.connect(one, { cluster = true })
      assert.equal("GET a", r:get "a")
      assert.equal("SET a", r:set("a", 1))
      assert.equal(2, asked)
      assert.equal("GET moving", r:get "moving")
      assert.same({ "GET a", "GET b" }, r:pipeline { { "GET", "a" }, { "GET", "b" } })
      first_server:close()
      second_server:close()
    end)
  end)

  it("gives up when its time is over", function()
    local address, server, conns = serve(function() return "late" end)
    world:await(function()
      local r <close> = redis_of_world.connect(address, { timeout = 0.2 })
      assert.equal("late", r:get "a")
      conns[1]:pause()
      local reply, err, code = r:get "a"
      assert.same({ nil, "ETIMEDOUT" }, { reply, code })
      assert.is_truthy(err:find "it may still be executed")
      conns[1]:resume()
      server:close()
    end)
  end)

  it("takes a callback, outside of tasks", function()
    local address, server = serve(function() return "called" end)
    local r, got = redis_of_world.connect(address), nil
    r:send(function(reply) got = reply end, "GET", "a")
    assert.equal("called", world:till(function() return got end))
    r:close()
    server:close()
  end)
end)

it("a client says what is wrong with what it is given", function()
  local r = connect(redis.server())
  misuse("commands take strings and numbers", function() r:get {} end)
end)

sim_it("what a client was told to be done is done, whatever fails", { seeds = 2, full = 100 }, function(world)
  world:node("server", function()
    assert(require("lunode.kv").start { host = "0.0.0.0", port = 6380, dir = "data", sync = "always" })
  end)
  local done, unknown, value, heard = 0, 0, nil, false
  world:node("client", function()
    local task = require "lunode.task"
    task.spawn(function()
      local r = require("lunode.redis").connect("server:6380", { timeout = 1 })
      r:subscribe("news", function() heard = true end)
      for _ = 1, 30 do
        local reply, _, code = r:incr "n"
        done = done + (reply and 1 or 0)
        unknown = unknown + (code and code:find "^E%u" and 1 or 0)
        task.sleep(0.2)
      end
      while not (value and heard) do
        value = tonumber((r:get "n"))
        r:publish("news", "it is over")
        task.sleep(0.2)
      end
      r:close()
    end)
  end)
  world:swarm { duration = 10, kinds = { "split", "one_way", "flapping", "latency", "reset", "half_open" } }
  world:swarm { duration = 10, kinds = { "kill", "crash", "disk_latency", "disk_stall" }, nodes = { "server" } }
  assert(world:run_until(function() return value and heard end, 120))
  assert(value >= done and value <= done + unknown, ("%d done, %d unknown, %d there"):format(done, unknown, value))
end)
