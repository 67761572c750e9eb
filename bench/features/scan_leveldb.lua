-- scan_leveldb.lua DIR: the case `scan` of cases_lunode.lua, with the binding of LevelDB that is in DIR.

package.cpath = arg[1] .. "/?.so"
local database = require "database"

local COUNT = 200000

database.open "data"
for i = 1, COUNT do
  database.set(("key:%010d"):format(i), ("%d."):format(i * 2654435761):rep(7))
end
database.commit()
database.close()
database.open "data"

local began, rows = os.clock(), 0
for _ in database.scan() do
  rows = rows + 1
end
assert(rows == COUNT)
print(100 * (os.clock() - began) / COUNT)
