-- The subprocesses of a node do not inherit the variables that hold its secrets.
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local ENV = {
  LUNODE_REQUIREPASS = "a-password", LUNODE_CLUSTER_SECRET = ("s"):rep(32), LUNODE_API_KEY = "a-key", LUNODE_VAT = "7",
}

local SHOW = [[
  local function show(env)
    local command = "echo :$LUNODE_REQUIREPASS:$LUNODE_CLUSTER_SECRET:$LUNODE_API_KEY:$LUNODE_VAT: | tr a-z A-Z"
    io.stderr:write(require("lunode.process").run({ "sh", "-c", command, env = env }).output)
  end
]]

describe("a subprocess", function()
  it("of a node gets its secrets only through `env`", function()
    local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
    tmp.write(dir .. "/shower.lua", SHOW .. 'return { show = function() show { LUNODE_VAT = "w" } return 1 end }')
    local script = tmp.write(dir .. "/s.lua", SHOW .. [[local service = require "lunode.service"
      return service.define { name = "s", settings = { api_key = service.secret, vat = 19 }, serve = function()
        show()
        show { LUNODE_API_KEY = "given" }
        assert(require("lunode.workers").start("shower", { count = 1 }):call("show", {}, { timeout = 30 }))
      end }]])
    local node = lunode.start { "run", script, "--data", dir .. "/data", "--listen", "127.0.0.1:0", "--id", "n1",
      "--cluster-listen", address, "--cluster-init", "n1=" .. address, env = ENV }
    wait.till(function() return node:stderr():find ":W:" end, 30)
    assert.matches("::::W:", node:stderr(), 1, true)
    assert.matches("\n::::7:\n", node:stderr(), 1, true)
    assert.matches("\n:::GIVEN:7:\n", node:stderr(), 1, true)
  end)

  it("of a plain script inherits the password, which a `lunode` command needs", function()
    local script = tmp.write(tmp.dir() .. "/s.lua", SHOW .. 'require("lunode.task").run(show)')
    assert.matches("^:A%-PASSWORD:", (select(3, lunode.run { "run", script, env = ENV })))
  end)
end)
