-- Compares the CPU time of servers in short turns, so that all of them meet the same state of the machine.
-- docs/performance.md explains the method. bench/run starts this on one CPU, which the servers inherit.

local rows = require "bench.turns.rows"
local servers = require "bench.turns.server"
local task = require "lunode.task"

local USAGE = [[
usage: bench/run turns [--lives N] [--beside LUNODE] [--binary LUNODE] [ROW…]

Prints a table with lunode's cost, and its ratios to the peer, to itself and to the binary that --beside names. Each
ratio has a 95 %% confidence interval. The rows are: %s
]]

local WARM_UP = 3 -- turns

-- Student's t for 95 %, by degrees of freedom. The last one also stands for all higher ones.
local STUDENT = { 12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23, 2.20, 2.18, 2.16, 2.14, 2.13 }

---@param values number[]  at least two
---@return number mean  geometric
---@return number factor  by which the true mean may be larger or smaller
local function estimate(values)
  local mean, squares = 0, 0
  for _, value in ipairs(values) do
    mean = mean + math.log(value) / #values
  end
  for _, value in ipairs(values) do
    squares = squares + (math.log(value) - mean) ^ 2
  end
  local standard_error = math.sqrt(squares / (#values - 1) / #values)
  return math.exp(mean), math.exp(STUDENT[math.min(#values - 1, #STUDENT)] * standard_error)
end

local function shuffled(list)
  local copy = {}
  for i, item in ipairs(list) do
    table.insert(copy, math.random(i), item)
  end
  return copy
end

---@return table<bench.turns.server, integer> operations
local function take_turns(row, list, count)
  local operations = {}
  for _ = 1, count do
    for _, server in ipairs(shuffled(list)) do
      operations[server] = (operations[server] or 0) + row.turn(server)
      server.turns = server.turns + 1
    end
  end
  return operations
end

local function usage_of(row, server)
  return row.measures_memory and server:memory() or server:cpu()
end

-- A life has new processes, because hash seeds and addresses differ by process. Its cost is that of all turns: their
-- median would omit collections and flushes.
---@param row bench.turns.row
---@param programs (string|false)[]  false is the peer
---@return number[] costs  of one operation
local function live(row, programs)
  local list, before, costs = {}, {}, {}
  for i, program in ipairs(programs) do
    list[i] = servers.new(program or nil)
  end
  for _, server in ipairs(shuffled(list)) do
    row.start(server)
  end
  if not (row.flushes or row.measures_memory) then
    take_turns(row, list, WARM_UP)
  end
  for i, server in ipairs(list) do
    before[i] = usage_of(row, server)
  end
  local operations = take_turns(row, list, row.turns)
  for i, server in ipairs(list) do
    local after = row.flushes and server:stop() or usage_of(row, server)
    costs[i] = (after - before[i]) / operations[server]
    server:close()
  end
  return costs
end

local function print_cells(cells)
  print("| " .. table.concat(cells, " | ") .. " |")
  io.stdout:flush()
end

local function measure(row, programs, lives)
  local own, ratios = {}, {}
  for life = 1, lives or row.lives do
    local costs = live(row, programs)
    own[life] = costs[1]
    for i = 2, #costs do
      ratios[i - 1] = ratios[i - 1] or {}
      ratios[i - 1][life] = costs[1] / costs[i]
    end
  end
  local cost = estimate(own)
  local cells = { row.title, row.peer, row.measures_memory and ("%.1f KiB"):format(cost / 1024)
    or ("%.1f µs"):format(cost * 1e6) }
  for _, values in ipairs(ratios) do
    local mean, factor = estimate(values)
    cells[#cells + 1] = ("%.2f (%.2f to %.2f)"):format(mean, mean / factor, mean * factor)
  end
  print_cells(cells)
end

local function read_arguments()
  local names, by_name = {}, {}
  for i, row in ipairs(rows) do
    names[i], by_name[row.name] = row.name, row
  end
  local given, chosen = { ["--binary"] = "build/release/bin/lunode", ["--beside"] = false, ["--lives"] = false }, {}
  while arg[1] do
    local word = table.remove(arg, 1)
    if by_name[word] then
      chosen[#chosen + 1] = by_name[word]
    elseif given[word] ~= nil and arg[1] then
      given[word] = table.remove(arg, 1)
    else
      io.stderr:write(USAGE:format(table.concat(names, " ")))
      os.exit(word == "--help" and 0 or 2)
    end
  end
  return chosen[1] and chosen or rows, given
end

local chosen, given = read_arguments()
local lives = given["--lives"] and math.tointeger(given["--lives"])
assert(lives == false or lives and lives >= 2, "--lives takes a number from 2")
local programs = { given["--binary"], false, given["--binary"], given["--beside"] or nil }
local header = { "workload", "peer", "lunode", "to the peer", "to itself", programs[4] and "to the other build" }

task.run(function()
  print_cells(header)
  print("|" .. ("---|"):rep(#header))
  for _, row in ipairs(chosen) do
    measure(row, programs, lives)
  end
end)
