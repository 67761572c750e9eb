-- `lunode test --for`: decides which process runs which seeds of the sim_it tests, until the time is up or one fails.
--
-- Worker k of n takes every n-th seed of each test, so workers need no coordination. It goes through the files in
-- rounds and gives each test the same time. Each visit to a file is a new process, which also bounds leaked memory.

local loop = require "lunode.loop"

local M = {}

-- Seconds for a test in one round. The first round is short, because it finds out how many tests share the time.
local FIRST_SLICE, LONGEST_SLICE = 0.25, 30

---What a file's process needs to know.
---@class lunode.test.share
---@field offset integer  of this worker's first seed
---@field stride integer
---@field done table<string, integer>  seeds that this worker has run, by test
---@field slice number  seconds for each test
---@field deadline number?  loop.time(); nil on a file's first visit, in which each test gets a seed

-- A test runs in many processes, and gets the worst of their results.
local RANK = { passed = 1, skipped = 2, failed = 3 }

local function merge(total, result)
  for _, test in ipairs(result.tests) do
    local position = #total.tests + 1
    for i, known in ipairs(total.tests) do
      position = known.name == test.name and i or position
    end
    local known = total.tests[position]
    if not known or RANK[test.status] > RANK[known.status] then
      total.tests[position], total[test.status] = test, total[test.status] + 1
      if known then
        total[known.status] = total[known.status] - 1
      end
    end
    total.tests[position].seconds = test.seconds + (known and known.seconds or 0)
  end
  table.move(result.troubles, 1, #result.troubles, #total.troubles + 1, total.troubles)
  total.failed, total.seconds = total.failed + #result.troubles, total.seconds + result.seconds
end

---One worker's part of a search.
---@param runner lunode.test.runner
---@param files string[]
---@param slot integer  the worker's number, from 1
---@param visit fun(file: string, share: lunode.test.share): lunode.test.run  runs a process
function M.work(runner, files, slot, visit)
  local jobs, done, exhausted = runner.options.jobs, {}, {}
  local slice = FIRST_SLICE
  repeat
    local has_more = false
    for i = 1, #files do
      local file = files[(i - 1 + (slot - 1) * #files // jobs) % #files + 1]
      local is_first = not runner.visited[file]
      if not exhausted[file] and not runner.finder and not runner.interrupted
        and (is_first or loop.time() < runner.deadline)
      then
        done[file], runner.visited[file] = done[file] or {}, true
        local run = visit(file, {
          offset = slot - 1, stride = jobs, done = done[file], slice = slice,
          deadline = not is_first and runner.deadline or nil,
        })
        if runner.results[file] then
          merge(runner.results[file], run.result)
        else
          runner.results[file] = run.result
        end
        exhausted[file] = not run.has_more
        has_more = has_more or run.has_more
      end
    end
    local share = (runner.deadline - loop.time()) / math.max(1, runner.tally.count)
    slice = math.max(FIRST_SLICE, math.min(LONGEST_SLICE, share))
  until not has_more
end

return M
