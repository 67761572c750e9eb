-- `./dev bench snapshot [RECORDS [REPS [BINARY…]]]`: the CPU time for which a table machine's snapshot keeps writes
-- waiting. Each run has a new process, because the order of `pairs` decides how often the processor's cache misses.
-- Several binaries take turns.
local cleanup = require "lunode.test.cleanup"
local cluster = require "bench.raft.machine_cluster"
local median = require "bench.common.median"
local task = require "lunode.task"

local USAGE = "usage: bench/run snapshot [RECORDS [REPS [BINARY…]]]"
local RECORDS = assert(math.tointeger(arg[1] or 300000), USAGE)
local REPS = assert(math.tointeger(arg[2] or 7), USAGE)
local BINARIES = arg[3] and table.move(arg, 3, #arg, 1, {}) or { arg[-2] }

local function main()
  local waits, blocks = {}, {}
  for rep = 1, REPS do
    for i, binary in ipairs(BINARIES) do
      waits[i], blocks[i] = waits[i] or {}, blocks[i] or {}
      cluster.with(binary, 1, RECORDS, function(_, peer)
        local report = cluster.snapshot(peer)
        waits[i][rep], blocks[i][rep] = report.waited * 1000, report.blocked * 1000
      end)
    end
  end
  print(("%d records, %d runs; CPU ms\n\n%19s %8s %8s %21s"):format(RECORDS, REPS, "writes wait, median", "best",
    "worst", "longest block, median"))
  for i, binary in ipairs(BINARIES) do
    local best, worst = math.min(table.unpack(waits[i])), math.max(table.unpack(waits[i]))
    print(("%19.0f %8.0f %8.0f %21.0f  %s"):format(median(waits[i]), best, worst, median(blocks[i]), binary))
  end
end

local ok, err = pcall(task.run, main)
cleanup.end_file()
assert(ok, err)
