local compatibility = require "lunode.util.compatibility"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local version = require "lunode.version"

local function script(definition)
  return tmp.write(tmp.dir() .. "/app.lua", "return " .. definition)
end

describe("the oldest version that is accepted", function()
  it("admits itself, this version and later ones", function()
    for _, theirs in ipairs { compatibility.OLDEST, version, "0.100.0", "1.0.0", "1.0.0-rc1" } do
      assert.is_nil(compatibility.refusal(theirs), theirs)
    end
  end)

  it("is compared by numbers, not as text", function()
    for _, theirs in ipairs { "0.9.0", "0.2.0", "0.10.999" } do
      local expected = "lunode %s is too old for lunode %s, which needs %s or later"
      assert.equal(expected:format(theirs, version, compatibility.OLDEST), compatibility.refusal(theirs))
    end
  end)

  it("refuses what is not a version, and does not repeat it", function()
    for _, theirs in ipairs { false, 12, {}, "", "1.2", "v1.2.3", "1.2.3456", "\27[31m", ("9"):rep(30) .. ".0.0" } do
      assert.matches("^lunode [%d.]+ has received no valid version", compatibility.refusal(theirs))
    end
    assert.not_matches("\27", compatibility.refusal "0.1.0\27[31m")
  end)
end)

describe("a member whose version is too old is refused, and both sides log why:", function()
  local KINDS = {
    { name = "custom node without Raft", start = function(world)
      world:cluster(script [[require("lunode.node").define { name = "app", start = function(self)
        self.peers:serve {}
      end }]], 2)
    end },
    { name = "service", start = function(world)
      local path = script 'require("lunode.service").define { name = "app", read = { get = function() end } }'
      service.simulate(world, path, { "n1", "n2" })
    end },
  }
  for _, kind in ipairs(KINDS) do
    sim_it(kind.name, { seeds = 1 }, function(world)
      world:on_load(function(node, name, module)
        if name == "lunode.util.compatibility" and node.name == "n1" then
          module.OLDEST = "99.0.0"
        end
      end)
      kind.start(world)
      world:run(3)
      local reason = "[^\n]*: lunode [%d.]+ is too old for lunode [%d.]+, which needs 99.0.0 or later: upgrade"
      assert.matches("n2[^\n]* is refused" .. reason, world:trace())
      assert.matches("n1[^\n]* refuses this member" .. reason, world:trace())
    end)
  end
end)
