-- The RPC example, run as its first lines say.

local lunode = require "spec.support.lunode"
local wait = require "lunode.test.wait"

describe("examples/rpc_calculator.lua", function()
  local path = "examples/rpc_calculator.lua"

  it("serves, and calls", function()
    local server = lunode.start { "run", path, "serve", "127.0.0.1:0" }
    local address = wait.till(function()
      return server:stdout():match "listening on (%S+)\n"
    end)
    local function call(...)
      return lunode.run { "run", path, "call", address, ... }
    end
    for _, case in ipairs { { "3", "add", 1, 2 }, { "-1", "sub", 1, 2 }, { "10.5", "mul", 3, 3.5 },
      { "0.25", "div", 1, 4 }, { "10", "sum", 1, 2, 3, 4 }, { "0", "sum" } } do
      local code, out, err = call(table.unpack(case, 2))
      assert.same({ 0, case[1] .. "\n", "" }, { code, out, err })
    end
    local code, _, err = call("div", 1, 0)
    assert.same({ 1, "cannot divide by zero\n" }, { code, err })
    code, _, err = call("sqrt", 2)
    assert.same({ 1, "unknown method 'sqrt'\n" }, { code, err })
    server:kill "KILL"
    server:wait()
    code, _, err = call("add", 1, 2)
    assert.equal(1, code)
    assert.matches("^cannot connect to 127.0.0.1:%d+: .*refused\n$", err)
  end)

  it("says what is wrong with its words, or with an address that is taken", function()
    local code, _, err = lunode.run { "run", path }
    assert.equal(2, code)
    assert.matches("^usage: ", err)
    local server = lunode.start { "run", path, "serve", "127.0.0.1:0" }
    local address = wait.till(function()
      return server:stdout():match "listening on (%S+)\n"
    end)
    code, _, err = lunode.run { "run", path, "serve", address }
    assert.equal(1, code)
    assert.matches("^cannot listen on 127.0.0.1:%d+: ", err)
  end)
end)
