-- A standalone node runs a write before it logs it, so a programming error in between has to stop the node.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"

local NODE = [[
local port, dir = ...
local node = assert(require("lunode.kv").start { port = math.tointeger(port), dir = dir })
function node.replica.record()
  error "an injected bug"
end
]]

describe("a node that raises an error while it logs a write", function()
  it("stops without acknowledging it", function()
    local dir, port = tmp.dir(), ports.free()
    local node = lunode.start { "run", tmp.write(dir .. "/node.lua", NODE), tostring(port), dir .. "/data" }
    redis.wait_ready("127.0.0.1", port, node)
    local _, out = process.run { "redis-cli", "-p", tostring(port), "SET", "k", "v" }
    assert.not_matches("OK", out)
    node:wait(20)
    assert.matches("the node stops: .*an injected bug", node:stderr())
  end)
end)
