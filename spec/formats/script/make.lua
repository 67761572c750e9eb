-- Writes the samples of a plain script's store and of its backup, with the binary that runs this:
--   lunode run spec/formats/script/make.lua spec/formats/script/FOLDER

local data = require "spec.support.data"
local process = require "lunode.test.process"
local rows = require "spec.formats.script.rows"
local store = require "lunode.store"

local folder = assert(..., "give the folder for the samples")
local place = data.sh "mktemp -d":match "[^\n]+"
local db = assert(store.open(place .. "/store"))
for _, row in ipairs(rows) do
  db:put(row[1], row[2])
end
assert(db:commit(true))
db:close()

data.sh("%s backup %s %s", process.executable(), place .. "/store", place .. "/backup")
data.sh("mkdir -p %s", folder)
for _, name in ipairs { "store", "backup" } do
  data.sh("tar --owner=0 --group=0 --exclude=LOG* -czf %s -C %s %s", ("%s/%s.tar.gz"):format(folder, name), place, name)
end
data.sh("rm -r %s", place)
