-- The run of mixed_faults.lua on real processes, each with an ext4 file system of its own.

local disks = require "spec.guarantees.disks"
local mixed_faults = require "spec.guarantees.mixed_faults"
local ports = require "lunode.test.ports"
local rows = require "spec.guarantees.rows"

local function add_addresses(cluster, member)
  if cluster.kind.family == "kv" then
    member.addresses = { redis = member.address }
    return
  end
  local line_port = ports.free()
  member.addresses = {
    rpc = member.address, redis = "127.0.0.1:" .. ports.free(), http = "127.0.0.1:" .. ports.free(),
    line = "127.0.0.1:" .. line_port,
  }
  member.words = {
    "--redis-listen=" .. member.addresses.redis, "--http-listen=" .. member.addresses.http, "--line=" .. line_port,
  }
end

local function launch(cluster)
  for _, member in ipairs(cluster) do
    local why_not = disks.ext4(member)
    if why_not then
      pending(why_not)
    end
    add_addresses(cluster, member)
  end
  mixed_faults.prepare(cluster)
  cluster:launch()
end

rows.real(it, "kills, power cuts, failed syncs and a full disk lose no write, on real processes",
  mixed_faults.cells(function(cluster)
    launch(cluster)
    mixed_faults.run(cluster)
  end))

it("the power cuts on ext4 take the writes of a node that does not sync", function()
  local cluster = require("spec.guarantees.real").new(rows.kinds[1])
  cluster.words = { "--sync", "no" }
  launch(cluster)
  assert.error_matches(function()
    cluster:run(function()
      mixed_faults.run(cluster, { "total_power_cut", "total_power_cut" })
    end)
  end, "lacks the acknowledged")
end)
