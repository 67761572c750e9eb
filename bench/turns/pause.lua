-- The row `heap` of bench/turns: 4,096 Lua tables grow to arg[1] MiB (default 1,024), by 100 rows in each loop
-- iteration. Prints the CPU seconds of a row, and those of the longest iteration.
local loop = require "lunode.loop"

local TABLES, VALUE = 4096, ("v"):rep(100)
local limit, tables, rows, longest, last = tonumber(arg[1] or 1024) * 1024, {}, 0, 0, os.clock()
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
  print(now / rows, longest)
  os.exit(0)
end
loop.defer(grow)
