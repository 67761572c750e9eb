-- The load of bench/run move. Fills group g1 with values that cannot be compressed, and has all slots go to g2 while
-- ten clients of Redis Cluster use random keys, one command at a time, every tenth a SET. Then they go back, without
-- clients.
--
--   lunode run bench/move.lua ADDRESS REDIRECT_ADDRESS MEGABYTES
local json = require "lunode.json"
local loop = require "lunode.loop"
local redis = require "lunode.redis"
local task = require "lunode.task"

local address, redirecting, megabytes = ...

local VALUE, CLIENTS = 4000, 10
local KEYS = math.tointeger(megabytes) * 1000000 // VALUE
local CALM = 20 -- seconds without a move: for compactions to end, and then to measure

local noise = {}
for i = 1, 1 << 20 do
  noise[i] = ("i8"):pack(loop.random(math.mininteger, math.maxinteger))
end
noise = table.concat(noise)

local function value()
  local at = loop.random(1, #noise - VALUE)
  return noise:sub(at, at + VALUE - 1)
end

local function fill(admin)
  for first = 1, KEYS, 100 do
    local words = {}
    for i = first, math.min(first + 99, KEYS) do
      words[#words + 1], words[#words + 2] = "key:" .. i, value()
    end
    assert(admin:mset(table.unpack(words)))
  end
end

local function move(admin, group)
  local began = loop.now()
  local version = json.decode(assert(admin:call("GROUPS", "CHANGE", 0, "move", "0-16383", group))).version
  repeat
    task.sleep(0.5)
    local map = json.decode(assert(admin:call("GROUPS", "MAP")))
  until map.version > version and not map.moves[1]
  assert(admin:dbsize() == KEYS, "keys are lost")
  return ("%.0f s, %.1f MB/s"):format(loop.now() - began, megabytes / (loop.now() - began))
end

local function ask(times)
  local client <close> = redis.connect(redirecting, { cluster = true, timeout = 30 })
  while not times.enough do
    local key, text = "key:" .. loop.random(1, KEYS), loop.random(1, 10) == 1 and value()
    local began = loop.now()
    while not (text and client:set(key, text) or not text and client:get(key)) do -- as clients do after TRYAGAIN
      assert(loop.now() < began + 30, "no answer for " .. key)
      task.sleep(0.005)
    end
    times[#times + 1] = loop.now() - began
  end
end

-- Runs the clients for as long as `fn` takes, and prints what they saw. Returns their p99, and what `fn` has returned.
local function measure(title, fn, ...)
  local times, clients, began = { enough = false }, {}, loop.now()
  for i = 1, CLIENTS do
    clients[i] = task.spawn(ask, times)
  end
  local result = fn(...)
  times.enough = true
  for _, client in ipairs(clients) do
    client:join()
  end
  table.sort(times)
  local function at(part)
    return times[math.ceil(part * #times)] * 1000
  end
  print(("%-8s %7.0f %7.2f %7.2f %9.1f %11.0f"):format(title, #times / (loop.now() - began), at(0.5), at(0.99),
    at(0.999), at(1)))
  return at(0.99), result
end

task.run(function()
  local admin <close> = redis.connect(address, { timeout = 60 })
  fill(admin)
  task.sleep(CALM)
  print "           ops/s  p50 ms  p99 ms  p99.9 ms  longest ms"
  local before = measure("before", task.sleep, CALM)
  local during, speed = measure("moving", move, admin, "g2")
  task.sleep(CALM)
  local after = measure("after", task.sleep, CALM)
  print(("%d MB with clients: %s; p99 %.2f x that before, %.2f x that after"):format(megabytes, speed, during / before,
    during / after))
  print(("%d MB without: %s"):format(megabytes, move(admin, "g1")))
end)
