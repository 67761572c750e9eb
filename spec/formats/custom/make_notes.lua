-- Makes the sample of a machine's notes in the metadata store, with a build that writes these formats:
--
--   FORMAT=1 lunode test spec/formats/custom/make_notes.lua
--
-- The archive has sum.lua, driver.lua and three directories. Existing archives are never made again.
-- spec/formats/custom/notes_spec.lua opens them.
--
--   stopped  a member of sum.lua with the sum 5: `note/was empty` 1
--   halted   the same, but `apply` has then failed to add 7: `note/failed entry` 2, with both suffixes
--   killed   a bare driver of driver.lua with the sum 5, which it has not saved: `note/script` 1

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local rpc = require "lunode.rpc"
local stores = require "lunode.release.store"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local FORMAT = assert(os.getenv "FORMAT", "FORMAT names the format")

-- The file `fault` also ends the process that follows the error, before that can remove the suffix ` new`.
local NODE = [[
return require("lunode.node").define { name = "sum", start = function(self)
  if io.open "fault" then os.exit(1) end
  local raft = self:replicate { forward = true, state = { sum = 0 }, apply = function(state, n)
    assert(not io.open "fault", "a passing fault")
    state.sum = state.sum + n
    return state.sum
  end }
  self:serve { add = function(_, n) return raft:propose(n) end }
end }
]]
local DRIVER = [[
local task = require "lunode.task"
local address, mode = ...
local leads = task.event()
local node = assert(require("lunode.raft.driver").open {
  id = "n1", cluster = "sums", dir = "killed", listen = address, election_timeout = 0.2,
  members = mode == "create" and { n1 = address } or nil,
  on_role = function(role)
    if role == "leader" then leads:resolve() end
  end,
  machine = { state = { sum = 0 }, apply = function(state, n)
    state.sum = state.sum + n
    return state.sum
  end },
})
task.spawn(function()
  leads:wait()
  print(assert(node:propose(5)))
  io.stdout:flush()
  if mode ~= "create" then node:close() end
end)
]]
local BUS = "127.0.0.1:24300"

it("makes the sample", function()
  local archive, dir = ("spec/formats/custom/machine/notes-%s/sum.tar.gz"):format(FORMAT), tmp.dir()
  assert(not tmp.read(archive), "the sample exists")
  tmp.write(dir .. "/sum.lua", NODE)
  tmp.write(dir .. "/driver.lua", DRIVER)
  local member, address
  local function start(name)
    member = lunode.start { cwd = dir, "run", "sum.lua", "--listen", "127.0.0.1:0", "--data", name, "--id", "n1",
      "--cluster-listen", BUS, "--cluster-init", "n1=" .. BUS }
    address = "127.0.0.1:" .. lunode.port_of(member)
  end
  local function add(n)
    local peer <close> = rpc.peer(address, { timeout = 30 })
    return (peer:call("add", { n }))
  end

  start "stopped"
  assert.equal(5, add(5))
  member:kill "TERM"
  assert.equal(0, member:wait(30))

  start "halted"
  assert.equal(5, add(5))
  tmp.write(dir .. "/fault", "")
  add(7)
  assert.equal(1, member:wait(30))

  local driver = lunode.start { cwd = dir, "run", "driver.lua", BUS, "create" }
  wait.till(function()
    assert(driver:is_alive(), driver:stderr())
    return driver:stdout() == "5\n"
  end, 30)
  driver:kill "KILL"
  driver:wait(30)

  -- The file `releases` has the script's absolute path, which would name this machine's temporary directory.
  for _, name in ipairs { "stopped", "halted" } do
    local path = ("%s/%s/releases"):format(dir, name)
    local store = assert(stores.decode(tmp.read(path)))
    store.path = "/srv/sum/sum.lua"
    tmp.write(path, stores.encode(store))
  end
  data.sh("find %s -path '*/log/*.log' -exec fallocate --dig-holes {} ';'", dir)
  data.sh("mkdir -p %s && tar -cSzf %s --owner 0 --group 0 --exclude console.sock -C %s sum.lua driver.lua "
    .. "stopped halted killed", archive:match ".*/", archive, dir)
end)
