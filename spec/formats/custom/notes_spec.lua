-- The notes that 0.12.0 has added to a member's metadata store. make_notes.lua describes the sample.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local rpc = require "lunode.rpc"
local stores = require "lunode.release.store"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

describe("a stored note", function()
  local dir

  local function start(name)
    local member = lunode.start { cwd = dir, "run", "sum.lua", "--listen", "127.0.0.1:0", "--data", name, "--id", "n1",
      "--cluster-listen", "127.0.0.1:" .. ports.free() }
    return member, "127.0.0.1:" .. lunode.port_of(member)
  end

  local function stop(member)
    member:kill "TERM"
    assert.equal(0, member:wait(60))
  end

  local function add(address, n)
    local peer <close> = rpc.peer(address, { timeout = 60 })
    return assert(peer:call("add", { n }))
  end

  before_each(function()
    dir = tmp.dir()
    data.sh("tar -xzf spec/formats/custom/machine/notes-1/sum.tar.gz -C %s --no-same-owner", dir)
  end)

  it("`failed entry` in format 2 halts the member with its error, until the next restart", function()
    local member = start "halted"
    local problem = wait.till(function()
      return member:stderr():match "`apply` has failed at entry %d+: [^\n]*\n"
    end, 60)
    assert.matches("a passing fault; correct the code", problem)
    member:kill "KILL" -- a halted member takes seconds to stop gracefully
    member:wait(60)
    local restarted, address = start "halted"
    assert.equal(13, add(address, 1))
    stop(restarted)
  end)

  it("`was empty` keeps a member without its file `releases` from being taken for an upgraded one", function()
    assert(os.remove(dir .. "/stopped/releases"))
    local member, address = start "stopped"
    assert.equal(6, add(address, 1))
    stop(member)
    local store = stores.decode(tmp.read(dir .. "/stopped/releases"))
    assert.is_nil(store.notes.unnamed)
  end)

  it("`script` gives a killed driver's entries only to the script that has applied them", function()
    local function run(script)
      return lunode.run { cwd = dir, "run", script, "127.0.0.1:" .. ports.free() }
    end
    local edited = tmp.read(dir .. "/driver.lua"):gsub("sum %+ n", "sum + 100 * n")
    tmp.write(dir .. "/edited.lua", edited)
    local code, out, err = run "edited.lua"
    assert.same({ 1, "" }, { code, out }, err)
    assert.matches("edited.lua has changed, but entries that it has applied were not saved", err, 1, true)
    code, out, err = run "driver.lua"
    assert.same({ 0, "10\n" }, { code, out }, err)
  end)
end)
