-- `./dev bench deploy [DEPLOYS [BINARY…]]`: the slowest write during a deploy of a small machine on three members.
-- Each binary has a cluster of its own, and they take turns.
local cleanup = require "lunode.test.cleanup"
local loop = require "lunode.loop"
local median = require "bench.common.median"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local rpc = require "lunode.rpc"
local servers = require "bench.scaling.server"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local DEPLOYS = assert(math.tointeger(arg[1] or 20), "usage: bench/run deploy [DEPLOYS [BINARY…]]")
local BINARIES = arg[2] and { table.unpack(arg, 2) } or { arg[-2] }
local TIMEOUT, PAUSE = 60, 0.002 -- seconds; the second is between two writes of a client
local SETTLE = 0.5 -- seconds after a deploy, in which the members cut their logs
local SCRIPT = tmp.read "bench/raft/machine_lunode.lua"

local function start_cluster(binary)
  local cluster = { binary = binary, dir = tmp.dir(), members = {}, peers = {}, slowest = {} }
  local links = { ports.free(), ports.free(), ports.free() }
  for i, link in ipairs(links) do
    local port = ports.free()
    cluster.members[i] = servers.spawn({
      binary, "run", "bench/raft/machine_lunode.lua", "--id", "n" .. i, "--data", cluster.dir .. "/n" .. i,
      "--listen", "127.0.0.1:" .. port, "--cluster-listen", "127.0.0.1:" .. link,
      "--cluster-init", ("n1=127.0.0.1:%d,n2=127.0.0.1:%d,n3=127.0.0.1:%d"):format(table.unpack(links)),
    }, port)
    cluster.peers[i] = rpc.peer("127.0.0.1:" .. port, { timeout = TIMEOUT })
  end
  for _, peer in ipairs(cluster.peers) do
    local deadline = loop.now() + TIMEOUT
    while select(2, peer:call("propose", { 100 })) do
      assert(loop.now() < deadline, "the cluster takes no writes")
      task.sleep(0.1)
    end
  end
  return cluster
end

-- Returns the seconds of the slowest write, with one client on each member.
local function deploy(cluster, number)
  local slowest, is_done, writers, dir = 0, false, {}, cluster.dir
  for i, peer in ipairs(cluster.peers) do
    writers[i] = task.spawn(function()
      while not is_done do
        local began = loop.clock()
        local _, err = peer:call("propose", { "write" })
        assert(not err, err)
        slowest = math.max(slowest, loop.clock() - began)
        task.sleep(PAUSE)
      end
    end)
  end
  local script = tmp.write(dir .. "/node.lua", ("%s\n-- %d"):format(SCRIPT, number))
  local command = process.start { cluster.binary, "deploy", script, dir .. "/n1", dir .. "/n2", dir .. "/n3" }
  assert(command:wait(TIMEOUT) == 0, command:stderr())
  task.sleep(SETTLE)
  is_done = true
  for _, writer in ipairs(writers) do
    writer:join()
  end
  return slowest
end

local function measure()
  local clusters = {}
  for i, binary in ipairs(BINARIES) do
    clusters[i] = start_cluster(binary)
    deploy(clusters[i], 0) -- the first one loads the modules of a deploy
  end
  for number = 1, DEPLOYS do
    for _, cluster in ipairs(clusters) do
      cluster.slowest[number] = deploy(cluster, number) * 1000
    end
  end
  print(("%10s %10s  the slowest write of each of %d deploys, ms"):format("median", "maximum", DEPLOYS))
  for _, cluster in ipairs(clusters) do
    local slowest = cluster.slowest
    print(("%10.1f %10.1f  %s"):format(median(slowest), math.max(table.unpack(slowest)), cluster.binary))
    for i, member in ipairs(cluster.members) do
      cluster.peers[i]:close()
      member:close()
    end
  end
end

local ok, err = pcall(task.run, measure)
cleanup.end_file()
assert(ok, err)
