-- A generated run of kills, power cuts, failed syncs and full disks, while clients write by every protocol. The nodes
-- have no options but their addresses. Each member has a `disk` with these functions:
--
--   cut()              loses all that is not synced; its member is not running
--   fail(), resume()   syncs fail between them
--   fill(), free()     there is no space between them

local tier = require "spec.support.tier"
local writers = require "spec.guarantees.writers"

local M = {}

local ROUNDS = tier.is_full and 3 or 1 -- each has every fault
local LARGE = ("x"):rep(500000)

-- All members or one of them.
local function draw_victims(cluster)
  return cluster:random(2) == 1 and { table.unpack(cluster) } or { cluster[cluster:random(#cluster)] }
end

local function kill(cluster, victims, loses_power)
  for _, member in ipairs(victims) do
    if cluster:is_running(member) then
      cluster:signal(member, "KILL")
    end
  end
  for _, member in ipairs(victims) do
    cluster:till(member.id .. " to exit", function()
      return not cluster:is_running(member)
    end)
    if loses_power then
      member.disk.cut()
    end
  end
end

local function start_stopped(cluster)
  for _, member in ipairs(cluster) do
    if not cluster:is_running(member) then
      cluster:start(member)
    end
  end
end

local faults = {}

function faults.kill(cluster)
  kill(cluster, draw_victims(cluster), false)
end

function faults.power_cut(cluster)
  kill(cluster, draw_victims(cluster), true)
end

function faults.total_power_cut(cluster)
  kill(cluster, cluster, true)
end

function faults.failed_sync(cluster)
  local victims = draw_victims(cluster)
  for _, member in ipairs(victims) do
    member.disk.fail()
  end
  cluster:till("a member to stop after its failed sync", function()
    for _, member in ipairs(victims) do -- once a majority has stopped, the others may never sync again
      if not cluster:is_running(member) then
        return true
      end
    end
    return false
  end)
  kill(cluster, victims, cluster:random(2) == 1)
  for _, member in ipairs(victims) do
    member.disk.resume()
  end
end

function faults.full_disk(cluster)
  local leader = cluster:roles()
  for _, member in ipairs(cluster) do
    member.disk.fill()
  end
  cluster:till("the space that the log has reserved to run out", function()
    return cluster:connect(leader, function(call)
      for _ = 1, 20 do
        if not call("put", "large", LARGE) then
          return true
        end
      end
    end)()
  end)
  if cluster:random(2) == 1 then
    kill(cluster, draw_victims(cluster), cluster:random(2) == 1)
  end
  for _, member in ipairs(cluster) do
    member.disk.free()
  end
end

local NAMES = require("lunode.sorted").keys(faults)

---Call it before the members start. A service also gets a `protocol` of its own.
function M.prepare(cluster)
  if cluster.kind.family == "service" then
    cluster.script = cluster.script:gsub('name = "map",', function(head)
      return head .. " " .. writers.LINE_PROTOCOL
    end)
  end
end

---@param names? string[]  the faults of each round (default: all)
function M.run(cluster, names)
  local load, past = writers.start(cluster), {}
  for _ = 1, ROUNDS do
    local left = { table.unpack(names or NAMES) }
    while left[1] do
      load.advance(cluster:random(10))
      past[#past + 1] = table.remove(left, cluster:random(#left))
      cluster.fault = table.concat(past, ", ")
      faults[past[#past]](cluster)
      start_stopped(cluster)
    end
  end
  load.advance(2)
  load.stop()
  cluster:check()
end

---The cells of a row of the guarantees.
function M.cells(scenario)
  return {
    all = "Its script serves the clients, so `workloads/` has its runs.",
    kv = scenario, ["kv cluster"] = scenario, service = scenario, ["service cluster"] = scenario,
  }
end

return M
