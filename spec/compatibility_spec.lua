local compatibility = require "lunode.compatibility"
local transport = require "lunode.raft.links.transport"
local version = require "lunode.version"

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

  it("is the only one whose handshake may lack a version", function()
    assert.equal(compatibility.OLDEST == "0.11.0", transport.OLDEST == 3)
  end)
end)
