-- `./dev bench machine [RECORDS [BINARY]]`: snapshots, reloads and comparisons of a table machine on three members.
local cleanup = require "lunode.test.cleanup"
local cluster = require "bench.raft.machine_cluster"
local loop = require "lunode.loop"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local RECORDS = assert(math.tointeger(arg[1] or 300000), "usage: bench/run machine [RECORDS [BINARY]]")
local BINARY = arg[2] or arg[-2]
local SMALL = 4000 -- records; about the most that are compared every ten seconds
local PERIOD, TIMEOUT = 30, cluster.TIMEOUT -- seconds
local UNCONFIRMED = 3 -- the exit code of a reload that takes longer than the command waits

local poll, propose = cluster.poll, cluster.propose

local function show(name, value)
  print(("%-52s %9.2f"):format(name, value))
end

local function mebibytes(member, field)
  return tmp.read(("/proc/%d/status"):format(member.process.pid)):match(field .. ":%s*(%d+)") / 1024
end

local function snapshot(member, peer, dir)
  local term = peer:call("report").term
  show("memory before a snapshot, MiB", mebibytes(member, "VmRSS"))
  local report = cluster.snapshot(peer)
  show("peak memory, MiB", mebibytes(member, "VmHWM"))
  show("longest block of the loop, CPU ms", report.blocked * 1000)
  show("writes wait, CPU ms", report.waited * 1000)
  show("elections", report.term - term)
  local before = member:cpu()
  local reload = process.start { BINARY, "reload", dir }
  local code = reload:wait(TIMEOUT)
  assert(code == 0 or code == UNCONFIRMED, reload:stderr())
  assert(peer:call "report") -- it is answered once the reload has ended
  show("a reload, CPU ms", (member:cpu() - before) * 1000)
end

local function show_load(name, member, each_second)
  local before, began = member:cpu(), loop.now()
  for _ = 1, PERIOD do
    each_second()
    task.sleep(1)
  end
  show(name .. ", % of a core", 100 * (member:cpu() - before) / (loop.now() - began))
end

local function comparisons(member, peer)
  show_load(("%d records, a write a second"):format(SMALL), member, function() propose(peer, "write") end)
  task.sleep(PERIOD / 2) -- the last write is still to be compared
  show_load("idle", member, function() end)
  propose(peer, "write")
  task.sleep(1) -- the worst case: a comparison has just ended
  propose(peer, "diverge")
  local began = loop.now()
  local warning = poll(PERIOD, function() return peer:call("report").warning end)
  show("a difference is reported after, s", warning and loop.now() - began or math.huge)
end

local ok, err = pcall(task.run, function()
  cluster.with(BINARY, 3, RECORDS, snapshot)
  cluster.with(BINARY, 3, SMALL, comparisons)
end)
cleanup.end_file()
assert(ok, err)
