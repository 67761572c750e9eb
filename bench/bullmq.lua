-- `./dev bench bullmq`: whether a job costs as much at the end of a BullMQ run as at its start, beside redis-server.
local cleanup = require "lunode.test.cleanup"
local loop = require "lunode.loop"
local process = require "lunode.test.process"
local servers = require "bench.scaling.server"
local task = require "lunode.task"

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

-- Prints a row for each tenth of the jobs.
local function run(name, program)
  local server = servers.start(name, program)
  local load = process.start { "node", "bench/bullmq.js", tostring(server.port), tostring(options["--jobs"]),
    tostring(options["--keep"]), env = { NODE_PATH = "build/clients/node_modules" } }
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

print(("%-7s %9s %12s %8s %7s"):format("server", "jobs", "CPU us/job", "jobs/s", "MiB"))
local ok, err = pcall(task.run, function()
  run("lunode", arg[-2])
  run("redis", os.getenv "LUNODE_BENCH_REDIS" or "redis-server")
end)
cleanup.end_file()
assert(ok, err)
