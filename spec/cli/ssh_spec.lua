-- `lunode cluster` and `lunode reload` with USER@HOST:DIR, through an sshd on loopback.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local sshd = require "spec.support.sshd"
local tmp = require "lunode.test.tmp"

local KINDS = {
  { name = "kv", words = { "kv", "--load=app.lua" }, script = "" },
  { name = "a service", script = 'return require("lunode.service").define { name = "app" }' },
  { name = "a custom machine", script = [[
    return require("lunode.node").define { name = "app", start = function(self)
      self:replicate { state = {}, apply = function() end }
    end }]] },
}

describe("a member on another machine", function()
  for _, kind in ipairs(KINDS) do
    it("reports its status, and reloads: " .. kind.name, function()
      local dir, env, bus = tmp.dir(), sshd.start(), "127.0.0.1:" .. ports.free()
      local words, at = kind.words or { "run", "app.lua" }, "lunode@db1:" .. dir
      local function run(...)
        local code, out, err = lunode.run { env = env, ... }
        return ("%d %s%s"):format(code, out, err)
      end
      tmp.write(dir .. "/app.lua", kind.script)
      process.start {
        lunode.bin, words[1], words[2], "--id=n1", "--data=n1", "--listen=127.0.0.1:" .. ports.free(),
        "--cluster-listen=" .. bus, "--cluster-init=n1=" .. bus, cwd = dir,
      }
      assert.equal("0 ", run("cluster", "wait", "--data", at .. "/n1"))
      assert.matches("^0 .*n1 +leader", run("cluster", "status", "--data", at .. "/n1"))
      tmp.write(dir .. "/app.lua", kind.script .. " -- edited")
      assert.matches("^0 .*changed from", run("reload", at .. "/n1"))

      tmp.write(dir .. "/cluster.json", '{"format":1,"members":2,"groups":1,"host":"127.0.0.1","port":7000}')
      assert.matches("^0 .*warning: [^\n]*n2/console", run("reload", at))
    end)
  end

  it("is named if ssh fails, and takes no command that needs the members' ports", function()
    local env, at = sshd.start(), "lunode@db1:" .. tmp.dir() .. "/none"
    for _, words in ipairs { { "reload", at }, { "cluster", "status", "--data", at } } do
      local code, _, err = lunode.run { env = env, table.unpack(words) }
      assert.matches("^1 .*ssh lunode@db1 failed", code .. " " .. err)
    end
    local code, _, err = lunode.run { "cluster", "verify", "--data", at, env = env }
    assert.matches("^2 .*only status", code .. " " .. err)
  end)
end)
