-- The run of mixed_faults.lua in the simulator.

local kinds = require "spec.guarantees.kinds"
local mixed_faults = require "spec.guarantees.mixed_faults"
local mutation = require "spec.support.mutation"
local rows = require "spec.guarantees.rows"
local sim = require "lunode.sim"
local simulated = require "spec.guarantees.simulated"
local tier = require "spec.support.tier"
local writers = require "spec.guarantees.writers"

local sim_it = tier.directed(sim_it)

local function disk_of(cluster, member)
  local failure, fullness
  return {
    cut = function() cluster.world:crash(member.id) end,
    fail = function() failure = cluster:inject(member, "disk_eio") end,
    resume = function() failure:stop() end,
    fill = function() fullness = cluster:inject(member, "disk_enospc") end,
    free = function() fullness:stop() end,
  }
end

local function scenario(cluster)
  mixed_faults.prepare(cluster)
  cluster.has_all_protocols = true
  cluster:launch()
  for _, member in ipairs(cluster) do
    member.disk = disk_of(cluster, member)
    member.addresses = cluster.kind.family == "kv" and { redis = member.address } or {
      rpc = member.address, redis = member.id .. ":6379", http = member.id .. ":80",
      line = member.id .. ":" .. writers.LINE_PORT,
    }
  end
  -- With slow syncs, a reply that does not wait for its sync arrives well before it.
  cluster.world:fault { kind = "disk_latency", seconds = 0.01 * cluster:random(5) }
  mixed_faults.run(cluster)
end

rows.simulated(sim_it, "kills, power cuts, failed syncs and a full disk lose no write, by any protocol",
  mixed_faults.cells(scenario), tier.is_full and 2 or 1)

it("the run finds a kv node that replies before its sync", function()
  local bug = { module = "lunode.replica", from = "self.hold(index)", to = "", violation = "lacks the acknowledged" }
  mutation.assert_detected(bug, function(seed)
    simulated.new(kinds[1], sim.new { seed = seed }):run(scenario)
  end)
end)
