-- The measurement of bench/node/discovery, which makes its namespaces. Both clusters idle at the same time, so they
-- share whatever else the machine does. The processes end with the namespaces.
local process = require "lunode.process"
local rpc = require "lunode.rpc"
local task = require "lunode.task"

local WORK, MEMBERS, REPS = arg[1], math.tointeger(arg[2] or 30) or 0, math.tointeger(arg[3] or 3) or 0
local WINDOW = 20 -- seconds: a multiple of every period of the discovery
local LIMIT = 1.2
local KINDS = { "fixed", "discovered" }

assert(MEMBERS > 1 and MEMBERS < 255 and REPS > 0, "usage: bench/run discovery [MEMBERS [REPS]]")

local programs = {} -- so that none is collected

local function host_of(kind, i)
  return ("127.0.%d.%d"):format(kind == "fixed" and 1 or 2, i)
end

local function start(...)
  local words = { "sh", "-c", 'exec "$@" >>"$0/log" 2>&1', WORK, ... }
  words.timeout = 86400
  programs[#programs + 1] = assert(process.start(words))
end

local function start_all()
  local list, records = {}, {}
  for i = 1, MEMBERS do
    list[i] = ("n%d=%s:7001"):format(i, host_of("fixed", i))
    records[i] = "--host-record=bench.test," .. host_of("discovered", i)
  end
  start("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/test/",
    table.unpack(records))
  local option = { fixed = "--cluster-init=" .. table.concat(list, ","), discovered = "--seed=bench.test:7001" }
  for i = 1, MEMBERS do
    for _, kind in ipairs(KINDS) do
      local host = host_of(kind, i)
      start("build/release/bin/lunode", "run", "bench/node/discovery_lunode.lua", "--id=n" .. i, option[kind],
        ("--data=%s/%s"):format(WORK, host), "--listen=" .. host .. ":7000", "--cluster-listen=" .. host .. ":7001",
        "--cluster-secret=" .. ("s"):rep(32))
    end
    task.sleep(0.5) -- members that all start at once miss each other's heartbeats on a small machine
  end
end

-- The usage of each member by its host, if all are connected.
local function sample()
  local usages = {}
  for i = 1, MEMBERS do
    for _, kind in ipairs(KINDS) do
      local peer <close> = rpc.peer(host_of(kind, i) .. ":7000")
      local usage = peer:call "usage"
      if not usage or usage.connected < MEMBERS then
        return nil, host_of(kind, i) .. " is not connected to all members; is the machine busy?"
      end
      usages[host_of(kind, i)] = usage
    end
  end
  return usages
end

local function cost_of(kind, before, after)
  local total = 0
  for i = 1, MEMBERS do
    local first, last = before[host_of(kind, i)], after[host_of(kind, i)]
    total = total + (last.cpu - first.cpu) / (last.at - first.at)
  end
  return total / MEMBERS * 1e6
end

local function measure()
  start_all()
  for _ = 1, 30 do
    task.sleep(1)
    if sample() then
      break
    end
  end
  task.sleep(WINDOW / 2)
  local before, ratios = assert(sample()), {}
  print(("CPU us/s of an idle member of %d: fixed, discovered, ratio"):format(MEMBERS))
  for rep = 1, REPS do
    task.sleep(WINDOW)
    local after = assert(sample())
    local fixed, discovered = cost_of("fixed", before, after), cost_of("discovered", before, after)
    before, ratios[rep] = after, discovered / fixed
    print(("%8.0f %8.0f %8.2f"):format(fixed, discovered, ratios[rep]))
  end
  table.sort(ratios)
  local median = ratios[(REPS + 1) // 2]
  print(("median ratio %.2f; the limit for 30 members is %.1f"):format(median, LIMIT))
  return MEMBERS ~= 30 or median <= LIMIT
end

os.exit(task.run(measure))
