-- `lunode deploy` under faults (releases/).

local apps = require "spec.workloads.releases.apps"
local common = require "spec.workloads.common"
local releases = require "spec.workloads.releases.init"

local OPTIONS = common.options(1, 30, "node operator%d+ had exited")
local GROWING = common.options(1, 4, "node operator%d+ had exited")
local STARTING = common.options(3, 20, "node operator%d+ had exited")

describe("lunode deploy under faults", function()
  for _, kind in ipairs(apps.KINDS) do
    for _, is_sharded in ipairs(kind.family == "driver" and {} or { false, kind.name:find "cluster" and true }) do
      sim_it(("keeps its promises: %s%s"):format(is_sharded and "sharded " or "", kind.name), OPTIONS, function(world)
        releases.run(world, kind, is_sharded)
      end)
    end
    if kind.size > 1 and not kind.has_own_data then
      sim_it("keeps the writes of a member that starts right after it: " .. kind.name, STARTING, function(world)
        releases.start_after_deploy(world, kind, world.seed % 2 == 0, world.seed % 3 == 0)
      end)
    end
    if kind.name:find "cluster" then
      sim_it("keeps its promises while a group is added: " .. kind.name, GROWING, function(world)
        releases.run(world, kind, true, true)
      end)
    end
  end
end)
