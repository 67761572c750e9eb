-- workers.lua [CALLS [REPS]]: what bench/run workers does. CPU time is the sum of the caller and the callee.
local fs = require "lunode.util.fs"
local loop = require "lunode.loop"
local median = require "bench.common.median"
local ports = require "lunode.test.ports"
local process = require "lunode.process"
local rpc = require "lunode.rpc"
local task = require "lunode.task"
local workers = require "lunode.workers"

local CALLS, REPS = math.tointeger(arg[1] or 50000), math.tointeger(arg[2] or 5)
assert(CALLS and REPS, "usage: bench/run workers [CALLS [REPS]]")
local MODULE, JOBS, BLOCK_SECONDS = "bench.rpc.workers_module", 8, 5

local SERVER = [[
local methods = require(...)
print(assert(require("lunode.rpc").serve("127.0.0.1:0", methods)):address())
io.flush()]]

local LUV = [[
local uv, left, work = require "luv", tonumber(arg[1]), nil
work = uv.new_work(function() end, function()
  left = left - 1
  if left > 0 then work:queue() end
end)
local started = os.clock()
work:queue()
uv.run()
print(os.clock() - started)]]

local MEMBER = [[
local pool = require("lunode.workers").start "bench.rpc.workers_module"
return require("lunode.node").define { name = "bench", start = function(self)
  local raft = self:replicate { state = {}, apply = function(_, _, entry) return entry.term end }
  self:serve {
    term = function() return raft:propose {} end,
    block = function(_, seconds) return pool:call("block", { seconds }) end,
  }
end }]]

local function cpu_of_calls(callee)
  local before = assert(callee:call "cpu") + os.clock()
  for _ = 1, CALLS do
    local _, err = callee:call "nothing"
    assert(not err, err)
  end
  return assert(callee:call "cpu") + os.clock() - before
end

local function empty_calls()
  local server <close> = assert(process.start { fs.executable(), "run", "-", MODULE, input = SERVER, timeout = 3600 })
  local peer <close> = rpc.peer(assert(server:read()):match "%S+")
  local pool <close> = workers.start(MODULE)
  local ours, plain, luv = {}, {}, {}
  for rep = 1, REPS do
    ours[rep] = cpu_of_calls(pool)
    plain[rep] = cpu_of_calls(peer)
    luv[rep] = tonumber(assert(process.run { "lua5.4", "-", tostring(CALLS), input = LUV }).output)
  end
  local function show(samples)
    return samples[1] and ("%.1f"):format(median(samples) / CALLS * 1e6) or "missing (apt-get install lua-luv)"
  end
  print(("CPU us per empty call: worker %s, plain RPC %s, luv's new_work %s"):format(show(ours), show(plain),
    show(luv)))
  print(("worker / plain RPC: %.2f (target: at most 1.2)"):format(median(ours) / median(plain)))
end

local function time_jobs(pool)
  local started, jobs = loop.now(), {}
  for i = 1, JOBS do
    jobs[i] = task.spawn(function() assert(pool:call("compute", { CALLS * 400 })) end)
  end
  task.wait_all(jobs)
  return loop.now() - started
end

local function computation()
  local one <close> = workers.start(MODULE)
  local two <close> = workers.start(MODULE, { count = 2 })
  local speedups = {}
  for rep = 1, REPS do
    speedups[rep] = time_jobs(one) / time_jobs(two)
  end
  print(("speed of two workers / one: %.2f (target: at least 1.7)"):format(median(speedups)))
end

local function find_leader(peers)
  while true do
    for _, peer in ipairs(peers) do
      local term = peer:call "term"
      if term then
        return peer, term
      end
    end
    task.sleep(0.1)
  end
end

local function blocking_call()
  local dir = assert(process.run { "mktemp", "-d" }).output:match "[^\n]+"
  local addresses, init, members, peers = {}, {}, {}, {}
  local _ <close> = setmetatable({}, { __close = function()
    for i, member in ipairs(members) do
      peers[i]:close()
      member:kill "KILL"
      member:wait()
    end
    process.run { "rm", "-r", dir }
  end })
  assert(require("lunode.file").write(dir .. "/member.lua", MEMBER))
  for i = 1, 3 do
    addresses[i] = "127.0.0.1:" .. ports.free()
    init[i] = ("n%d=%s"):format(i, addresses[i])
  end
  for i = 1, 3 do
    local address = "127.0.0.1:" .. ports.free()
    members[i] = assert(process.start {
      fs.executable(), "run", dir .. "/member.lua", "--data", dir .. "/" .. i, "--listen", address, "--id", "n" .. i,
      "--cluster-listen", addresses[i], "--cluster-init", table.concat(init, ","), timeout = 120,
    })
    peers[i] = rpc.peer(address, { timeout = 60 })
  end
  local leader, before = task.with_timeout(30, find_leader, peers)
  assert(leader, "no leader was elected: " .. members[1].errors)
  assert(leader:call("block", { BLOCK_SECONDS }))
  local _, after = assert(task.with_timeout(30, find_leader, peers))
  print(("new terms during a blocking call of %d s on the leader: %d (target: 0)"):format(BLOCK_SECONDS,
    after - before))
end

task.run(function()
  empty_calls()
  computation()
  blocking_call()
end)
