-- Options that are given several times, as redis-server takes them.
local lunode = require "spec.support.lunode"
local tmp = require "lunode.test.tmp"

describe("lunode kv", function()
  it("applies each --rename-command, and the last one for the same command", function()
    local client = lunode.kv { "--rename-command", "FLUSHALL=,ECHO=one", "--rename-command", "KEYS=,ECHO=two" }:client()
    for _, name in ipairs { "FLUSHALL", "KEYS", "ECHO", "ONE" } do
      assert.matches("unknown command", client:call(name).err)
    end
    assert.equal("x", client:call("TWO", "x"))
  end)

  it("runs each file of each --load once, in order", function()
    local function file(name)
      return tmp.write(tmp.dir() .. "/command.lua", ([[
        local position = (package.loaded.count or 0) + 1
        package.loaded.count = position
        require("lunode.kv").command(%q, { arity = 1, run = function() return position end })]]):format(name))
    end
    local a, b, c = file "A", file "B", file "C"
    local client = lunode.kv { "--load", a .. "," .. b, "--load", b .. "," .. c }:client()
    assert.same({ 1, 2, 3 }, { client:call "A", client:call "B", (client:call "C") })
  end)
end)
