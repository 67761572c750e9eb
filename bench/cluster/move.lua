-- One phase of bench/run move:
--
--   fill      writes incompressible values to group g1
--   idle      moves all slots to g2, without clients
--   snapshot  waits until a new member of g2 has received the same data
--   busy      moves them back while ten cluster-aware clients use random keys, one command at a time, every tenth a SET
--
--   lunode run bench/cluster/move.lua PHASE ADDRESS REDIRECT_ADDRESS MEGABYTES PID...
local json = require "lunode.json"
local loop = require "lunode.loop"
local redis = require "lunode.redis"
local slot = require "lunode.slot"
local task = require "lunode.task"

local phase, address, redirecting, megabytes = ...
local pids = { select(5, ...) }

local VALUE, CLIENTS = 4000, 10
local KEYS = math.tointeger(megabytes) * 1000000 // VALUE
local CALM = 20 -- seconds without a move: for compactions to end, and then to measure

local noise = {}
for i = 1, (phase == "fill" or phase == "busy") and 1 << 20 or 0 do -- the other phases must start at once
  noise[i] = ("i8"):pack(loop.random(math.mininteger, math.maxinteger))
end
noise = table.concat(noise)

local function value()
  local at = loop.random(1, #noise - VALUE)
  return noise:sub(at, at + VALUE - 1)
end

-- Of all members, in seconds.
local function cpu_time()
  local ticks = 0
  for _, pid in ipairs(pids) do
    local file <close> = assert(io.open(("/proc/%s/stat"):format(pid)))
    local user, system = file:read("a"):match("%) " .. ("%S+ "):rep(11) .. "(%d+) (%d+)")
    ticks = ticks + user + system
  end
  return ticks / 100
end

-- Prints how long it takes until the member itself serves the last slot.
local function time_transfer(title)
  local began, cpu, n = loop.now(), cpu_time(), 0
  local member <close> = redis.connect(redirecting, { timeout = 60 })
  while slot.of(tostring(n)) ~= 16383 do
    n = n + 1
  end
  repeat
    task.sleep(0.05)
  until member:call "READONLY" and member:call("EXISTS", n)
  local seconds = loop.now() - began
  print(("%s: %d MB in %.1f s, %.1f MB/s; CPU of all members %.1f ms/MB"):format(title, megabytes, seconds,
    megabytes / seconds, (cpu_time() - cpu) * 1000 / megabytes))
end

-- Waits for flushes and compactions.
local function settle()
  task.sleep(math.min(CALM, KEYS / 10000))
end

local phases = {}

function phases.fill(admin)
  for first = 1, KEYS, 100 do
    local words = {}
    for i = first, math.min(first + 99, KEYS) do
      words[#words + 1], words[#words + 2] = "key:" .. i, value()
    end
    assert(admin:mset(table.unpack(words)))
  end
  settle()
end

function phases.idle(admin)
  assert(admin:call("GROUPS", "CHANGE", 0, "move", "0-16383", "g2"))
  time_transfer "move without clients"
  assert(admin:dbsize() == KEYS, "keys are lost")
  settle()
end

function phases.snapshot()
  time_transfer "snapshot to a new member"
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

function phases.busy(admin)
  task.sleep(CALM)
  print "           ops/s  p50 ms  p99 ms  p99.9 ms  longest ms"
  local before = measure("before", task.sleep, CALM)
  local during, speed = measure("moving", move, admin, "g1")
  task.sleep(CALM)
  local after = measure("after", task.sleep, CALM)
  print(("%d MB with clients: %s; p99 %.2f x that before, %.2f x that after"):format(megabytes, speed, during / before,
    during / after))
end

task.run(function()
  local admin <close> = redis.connect(address, { timeout = 60 })
  phases[phase](admin)
end)
