-- How long world:explore takes to find each planted bug.
--
-- Each search tries consecutive seeds, their plain runs and their futures, as `lunode test --for` does, for at most
-- SECONDS of CPU time (default 60). The search "correct" has no bug, and must find nothing.

local decide = require "lunode.sim.history.decide"
local futures = require "lunode.sim.explore.futures"
local plain = require "lunode.sim.explore.plain"
local sim = require "lunode.sim"
local strategies = dofile "bench/bugs/strategies.lua"

local USAGE = [[usage: ./dev bench bugs [OPTION…] [SECONDS [NAME…]]
  --from SEED,…  search once from each of these seeds (default 1)
  --bank FILE    other bugs: a file that returns BUGS and run, as bench/bugs/bank.lua does
  --leave-out    also report what the searches find without each strategy]]

local options = { ["--from"] = "1", ["--bank"] = "bench/bugs/bank.lua", ["--leave-out"] = false }
while options[arg[1]] ~= nil do
  local name = table.remove(arg, 1)
  options[name] = name == "--leave-out" or assert(table.remove(arg, 1), USAGE)
end
local bank, budget = dofile(options["--bank"]), assert(tonumber(arg[1] or 60), USAGE)
local names = arg[2] and { table.unpack(arg, 2) } or { "correct", table.unpack(bank.BUGS) }
local known, is_false_alarm = " correct " .. table.concat(bank.BUGS, " ") .. " ", false

local function strategy_of(world, keep)
  if not keep then
    return world.plans.exploration.strategy
  elseif not keep[1] or plain.id_of(keep) then
    return "plain"
  elseif futures.is_chain(keep) then
    return "chain"
  end
  return world.plans.marks.are_pairs and "new pair" or "future"
end

-- Returns the runs, and the first that has failed. With --leave-out, it continues until a second strategy has a find,
-- so one search shows the result without each of them.
local function search(bug, first)
  local runs, found, spent, seed, choose, waiting = {}, nil, 0, first - 1, futures.chooser(), {}
  repeat
    local keep, started = table.remove(waiting, 1), os.clock()
    seed = keep and seed or seed + 1
    local world = sim.new { seed = seed, keep = keep, trace = 0 }
    futures.record(world)
    decide.undecided_passes = keep ~= nil
    local passed, err = pcall(bank.run, world, bug)
    if passed and not keep then
      local chosen = choose(world)
      waiting = plain.of_search(seed - first)
      table.move(chosen, 1, #chosen, #waiting + 1, waiting)
    end
    local run = {
      strategy = strategy_of(world, keep),
      seed = seed, cpu = os.clock() - started, error = not passed and tostring(err) or nil,
    }
    runs[#runs + 1], found, spent, run.ends = run, found or run.error and run, spent + run.cpu, spent + run.cpu
  until spent > budget or run.error and not (options["--leave-out"] and run.strategy == found.strategy)
  return runs, found
end

local searches = {}
print "| bug | seeds | CPU s | strategy | result |\n|---|--:|--:|---|---|"
for _, name in ipairs(names) do
  assert(known:find(" " .. name .. " ", 1, true), ("there is no bug %s; there are%s"):format(name, known))
  for first in options["--from"]:gmatch "[^,]+" do
    local bug = name ~= "correct" and name or nil
    local runs, found = search(bug, assert(math.tointeger(tonumber(first)), USAGE))
    local last = found or runs[#runs]
    searches[#searches + 1], is_false_alarm = bug and runs, is_false_alarm or found and not bug
    print(("| %s | %s..%d | %.1f | %s | %s |"):format(name, first, last.seed, last.ends, found and found.strategy or "",
      found and found.error:match("[^\n]*"):gsub("^.*%.lua:%d+: ", "") or "nothing found"))
    io.stdout:flush()
  end
end
if options["--leave-out"] then
  strategies.report(searches, budget)
end
os.exit(not is_false_alarm)
