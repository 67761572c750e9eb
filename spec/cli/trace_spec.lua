-- `lunode trace`, asked of a cluster of one. What members see is in spec/kv/cluster/trace_spec.lua.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

describe("lunode trace", function()
  local node, at

  setup(function()
    local member = "127.0.0.1:" .. ports.free()
    local secret = tmp.write(tmp.dir() .. "/secret", ("x"):rep(32))
    process.run { "chmod", "600", secret }
    node = lunode.kv {
      "--id", "n1", "--cluster-listen", member, "--cluster-init", "n1=" .. member, "--cluster-secret-file", secret,
    }
    at = ("%s:%d"):format(node.host, node.port)
    local client = node:client()
    wait.till(function() return client:call("EXISTS", "key") == 0 end, 60, "the member to lead") -- it listens earlier
    client:close()
  end)

  teardown(function()
    assert.equal(0, node:stop())
  end)

  it("sends a command, and shows what becomes of it in the order of time", function()
    local code, out, err = lunode.run { "trace", "--node", at, "SET", "key", "-1" }
    assert.same({ 0, "" }, { code, err })
    assert.is_truthy(out:find "^ +0%.00 ms  n1  received from 127%.0%.0%.1:%d+: SET key %-1\n")
    local last = 0
    for time in out:gmatch "([%d.]+) ms" do
      assert.is_true(tonumber(time) >= last)
      last = tonumber(time)
    end
    for _, what in ipairs { "proposed", "in the log, entry", "durable", "committed", "applied", "answered" } do
      assert.is_truthy(out:find("n1  " .. what, 1, true), what)
    end
    assert.equal("-1", node:client():call("GET", "key"))
  end)

  it("says when nothing has come, and what it lacks", function()
    assert.same({ 1, "", "lunode: no command on other arrived before the timeout\n" },
      { lunode.run { "trace", "--node", at, "--timeout", "1", "other" } })
    assert.same({ 2, "", "lunode: trace needs a key (see `lunode help trace`)\n" }, { lunode.run { "trace" } })
  end)
end)
