-- `./dev bench growth [MEGABYTES [REPS [BINARY…]]]`: the peak of a kv node's anonymous memory above that of the
-- idle node, while one client writes values of 4 KB to new keys. Several binaries take turns.
local cleanup = require "lunode.test.cleanup"
local loop = require "lunode.loop"
local median = require "bench.common.median"
local servers = require "bench.scaling.server"
local task = require "lunode.task"

local USAGE = "usage: bench/run growth [MEGABYTES [REPS [BINARY…]]]"
local MEGABYTES = assert(math.tointeger(arg[1] or 400), USAGE)
local REPS = assert(math.tointeger(arg[2] or 3), USAGE)
local BINARIES = arg[3] and table.move(arg, 3, #arg, 1, {}) or { arg[-2] }
local VALUE_BYTES, BATCH = 4000, 200 -- BATCH: keys of one MSET
local KEYS = MEGABYTES * 1000000 // VALUE_BYTES
local SAMPLE = 0.01 -- seconds

local function random_value()
  local digits = {}
  for i = 1, VALUE_BYTES // 2 do
    digits[i] = ("%02x"):format(math.random(0, 255))
  end
  return table.concat(digits)
end

local function write_all(node, value)
  for first = 0, KEYS - 1, BATCH do
    local command = { "MSET" }
    for i = first, math.min(first + BATCH, KEYS) - 1 do
      table.insert(command, "page:" .. i * 7919 % KEYS)
      table.insert(command, value)
    end
    node:run { command }
  end
end

---@return number mebibytes, number cpu_seconds
local function measure(binary, value)
  local node = servers.start("lunode", binary)
  local idle = node:memory()
  local peak = idle
  local sampler = loop.timer(SAMPLE, function()
    peak = math.max(peak, node:memory())
  end, SAMPLE)
  write_all(node, value)
  task.sleep(1) -- the log's timer may start another flush
  node:settle()
  sampler:close()
  local cpu = node:cpu()
  node:close()
  return peak - idle, cpu
end

local function main()
  local value, growths, times = random_value(), {}, {}
  for rep = 1, REPS do
    for i, binary in ipairs(BINARIES) do
      growths[i], times[i] = growths[i] or {}, times[i] or {}
      growths[i][rep], times[i][rep] = measure(binary, value)
    end
  end
  print(("%d MB of writes, %d runs\n\n%11s %11s %13s"):format(MEGABYTES, REPS, "median, MiB", "worst, MiB",
    "median, CPU s"))
  for i, binary in ipairs(BINARIES) do
    local worst = math.max(table.unpack(growths[i]))
    print(("%11.0f %11.0f %13.2f  %s"):format(median(growths[i]), worst, median(times[i]), binary))
  end
end

local ok, err = pcall(task.run, main)
cleanup.end_file()
assert(ok, err)
