-- Makes the sample of a format of tables, with a build that writes this format:
--
--   FORMAT=1 lunode test spec/formats/tables/make.lua
--
-- The archive has people.lua and the data of a member whose migration has stopped at a duplicate, so one index is
-- incomplete. Existing archives are never made again. spec/service/tables/formats_spec.lua opens them.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local FORMAT = assert(os.getenv "FORMAT", "FORMAT names the format")
local SCRIPT = [[
local VERSION = 1
return require("lunode.service").define {
  name = "people", version = VERSION,
  tables = { people = {
    fields = { email = "string", phone = "integer", is_active = "boolean", score = "number" },
    unique = { "email", VERSION > 1 and "phone" or nil }, index = { by_score = { "is_active", "score" } },
  } },
  write = { on = function(ctx, method, ...) return ctx.tables.people[method](ctx.tables.people, ...) end },
}
]]

it("makes the sample", function()
  local archive = ("spec/formats/tables/format-%s/people.tar.gz"):format(FORMAT)
  assert(not tmp.read(archive), "the sample exists")
  local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
  local script = tmp.write(dir .. "/people.lua", SCRIPT)
  local node = lunode.start { "run", script, "--data", dir .. "/data", "--listen", address }
  local client <close> = service.connect({ address }, { timeout = 30 })
  for i, score in ipairs { 10, -1.5, math.maxinteger, 9, math.mininteger, 0 } do
    assert(client:on("put", { id = "p" .. i, email = i .. "\0@x", phone = i % 5, is_active = i ~= 4, score = score }))
  end
  tmp.write(dir .. "/people.lua", (SCRIPT:gsub("VERSION = 1", "VERSION = 2")))
  assert.equal(5, (lunode.run { "reload", dir .. "/data" }))
  wait.till(function()
    return node:stderr():find "the migration is stuck"
  end, 30, "the migration to reach the duplicate")
  node:kill "TERM"
  node:wait(30)
  data.sh("mkdir -p %s && tar -czf %s --owner 0 --group 0 -C %s people.lua data", archive:match ".*/", archive, dir)
end)
