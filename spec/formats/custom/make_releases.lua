-- Makes the sample of what a machine stores about its releases, with a build that writes this format:
--
--   FORMAT=1 lunode test spec/formats/custom/make_releases.lua
--
-- The archive has sum.lua and three directories. Existing archives are never made again.
-- spec/node/data_spec.lua opens them.
--
--   backup    of a killed member, with an entry of a release that has since been replaced
--   starting  a member that has ended in the `start` of that release
--   halted    a member that has skipped one release, and has ended twice at an entry of the next one

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local rpc = require "lunode.rpc"
local tmp = require "lunode.test.tmp"

local FORMAT = assert(os.getenv "FORMAT", "FORMAT names the format")
local SCRIPT = [[
return require("lunode.node").define { name = "sum", start = function(self)
  %s
  local raft = self:replicate { forward = true, state = { sum = 0 },
    apply = function(state, n) %s return state.sum end }
  self.state.raft = raft
  self:serve { add = function(_, n) return raft:propose(n) end }
end }
]]
local BUS = "127.0.0.1:7001"

it("makes the sample", function()
  local archive, dir = ("spec/formats/custom/machine/releases-%s/sum.tar.gz"):format(FORMAT), tmp.dir()
  assert(not tmp.read(archive), "the sample exists")
  local member, address
  local function start(name)
    member = lunode.start { cwd = dir, "run", "sum.lua", "--listen", "127.0.0.1:0", "--data", name, "--id", "n1",
      "--cluster-listen", BUS, "--cluster-init", "n1=" .. BUS }
    address = "127.0.0.1:" .. lunode.port_of(member)
  end
  local function run(...)
    local code, out, err = lunode.run { cwd = dir, ... }
    assert.equal(0, code, out .. err)
  end
  local function deploy(name, head, apply)
    tmp.write(dir .. "/next.lua", SCRIPT:format(head, apply))
    run("deploy", "next.lua", name)
  end
  local function add(n)
    local peer <close> = rpc.peer(address, { timeout = 30 })
    return (peer:call("add", { n }))
  end
  tmp.write(dir .. "/sum.lua", SCRIPT:format("", ""))

  start "starting"
  add(0)
  deploy("starting", 'if io.open "fatal" then os.exit(1) end', "state.sum = state.sum + n")
  assert.equal(5, add(5))
  member:kill "KILL"
  member:wait(30)
  deploy("starting", "", "state.sum = state.sum + 100 * n")
  run("backup", "starting", "backup")
  tmp.write(dir .. "/fatal", "")
  start "starting"
  assert.equal(1, member:wait(30))

  start "halted"
  add(0)
  deploy("halted", "", 'error "a bug"')
  add(5)
  deploy("halted", "", 'self.state.last = n assert(n ~= 7, "another bug") state.sum = state.sum + n')
  add(7)
  assert.equal(1, member:wait(30))
  start "halted"
  assert.equal(1, member:wait(30))
  data.sh("for log in %s/*/*/log/*.log; do fallocate --dig-holes $log; done", dir)
  data.sh("mkdir -p %s && tar -cSzf %s --owner 0 --group 0 --exclude console.sock -C %s sum.lua backup starting halted",
    archive:match ".*/", archive, dir)
end)
