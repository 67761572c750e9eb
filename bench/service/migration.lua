-- Migrates the rows of a three-member service while clients call it, and prints their latency before and meanwhile.
-- CPU and memory are those of the busiest member.
--
--   lunode run bench/service/migration.lua ROWS migrate_row|migrate [CLIENTS]
local loop = require "lunode.loop"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local http = require "lunode.http"
local service = require "lunode.service"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local ROWS, KIND, CLIENTS = math.tointeger(tonumber(arg[1])), arg[2], tonumber(arg[3] or "8")
local BIN, FILLERS = arg[-2], 4
local SCRIPT = [[
local lunode = require "lunode.service"
return lunode.define { name = "bench", %s
  write = {
    fill = function(ctx, from) for i = from, from + 999 do ctx.store:put(("%%08d"):format(i), 1) end end,
    touch = function(ctx, key) ctx.store:put(key, ctx.store:get(key)) end,
  },
  read = { get = function(ctx, key) return ctx.store:get(key) end },
}]]
local CHANGES = {
  migrate_row = "version = 2, migrate_row = function(_, count) return { count = count } end,",
  migrate = [[version = 2, migrate = function(ctx)
    for key, count in ctx.store:scan() do ctx.store:put(key, { count = count }) end end,]],
}
assert(ROWS and ROWS % 10000 == 0 and CHANGES[KIND], "usage: migration.lua ROWS migrate_row|migrate [CLIENTS]")

local dir, addresses, pages, init, nodes = tmp.dir(), {}, {}, {}, {}
tmp.write(dir .. "/bench.lua", SCRIPT:format "")
for i = 1, 3 do
  addresses[i], pages[i] = "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free()
  init[i] = ("n%d=127.0.0.1:%d"):format(i, ports.free())
end
for i = 1, 3 do
  nodes[i] = process.start { BIN, "run", dir .. "/bench.lua", "--data", dir .. "/n" .. i, "--listen", addresses[i],
    "--http", pages[i], "--id", "n" .. i, "--cluster-listen", init[i]:sub(4), "--cluster-init",
    table.concat(init, ",") }
end

-- The greatest value among the members.
local function metric(name)
  local greatest = 0
  for _, page in ipairs(pages) do
    local body = assert(http.get("http://" .. page .. "/metrics")).body or ""
    greatest = math.max(greatest, tonumber(body:match("\n" .. name .. " (%S+)")) or 0)
  end
  return greatest
end

-- Each client makes a call every 10 ms, so that the load does not depend on the latency.
local function measure(title, is_over)
  local latencies, tasks, started, is_running, memory = {}, {}, loop.clock(), true, 0
  local cpu = metric "process_cpu_seconds_total"
  for i = 1, CLIENTS do
    tasks[i] = task.spawn(function()
      local client <close> = service.connect(addresses, { timeout = 600 })
      while is_running do
        task.sleep(loop.random(5, 15) / 1000)
        local at = loop.clock()
        local _, err = client:call(loop.random(1, 2) == 1 and "get" or "touch", {
          ("%08d"):format(loop.random(0, ROWS - 1)) })
        latencies[#latencies + 1] = err and error(err) or loop.clock() - at
      end
    end)
  end
  repeat
    task.sleep(1)
    memory = math.max(memory, metric "process_resident_memory_bytes")
  until is_over(loop.clock() - started)
  is_running = false
  task.wait_all(tasks)
  table.sort(latencies)
  local function at(share)
    return 1000 * latencies[math.ceil(share * #latencies)]
  end
  print(("%-7s %5.1f s  CPU %.1f s  p50 %.2f ms  p99 %.2f ms  max %.0f ms  memory %d MiB  term %d"):format(title,
    loop.clock() - started, metric "process_cpu_seconds_total" - cpu, at(0.5), at(0.99), at(1), memory // (1 << 20),
    metric "lunode_raft_term"))
end

-- Several calls are in flight, so that the leader computes while the followers apply.
local function fill(client)
  assert(not select(2, client:call("get", { "" }))) -- waits for the election
  local tasks, started, cpu = {}, loop.clock(), metric "process_cpu_seconds_total"
  for i = 1, FILLERS do
    tasks[i] = task.spawn(function()
      for from = (i - 1) * 1000, ROWS - 1, FILLERS * 1000 do
        assert(not select(2, client:call("fill", { from })))
      end
    end)
  end
  task.wait_all(tasks)
  print(("fill    %5.1f s  CPU %.1f s"):format(loop.clock() - started, metric "process_cpu_seconds_total" - cpu))
end

local function for_seconds(seconds)
  return seconds >= 10
end

local ok, err = pcall(task.run, function()
  local client <close> = service.connect(addresses, { timeout = 600 })
  fill(client)
  measure("before", for_seconds)
  tmp.write(dir .. "/bench.lua", SCRIPT:format(CHANGES[KIND]))
  process.start { BIN, "reload", dir .. "/n1" }
  measure("during", function()
    assert(not nodes[1]:stderr():find "was rejected", "the migration has failed")
    return type(client:call("get", { "00000000" })) == "table" and metric "lunode_service_migration_active" == 0
  end)
  measure("after", for_seconds)
end)
for _, node in ipairs(nodes) do
  node:kill "KILL"
  node:wait(10)
  io.stderr:write(not ok and node:stderr() or "")
end
os.execute("rm -rf -- " .. tmp.quote(dir))
assert(ok, err)
