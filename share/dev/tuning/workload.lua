-- workload.lua DIR [PART]: the training run for profile-guided optimization. It does a fixed amount of typical work,
-- with servers and clients in one process, on loopback ports that the system chooses and with its data in DIR.

local http = require "lunode.http"
local kv = require "lunode.kv"
local redis = require "lunode.redis"
local rpc = require "lunode.rpc"
local service = require "lunode.service"
local sim = require "lunode.sim"
local task = require "lunode.task"

local DIR, PART = assert(arg[1], "usage: workload.lua DIR [service|rpc|kv|tasks|http|sim]"), arg[2]
local SERVICE = arg[0]:gsub("workload%.lua$", "service.lua")
local TIMEOUT = 120 -- seconds; the machine is busy with the rest of the build

---@param tasks integer
---@param rounds integer  of each task
---@param fn fun(key: string, round: integer)
local function concurrently(tasks, rounds, fn)
  local all = {}
  for t = 1, tasks do
    all[t] = task.spawn(function()
      for round = 1, rounds do
        fn("key:" .. (t * rounds + round) * 7919 % 2000, round)
      end
      return true
    end)
  end
  for _, one in ipairs(all) do
    assert(one:join())
  end
end

local parts = {}

function parts.service()
  local member = assert(service.start(SERVICE, { dir = DIR .. "/service", listen = "127.0.0.1:0" }))
  local client = service.connect({ member:address() }, { timeout = TIMEOUT })
  concurrently(64, 60, function(key, round)
    assert(client:call("add", { key }))
    assert(client:call("count", { key }))
    assert(client:call("save", { key, { name = key, score = round / 4, tags = { "a", "b" } } }))
    assert(client:call("profile", { key }))
    if round % 4 == 0 then
      local number = key .. "/" .. round
      assert(client:call("order", { key, number, round }, { key = number }))
      assert(client:call("total", { number }))
      assert(client:call("orders", { key }))
    end
  end)
  client:close()
  local peer = rpc.peer(member:address(), { timeout = TIMEOUT }) -- plain calls, as clients in other languages send them
  local orders = 0
  concurrently(64, 60, function(key, round)
    assert(peer:call("add", { key }))
    assert(peer:call("count", { key }))
    orders = orders + 1
    local number = ("%06d"):format(orders)
    assert(peer:call("order", { key, number, round }))
    assert(peer:call("total", { number }))
  end)
  peer:close()
  member:close()
end

function parts.rpc()
  local server = assert(rpc.serve("127.0.0.1:0", { echo = function(_, value) return value end }))
  local peer = rpc.peer(server:address(), { timeout = TIMEOUT })
  concurrently(64, 100, function(key, round)
    assert(peer:call("echo", { key:rep(round % 8) }))
    assert(peer:call("echo", { { version = round, value = key } }))
    assert(peer:call("echo", { { round / 3, round / 7, round / 9, round / 11 } }))
  end)
  peer:close()
  server:close()
end

function parts.kv()
  kv.command("VISIT", { arity = 2, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx, key)
    ctx:call("SETBIT", key, ctx:random(0, 63), 1)
    return ctx:call("EXPIRE", key, 100)
  end })
  local node = assert(kv.start { host = "127.0.0.1", port = 0, dir = DIR .. "/kv", sync = "everysec" })
  local client = redis.connect("127.0.0.1:" .. node.port, { timeout = TIMEOUT })
  local value = ("v"):rep(100)
  concurrently(4, 1000, function(key, round)
    local h, l, s, z, item = "h" .. key, "l" .. key, "s" .. key, "z" .. key, "item" .. round % 20
    assert(client:pipeline {
      { "SET", key, value }, { "GET", key }, { "GET", "none" }, { "INCR", "n" .. key }, { "MGET", key, "n" .. key },
      { "SET", "e" .. key, value, "EX", 100, "NX" }, { "EXPIRE", key, 100 }, { "TTL", key }, { "DEL", "e" .. key },
      { "HSET", h, item, value, "round", round }, { "HGET", h, item }, { "HMGET", h, item, "round" }, { "HGETALL", h },
      { "RPUSH", l, value, item }, { "LRANGE", l, 0, 9 }, { "LPOP", l }, { "SADD", s, item }, { "SISMEMBER", s, item },
      { "ZADD", z, round, item }, { "ZSCORE", z, item }, { "ZRANGEBYSCORE", z, 0, "+inf", "LIMIT", 0, 10 },
      { "ZADD", "board", round, key }, { "XADD", "events", "MAXLEN", "~", 1000, "*", "key", key },
      { "ZINCRBY", "board", round, key }, { "ZREVRANK", "board", key }, { "ZREVRANGE", "board", 0, 9, "WITHSCORES" },
      { "MULTI" }, { "INCR", "m" .. key }, { "EXPIRE", "m" .. key, 100 }, { "EXEC" }, { "VISIT", "v" .. key },
      round % 20 == 0 and { "SCAN", 0, "MATCH", "h*1", "COUNT", 100 } or { "EXISTS", key },
    })
  end)
  concurrently(1, 50, function(key) -- long commands, as a bulk load sends them
    local words = {}
    for i = 1, 200, 2 do
      words[i], words[i + 1] = key .. "/" .. i, value
    end
    assert(client:call("MSET", table.unpack(words)))
  end)
  client:close()
  node:close()
end

function parts.tasks()
  for capacity = 0, 1 do
    local channel = task.channel(capacity)
    local sender <close> = task.spawn(function() -- luacheck: ignore 211
      for i = 1, math.maxinteger do
        channel:send(i, i % 4 == 0 and TIMEOUT or nil)
      end
    end)
    for _ = 1, 10000 do
      task.spawn(type, channel:receive()):join()
      channel:receive()
    end
  end
end

function parts.http()
  local server = assert(http.listen("127.0.0.1:0", {
    ["GET /hello/:name"] = function(request) return "hello, " .. request.params.name end,
    ["POST /echo"] = function(request) return request:json() end,
  }))
  local client = http.client("http://" .. server:address(), { timeout = TIMEOUT })
  concurrently(8, 400, function(key, round)
    assert(client:get("/hello/" .. round))
    local posts = {}
    for i = 1, round % 8 do
      posts[i] = { title = ("post %d of %s"):format(i, key), likes = round * i, tags = { "a", (key:gsub("%d+", "n")) } }
    end
    assert(client:post("/echo", { key = key, rounds = { round, round / 2 }, posts = posts }))
  end)
  client:close()
  server:close()
end

function parts.sim()
  for seed = 1, 2 do
    local world = sim.new { seed = seed }
    local addresses = service.simulate(world, SERVICE)
    world:node("client", function()
      local client = require("lunode.service").connect(addresses, { timeout = 60 })
      require("lunode.task").spawn(function()
        for round = 1, 500 do
          client:call(round % 2 == 0 and "add" or "count", { "key:" .. round % 50 })
        end
      end)
    end)
    world:explore { duration = 5, nodes = { "n1", "n2", "n3" } }
    world:run(5)
  end
end

-- The simulation is last because it changes the allocator's policy.
for _, name in ipairs(PART and { PART } or { "service", "rpc", "kv", "tasks", "http", "sim" }) do
  local start = os.clock()
  if name == "sim" then
    parts.sim()
  else
    task.run(parts[name])
  end
  print(("%s: %.2f s of CPU"):format(name, os.clock() - start))
end
