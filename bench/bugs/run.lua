-- How long world:explore takes to find each planted bug: `./dev bench bugs [SECONDS [NAME…]]`.
--
-- Each search tries the seeds from 1 on and their futures, as `lunode test --for` does, for at most SECONDS of CPU time
-- (default 60). The search "correct" has no bug, and must find nothing.

local bank = dofile "bench/bugs/bank.lua"
local futures = require "lunode.sim.explore.futures"
local sim = require "lunode.sim"

local budget = assert(tonumber(arg[1] or 60), "usage: ./dev bench bugs [SECONDS [NAME…]]")
local names = arg[2] and { table.unpack(arg, 2) } or { "correct", table.unpack(bank.BUGS) }
local known, is_false_alarm = " correct " .. table.concat(bank.BUGS, " ") .. " ", false

print "| bug | seeds | CPU s | result |\n|---|--:|--:|---|"
for _, name in ipairs(names) do
  assert(known:find(" " .. name .. " ", 1, true), ("there is no bug %s; there are%s"):format(name, known))
  local started, seed, choose, waiting = os.clock(), 0, futures.chooser(), {}
  local passed, err
  repeat
    local keep = table.remove(waiting, 1)
    seed = keep and seed or seed + 1
    local world = sim.new { seed = seed, keep = keep, trace = 0 }
    futures.record(world)
    passed, err = pcall(bank.run, world, name ~= "correct" and name or nil)
    waiting = keep and waiting or choose(world)
  until not passed or os.clock() - started > budget
  is_false_alarm = is_false_alarm or name == "correct" and not passed
  local result = passed and "nothing found" or tostring(err):match("[^\n]*"):gsub("^.*%.lua:%d+: ", "")
  print(("| %s | %d | %.1f | %s |"):format(name, seed, os.clock() - started, result))
  io.stdout:flush()
end
os.exit(not is_false_alarm)
