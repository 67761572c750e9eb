-- `./dev bench bullmq`: whether a job costs as much at the end of a BullMQ run as at its start, and what its commands
-- alone cost beside a blocked worker. Both are compared with redis-server.
local cleanup = require "lunode.test.cleanup"
local connections = require "bench.scaling.connection"
local loop = require "lunode.loop"
local median = require "bench.common.median"
local process = require "lunode.test.process"
local resp = require "lunode.resp"
local servers = require "bench.scaling.server"
local task = require "lunode.task"
local wait = require "lunode.test.wait"

local USAGE = [[
usage: bench/run bullmq [options]

  --jobs N  jobs of the run, a multiple of 1000 (default 100000)
  --keep N  completed jobs that the queue keeps (default 1000)
]]

local options = { ["--jobs"] = 100000, ["--keep"] = 1000 }
for i = 1, #arg, 2 do
  local value = options[arg[i]] and math.tointeger(tonumber(arg[i + 1] or ""))
  if arg[i] == "--help" then
    io.write(USAGE)
    return
  elseif not value or value < 0 or arg[i] == "--jobs" and (value == 0 or value % 1000 ~= 0) then
    io.stderr:write(USAGE)
    os.exit(2)
  end
  options[arg[i]] = value
end
local PART = options["--jobs"] // 10
local PROGRAMS = { lunode = arg[-2], redis = os.getenv "LUNODE_BENCH_REDIS" or "redis-server" }
local RECORDED_JOBS, REPLAYS = 2000, 5

local function start_load(server, jobs)
  return process.start { "node", "bench/kv/bullmq.js", tostring(server.port), tostring(jobs),
    tostring(options["--keep"]), env = { NODE_PATH = "build/clients/node_modules" } }
end

-- Prints a row for each tenth of the jobs.
local function run(name)
  local server = servers.start(name, PROGRAMS[name])
  local load = start_load(server, options["--jobs"])
  local costs, cpu, clock = {}, 0, 0
  for part = 0, 10 do
    repeat
      task.sleep(0.01)
      local is_alive, is_reached = load:is_alive(), select(2, load:stdout():gsub("\n", "")) > part
      assert(is_alive or is_reached, load:stderr())
    until is_reached
    local cpu_before, clock_before = cpu, clock
    cpu, clock = server:cpu(), loop.clock()
    if part > 0 then
      costs[part] = (cpu - cpu_before) / PART * 1e6
      print(("%-7s %9d %12.1f %8.0f %7.0f"):format(name, part * PART, costs[part], PART / (clock - clock_before),
        server:memory()))
    end
  end
  server:close()
  print(("%s: the last three tenths take %.2f x the CPU time of the first three\n"):format(name,
    (costs[8] + costs[9] + costs[10]) / (costs[1] + costs[2] + costs[3])))
end

-- MONITOR quotes words as Lua does.
local function parse_words(text)
  local list = text:gsub("\\.", { ['\\"'] = "\\x22" }):gsub('%b""', "%0,")
  return assert(load("return {" .. list .. "}", "=MONITOR", "t", {}))()
end

-- Returns the script calls of a short run, in the order in which Redis has executed them.
local function record()
  local server = servers.start("redis", PROGRAMS.redis)
  local monitor = connections.open(server.port)
  monitor.conn:write(resp.command "MONITOR")
  wait.till(function() return monitor.chunks[1] end)
  local load = start_load(server, RECORDED_JOBS)
  assert(load:wait(300) == 0, load:stderr())
  server:run { { "ECHO", "recorded" } }
  wait.till(function() return table.concat(monitor.chunks):find('"ECHO" "recorded"', 1, true) end)
  local commands = {}
  for text in table.concat(monitor.chunks):gmatch '%d%] ("eval[^\r]*)' do
    commands[#commands + 1] = parse_words(text)
  end
  monitor:close()
  server:close()
  return commands
end

-- Returns the CPU microseconds for each job. Pipelines leave out most of the kernel's share.
local function replay(name, commands)
  local server = servers.start(name, PROGRAMS[name])
  local worker = connections.open(server.port)
  worker.conn:write(resp.command("BZPOPMIN", "bull:idle:marker", "0"))
  wait.till(function() return server:run { { "INFO", "clients" } }[1]:find "blocked_clients:1" end)
  local before = server:idle_cpu()
  server:run(commands)
  local seconds = server:idle_cpu() - before
  local completed = server:run { { "ZCARD", "bull:bench:completed" } }[1]
  assert(completed == math.min(RECORDED_JOBS, options["--keep"]), "the replay has not completed its jobs")
  worker:close()
  server:close()
  return seconds / RECORDED_JOBS * 1e6
end

local function compare_commands()
  local commands, owns, others = record(), {}, {}
  for i = 1, REPLAYS do
    owns[i] = replay("lunode", commands)
    others[i] = replay("redis", commands)
  end
  local own, other = median(owns), median(others)
  print(("a job's commands beside a blocked worker: lunode %.1f us, redis %.1f us, ratio %.2f"):format(own, other,
    own / other))
end

print(("%-7s %9s %12s %8s %7s"):format("server", "jobs", "CPU us/job", "jobs/s", "MiB"))
local ok, err = pcall(task.run, function()
  run "lunode"
  run "redis"
  compare_commands()
end)
cleanup.end_file()
assert(ok, err)
