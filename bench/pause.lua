-- bench/run pause: the longest loop iteration while 4,096 Lua tables grow to arg[1] MiB, by 100 rows in each iteration.
local loop = require "lunode.loop"

local TABLES, VALUE = 4096, ("v"):rep(100)
local limit, tables, rows, longest, last = tonumber(arg[1]) * 1024, {}, 0, 0, os.clock()
for i = 1, TABLES do tables[i] = {} end
math.randomseed(1)

local function grow()
  for _ = 1, 100 do
    rows = rows + 1
    tables[math.random(#tables)]["key:" .. rows] = VALUE .. rows
  end
  local now = os.clock()
  longest, last = math.max(longest, now - last), now
  if collectgarbage "count" < limit then return loop.defer(grow) end
  print(("%d rows in %.1f s; the longest loop iteration took %.0f ms of CPU time"):format(rows, now, longest * 1000))
  os.exit(0)
end
loop.defer(grow)
