-- examples/nats.lua on three real processes, with the client library nats.js.

local libraries = require "spec.support.libraries"
local protocol_cluster = require "spec.support.protocol_cluster"

it("nats.js gets each message once and in order, through a deploy and a kill of the leader", function()
  local program, why = libraries.program("nats.js", "nats")
  if not program then
    return pending(why)
  end
  local out = protocol_cluster.drive("examples/nats.lua", program, "round", function(cluster, _, path)
    return cluster:lunode("deploy", path, cluster[1].dir, cluster[2].dir, cluster[3].dir)
  end)
  assert.matches("lost.*round.*finished", out)
end)
