-- What pending scheduled calls cost a standalone service: idle processor time and memory with none, with many,
-- and after a restart; then how fast as many overdue calls are worked off.
--
--   lunode run bench/service/scheduled.lua PATH_OF_LUNODE [CALLS]

local cleanup = require "lunode.test.cleanup"
local loop = require "lunode.loop"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local binary, calls = ...
local CALLS, BATCH = tonumber(calls or 1000000), 5000
local SETTLE, IDLE = 5, 20 -- seconds
local SCRIPT = "bench/service/scheduled_service.lua"

local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
local node ---@type lunode.test.process

local function start()
  node = process.start { binary, "run", SCRIPT, "--data", dir .. "/data", "--listen", address }
end

-- Of all its threads, in seconds.
local function cpu()
  local user, system = assert(tmp.read(("/proc/%d/stat"):format(node.pid))):match(("%S+ "):rep(13) .. "(%d+) (%d+)")
  return (user + system) / 100
end

local function idle(client, title)
  local heap = assert(client:heap())
  task.sleep(SETTLE)
  local before = cpu()
  task.sleep(IDLE)
  local resident = assert(tmp.read(("/proc/%d/status"):format(node.pid))):match "RssAnon:%s*(%d+)"
  print(("%-28s idle CPU %.2f %%, Lua heap %.1f MiB, anonymous memory %.0f MiB"):format(title,
    (cpu() - before) / IDLE * 100, heap, resident / 1024))
end

local function schedule(client, at)
  for _ = 1, CALLS // BATCH do
    assert(client:schedule(BATCH, at))
  end
end

start()
local ok, err = pcall(task.run, function()
  local client <close> = service.connect({ address }, { timeout = 120 })
  idle(client, "no calls:")
  local before, started = cpu(), loop.now()
  schedule(client, loop.time() + 86400)
  local took = loop.now() - started
  print(("scheduling: %.1f us of CPU for each call"):format((cpu() - before) / CALLS * 1e6))
  idle(client, CALLS .. " pending:")
  node:kill "TERM"
  node:wait(60)
  start()
  idle(client, "the same after a restart:")
  local at = loop.time() + 2 * took + SETTLE
  schedule(client, at)
  assert(loop.time() < at, "scheduling was too slow to measure the rest")
  task.sleep(at - loop.time())
  before = cpu()
  while assert(client:ticks()) < CALLS // BATCH * BATCH do
    task.sleep(0.1)
  end
  print(("%d due at once: %.1f s, %.1f us of CPU for each call"):format(CALLS, loop.time() - at,
    (cpu() - before) / CALLS * 1e6))
end)
cleanup.end_file()
assert(ok, err)
