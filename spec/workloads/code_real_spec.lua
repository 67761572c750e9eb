-- The histories of code_spec.lua on real processes. LUNODE_HISTORIES is their number, and LUNODE_SEED the first seed.

local apps = require "spec.workloads.code.app"
local histories = require "spec.workloads.code.init"
local rigs = require "spec.workloads.code.real"
local sim = require "lunode.sim"
local tier = require "spec.support.tier"

local FIRST = math.tointeger(tonumber(os.getenv "LUNODE_SEED" or "1"))
local COUNT = math.tointeger(tonumber(os.getenv "LUNODE_HISTORIES" or "")) or tier.is_full and 6 or 1

describe("real members keep their acknowledged writes, and agree,", function()
  for seed = FIRST, FIRST + COUNT - 1 do
    local kind = apps.KINDS[seed % #apps.KINDS + 1]
    it(("through the history of seed %d: %s"):format(seed, kind), function()
      histories.run(rigs.new(), sim.new { seed = seed }:stream("history of " .. kind), kind)
    end)
  end
end)
